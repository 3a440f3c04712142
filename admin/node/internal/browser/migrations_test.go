package browser_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"codis/admin/node/internal/nodetest"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

func slotOwner(c *nodetest.Cluster, slot int) string {
	c.TB.Helper()
	return nodetest.Flat(nodetest.Do(c.TB, c.Addr(0), "CODIS.SLOTS", fmt.Sprint(slot), fmt.Sprint(slot)))
}

// openTwoGroups opens the dashboard of a cluster with 3000 keys on two groups.
func openTwoGroups(t *testing.T) (p *page, c *nodetest.Cluster, one, two *resptest.Server) {
	one, two = resptest.StartRedis(t), resptest.StartRedis(t)
	c = nodetest.NewCluster(t, 1, []string{one.Addr}, []string{two.Addr})
	nodetest.FillKeys(t, c.Addr(0), 3000)
	p = openPage(t, c.HTTP(0))
	p.see("All slots are served")
	return p, c, one, two
}

// TestPageMigratesSlots migrates a range with a pause and a resume, rebalances, and migrates a given number of slots.
func TestPageMigratesSlots(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	p, c, one, two := openTwoGroups(t)

	p.moveFirstSlots()
	job := p.startJob("65 slots")
	p.click("Pause job " + job)
	p.seeJob(job, "paused")
	p.wait("partial progress", fmt.Sprintf(`document.querySelector("#job-%s progress")?.value < 65`, job))
	p.click("Resume job " + job)
	p.seeJob(job, "running")
	p.click("Limits… job " + job)
	p.fill("f-keys", "0")
	p.click("Save")
	p.see("The limits are set.")
	p.press(kb.Escape)
	p.seeJob(job, "done")
	nodetest.WantText(t, slotOwner(c, 64), "serving 2")
	p.visit("slots")
	p.wait("the map to follow", `document.getElementById("slot-64")?.getAttribute("aria-label") === "Slot 64, group 2"`)

	p.click("Rebalance…")
	p.fill("f-weight-2", "0")
	p.seeJob(p.startJob("577 slots"), "done")
	p.visit("slots")
	p.click("Migrate slots…")
	p.fill("f-count", "10")
	p.seeJob(p.startJob("10 slots"), "done")
	keys := nodetest.ClientKeys(t, one) + nodetest.ClientKeys(t, two)
	if keys != 3000 {
		t.Errorf("the servers have %d keys", keys)
	}
}

// TestPageForcesMigration creates a job despite a failed check. The job must finish without intervention even though its target
// loses the copied keys.
func TestPageForcesMigration(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	p, c, _, two := openTwoGroups(t)
	two.Kill()
	p.see("Some keys are unavailable")
	p.moveFirstSlots()
	p.click("Show the plan")
	p.see("A check failed. Fix the problem before migrating.")
	if usable := eval[bool](p, `Boolean(`+find("Migrate 65 slots")+`)`); usable {
		t.Error("a job can be created although a check fails")
	}
	p.check("forced plan")
	p.screenshot(screenshotDir(t), "forced-plan", false)
	p.click("Create the job even if a check fails")
	p.click("Migrate 65 slots")
	p.see("started. Keys stay available")
	p.click("Watch the job")
	job := strings.TrimPrefix(eval[string](p, `location.hash`), "#/jobs/")
	two.Restart(t)
	p.wait("partial progress", fmt.Sprintf(`document.querySelector("#job-%s progress")?.value > 0`, job))

	two.Do(t, "FLUSHALL")
	nodetest.Do(t, c.Addr(0), "CODIS.JOB", job, "LIMIT", "KEYS", "0")
	p.seeJob(job, "done")
}

