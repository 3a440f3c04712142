package browser_test

import (
	"strconv"
	"strings"
	"testing"

	"github.com/chromedp/chromedp/kb"

	"codis/admin"
	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

func TestPageManagesMachines(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	s := nodetest.NewSite(t, 3, 3)
	first := s.Nodes["n1"]
	p := openPage(t, first.HTTP)
	p.allowFailedRequests(true) // an election can fail a request
	p.click("Go to Machines")

	third := nodetest.NewProcess(t, nodetest.Binary(t), "n3")
	p.click("Add node…")
	p.fill("f-addr", third.Addr)
	p.fill("f-dir", third.Dir)
	p.submitUntil("Create the command", find("Copy"))
	// The copied command has the token, and no secret. The test's own options precede it.
	third.Flags = append([]string{"--id", "n3", "--server-port", strconv.Itoa(nodetest.FreeServerPorts(t))}, strings.Fields(strings.TrimPrefix(p.copyCommand(), "codis start"))...)
	p.review("add-node")
	p.press(kb.Escape)
	third.Start(t)
	s.Nodes["n3"] = third
	t.Cleanup(func() { s.PowerOff("n3") })
	s.Await("n3 to join", func(f admin.Fleet) bool { return nodetest.MachineOf(f, "n3").Up })

	p.click("Scale…")
	p.fill("f-groups", "9")
	p.submitUntil("Show the plan", `document.body.innerText.includes("Code BUSY")`)
	p.fill("f-groups", "3")
	p.showPlan()
	p.review("scale")
	p.confirm("Scale")
	s.Settled()
	p.see("In sync: 3 groups, 1 replica each")
	p.click("Restart servers…")
	p.showPlan()
	p.press(kb.Escape)

	p.offersNo("Remove… n3")
	p.visit("overview")
	p.see("Memory of group ")
	p.see("Master memory")
	p.see("Disk of node ")
	p.review("headroom")
	p.visit("groups")
	p.wait("the groups", find("Migrate slots… from group 1"))
	p.offersNo("Password… of group 1", "Attach server… to group 1", "Delete… group 1")
	p.see("codis rewind can restore keys to any second since")
	p.review("journal")
	p.visit("machines")

	p.click("Drain… n3")
	p.showPlan()
	p.confirm("Drain")
	p.see("Ready to reboot")
	p.review("machines")

	s.PowerOff("n3")
	p.visit("overview")
	p.wait("one alert", `document.querySelectorAll(".health > div > .callout").length === 1 && document.body.innerText.includes("Machine n3 at 127.0.0.1 is unreachable, with 2 Redis servers")`)
	p.click("Details, and how to replace it")
	p.review("outage")
	p.wait("one remedy", `document.querySelectorAll(".health > div .command").length === 1`)
	command := p.copyCommand()
	p.visit("machines")
	p.wait("the removal to be offered", find("Remove… n3"))
	p.click("End drain… n3")
	p.confirm("End drain")
	nodetest.Do(t, first.Addr, strings.Fields(command)...)
	if f := s.Settled(); len(f.Machines) != 2 || len(nodetest.Attached(f.Machines...)) != 6 {
		t.Errorf("after the remedies: %+v, want 6 servers on 2 machines", f)
	}
}

// review checks a view's accessibility at phone and laptop sizes, and saves a screenshot.
func (p *page) review(name string) {
	p.tb.Helper()
	for _, l := range []viewport{{360, "dark"}, {1400, "light"}} {
		p.setViewport(l)
		p.check(name + " " + l.String())
	}
	p.screenshot(screenshotDir(p.tb), name+"-1400", false)
}

// confirm submits a dialog, retrying if an election makes it fail, and closes it.
func (p *page) confirm(label string) {
	p.tb.Helper()
	p.submitUntil(label, `document.querySelector("dialog .callout.ok")`)
	p.press(kb.Escape)
}

func (p *page) submitUntil(label, done string) {
	p.tb.Helper()
	p.click(label)
	p.wait("the result of "+label, done+` || void (document.querySelector("dialog [role=alert]") && `+find(label)+`?.click())`)
}

func (p *page) showPlan() {
	p.tb.Helper()
	p.submitUntil("Show the plan", `document.querySelector("dialog .plan")`)
}

// offersNo waits until the view offers none of the actions.
func (p *page) offersNo(labels ...string) {
	p.tb.Helper()
	for _, label := range labels {
		p.wait("no action "+label, "!"+find(label))
	}
}

// copyCommand clicks Copy, and returns the copied text.
func (p *page) copyCommand() string {
	p.tb.Helper()
	p.do(`addEventListener("copy", () => { window.copied = String(getSelection()); })`)
	p.click("Copy")
	p.see("Copied")
	return eval[string](p, "window.copied")
}