// TestPageChangesConfiguration changes groups, servers and settings, and checks that a rejection is shown with its reason.
func TestPageChangesConfiguration(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	one, two, three := resptest.StartRedis(t), resptest.StartRedis(t), resptest.StartRedis(t)
	c := nodetest.NewCluster(t, 2)
	p := openPage(t, c.HTTP(1)) // a follower, which forwards changes to the leader
	p.see("There are no servers yet.")
	p.visit("groups")
	p.allowFailedRequests(true) // rejections count as failed requests
	p.click("Add the first group…")
	p.fill("f-servers", "127.0.0.1:1")
	p.click("Add group")
	p.wait("the reason", `document.querySelector("dialog [role=alert]")`)
	p.allowFailedRequests(false)
	p.fill("f-servers", one.Addr)
	p.click("Add group")
	p.see("Group 1 created.")
	p.press(kb.Escape)
	p.click("Attach server… to group 1")
	p.fill("f-addr", two.Addr)
	p.click("Attach")
	p.see(two.Addr + " attached to group 1.")
	p.press(kb.Escape)
	p.click("Add group…")
	p.fill("f-servers", three.Addr)
	p.click("Add group")
	p.see("Group 2 created.")
	p.press(kb.Escape)

	p.visit("slots")
	p.click("Assign them…")
	p.click("Assign")
	p.see("Slots assigned.")
	p.press(kb.Escape)
	nodetest.WantText(t, slotOwner(c, 1023), "serving 2")
	lost := "lost"
	if topology.SlotOf([]byte(lost)) > 511 {
		t.Fatal("the key is where it belongs")
	}
	nodetest.Do(t, three.Addr, "SET", lost, "found")
	nodetest.WaitFor(t, "the orphan to be rescued", func() error { // a leader change interrupts the repair
		p.click("Find orphaned keys")
		p.click("Scan")
		p.clickOn(`document.querySelector("[name=orphans][value=rescue]")`)
		p.click("Repair")
		p.see("keys were moved to the groups that own their slots")
		text := p.text()
		p.press(kb.Escape)
		if !strings.Contains(text, "1 keys were moved") {
			return errors.New(text)
		}
		return nil
	})
	nodetest.WantGet(t, c.Addr(0), lost, "found")
	p.click("Find orphaned keys")
	p.click("Scan")
	p.see("No problems found.")
	p.press(kb.Escape)
	p.visit("requests")
	p.click("Find big keys…")
	p.click("Scan")
	p.wait("the only key", fmt.Sprintf(`document.querySelector("dialog tbody")?.textContent.includes(%q)`, lost))
	p.check("big keys")
	p.screenshot(screenshotDir(t), "big-keys", false)
	p.press(kb.Escape)
	p.visit("keys")
	p.click("Memory by prefix…")
	p.click("Sample")
	p.see("in 1 key, of which 1 were scanned. Sizes count keys and values")
	p.review("prefixes")
	p.press(kb.Escape)

	p.visit("groups")
	p.clickOn(`document.querySelector("[name=reads][value=replica]")`)
	p.see("Replicas serve reads.")
	nodetest.WaitFor(t, "the setting", func() error {
		return nodetest.Lacks(nodetest.Flat(nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "GET", "read-from")), "replica")
	})
	p.click("Detach… " + two.Addr)
	p.click("Detach the last replica anyway")
	p.click("Detach")
	p.see(two.Addr + " is detached.")
	p.press(kb.Escape)

	p.visit("settings")
	p.click("Edit… maxclients")
	p.fill("f-value", "1234")
	p.click("Save")
	p.see("maxclients is now 1234.")
	p.press(kb.Escape)
	p.visit("history")
	p.see("maxclients")

	p.visit("nodes")
	next := ""
	nodetest.WaitFor(t, "a node that does not lead", func() error { // n2 may already be the leader after an election
		next = eval[string](p, `document.querySelector('[aria-label^="Make leader… "]')?.ariaLabel.split(" ").pop() ?? ""`)
		if next == "" {
			return errors.New(p.text())
		}
		return nil
	})
	p.click("Make leader… " + next)
	p.click("Transfer leadership")
	p.see(next + " is now the leader.")
	p.press(kb.Escape)
	nodetest.WaitFor(t, "the page to show the leader", func() error { // leadership may have changed again
		leader := c.Nodes[1].Store().Status().LeaderID
		if !eval[bool](p, fmt.Sprintf(`[...document.querySelectorAll("tr")].some((row) => row.textContent.includes(%q) && row.querySelector(".tag"))`, leader)) {
			return fmt.Errorf("%q leads, the page shows %s", leader, p.text())
		}
		return nil
	})
}

// seeJob waits until the page shows a job in a state.
func (p *page) seeJob(id, state string) {
	p.tb.Helper()
	p.wait("job "+id+" to be "+state, fmt.Sprintf(`document.querySelector("#job-%s .lamp")?.textContent.trim() === %q`, id, state))
}

// moveFirstSlots fills in the form to migrate slots 0 to 64. The limit of 5 keys per second keeps the job running for the rest of
// the test.
func (p *page) moveFirstSlots() {
	p.tb.Helper()
	p.visit("slots")
	p.clickOn(`document.getElementById("slot-0")`)
	p.press(kb.ArrowDown, chromedp.ModifierShift)
	p.see("65 slots selected: 0–64")
	p.click("Migrate range…")
	p.click("Rate limits and checks")
	p.fill("f-keys", "5")
}

// startJob previews and submits the open migration dialog, and returns the job's ID.
func (p *page) startJob(slots string) (id string) {
	p.tb.Helper()
	p.click("Show the plan")
	p.see("Plan: " + slots)
	p.see("Estimate: ")
	p.check("plan")
	p.screenshot(screenshotDir(p.tb), "plan", false)
	p.click("Migrate " + slots)
	p.see("started. Keys stay available")
	p.click("Watch the job")
	id = strings.TrimPrefix(eval[string](p, `location.hash`), "#/jobs/")
	p.wait("the job's card", fmt.Sprintf(`document.getElementById("job-%s")`, id))
	return id
}
