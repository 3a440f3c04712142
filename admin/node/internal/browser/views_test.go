package browser_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// narrowestGap is the smallest distance between the contents of adjacent table cells, in pixels.
const narrowestGap = `Math.min(...[...document.querySelectorAll("td:not(:empty)")].map((cell) => {
	const box = (el) => { const range = new Range(); range.selectNodeContents(el); return range.getBoundingClientRect(); };
	return box(cell).left - box(cell.previousElementSibling).right;
}))`

func TestPageLayoutOnLaptop(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	master := resptest.StartRedis(t)
	c := nodetest.NewCluster(t, 1, []string{master.Addr, resptest.StartRedis(t).Addr}, []string{resptest.StartRedis(t).Addr})
	p := openPage(t, c.HTTP(0))
	p.setViewport(viewport{1400, "light"})
	p.wait("one row of tiles", `new Set([...document.querySelectorAll(".tile")].map((el) => el.offsetTop)).size === 1`)
	p.wait("legends", `document.querySelectorAll(".chart .legend .stroke").length === 6`)
	p.do(`void import(document.querySelector("link[href$='/format.js']").href).then((format) => { window.format = format; })`)
	p.wait("a small rate that is not rounded to 0", `window.format?.brief(0.0412) === "0.041"`)
	p.screenshot(screenshotDir(t), "overview-1400", true)
	for _, view := range []string{"nodes", "groups"} {
		p.visit(view)
		p.screenshot(screenshotDir(t), view+"-1400", false)
		if gap := eval[float64](p, narrowestGap); gap < 15 {
			t.Errorf("%s: columns are %.0f px apart", view, gap)
		}
	}
	p.visit("settings")
	p.screenshot(screenshotDir(t), "settings-1400", false)
	if rows := eval[int](p, `Math.max(...[...document.querySelectorAll("tbody")].map((el) => el.rows.length))`); rows > 20 {
		t.Errorf("a section has %d settings", rows)
	}
	p.visit("machines")
	p.see(master.Addr + ", external")
}

// TestPageLogin checks that a password-protected dashboard shows nothing before login, and that an empty cluster suggests the next
// step.
func TestPageLogin(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	cfg := nodetest.NewConfig(t)
	cfg.ID, cfg.Password = "n1", "sesame"
	c := nodetest.NewClusterOf(t, cfg)
	p := openPage(t, c.HTTP(0))
	p.see("Use the admin password or a cluster user.")
	dir := screenshotDir(t)
	p.check("login")
	p.screenshot(dir, "login-1600-light", false)
	if text := p.text(); strings.Contains(text, "Overview") {
		t.Errorf("shown before the login: %s", text)
	}
	p.allowFailedRequests(true) // a rejection counts as a failed request
	p.fill("password", "wrong")
	p.press(kb.Enter)
	p.see("wrong user or password")
	p.allowFailedRequests(false)
	p.fill("password", "sesame")
	p.click("Log in")
	p.see("There are no servers yet.")
	for _, empty := range []struct{ view, text string }{
		{"slots", "No slots are assigned yet"}, {"groups", "There are no groups yet"}, {"jobs", "No migrations"},
	} {
		p.visit(empty.view)
		p.see(empty.text)
		p.check("empty " + empty.view)
		p.screenshot(dir, "empty-"+empty.view, false)
	}
	p.run("reload", chromedp.Reload())
	p.see("No migrations") // the session survives a reload
	p.allowFailedRequests(true)
	c.Stop(0)
	p.see("This node is not responding.")
	c.Start(0)
	p.see("Use the admin password or a cluster user.") // sessions do not survive a restart
	p.allowFailedRequests(false)
	p.fill("password", "sesame")
	p.press(kb.Enter)
	p.see("No migrations")
	p.click("Log out")
	p.see("Use the admin password or a cluster user.")
}

// BenchmarkFirstPaint measures the time from navigation to the dashboard's first paint.
func BenchmarkFirstPaint(b *testing.B) {
	c := nodetest.NewCluster(b, 1)
	p := openPage(b, c.HTTP(0))
	address := eval[string](p, "location.href")
	const firstPaint = `performance.getEntriesByName("first-contentful-paint")[0]`
	total := 0.0
	for b.Loop() {
		p.run("open the dashboard", chromedp.Navigate("data:text/html,x"), chromedp.Navigate(address))
		p.see("There are no servers yet.")
		p.wait("the first paint", firstPaint)
		total += eval[float64](p, firstPaint+".startTime")
	}
	b.ReportMetric(total/float64(b.N), "ms/paint")
}

// TestPageSlots navigates the slot map with the mouse and the keyboard.
func TestPageSlots(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	one, two := resptest.StartRedis(t), resptest.StartRedis(t)
	c := nodetest.NewCluster(t, 1, []string{one.Addr}, []string{two.Addr})
	p := openPage(t, c.HTTP(0))
	p.see("All slots are served")
	p.visit("slots")
	cells := eval[int](p, `document.querySelectorAll("[role=gridcell]").length`)
	if cells != 1024 {
		t.Fatalf("the map has %d slots", cells)
	}
	p.clickOn(`document.getElementById("slot-100")`)
	p.see("Slot 100 selected")
	p.see("serving, master " + one.Addr)
	p.press(kb.ArrowRight, chromedp.ModifierShift)
	p.press(kb.ArrowDown, chromedp.ModifierShift)
	p.see("66 slots selected: 100–165")
	p.press(kb.ArrowUp)
	p.see("Slot 101 selected")
	focused := eval[string](p, `document.activeElement.getAttribute("aria-label")`)
	if focused != "Slot 101, group 1" {
		t.Errorf("the focus is on %q", focused)
	}
	p.press(kb.End, chromedp.ModifierCtrl)
	p.see("Slot 1023 selected")
	p.see("serving, master " + two.Addr)
	p.fill("key", "user:{42}:name")
	p.press(kb.Enter)
	p.see(fmt.Sprintf("slot %d", nodetest.Do(t, c.Addr(0), "CODIS.SLOT", "user:{42}:name").Array[0].Array[0].Int))
	// With the keyboard alone, the first tab stop skips the navigation.
	p.run("reload", chromedp.Reload())
	p.see("Slot 0 selected")
	p.press(kb.Tab)
	p.press(kb.Enter)
	p.press(kb.Tab)
	focused = eval[string](p, `document.activeElement.textContent`)
	if focused != "Migrate slots…" {
		t.Errorf("the tab stop after the navigation is %q", focused)
	}
}

// TestPageEscapesNames checks that user-supplied names are displayed literally and never executed, and that a cluster added to the
// switcher shows its health.
func TestPageEscapesNames(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	one, two := resptest.StartRedis(t), resptest.StartRedis(t)
	c := nodetest.NewCluster(t, 1, []string{one.Addr, two.Addr})
	evil := `"><img/src=x/onerror=alert(1)><script>alert(2)</script>`
	nodetest.Do(t, c.Addr(0), "CODIS.GROUP", "ZONE", "1", two.Addr, evil)
	nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "SET", "backend-user", evil)
	nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "SET", "backend-user", "")
	p := openPage(t, c.HTTP(0))
	p.see("All slots are served")
	for _, view := range []string{"groups", "history"} {
		p.visit(view)
		p.see(evil)
	}
	p.visit("groups")
	p.clickOn(`[...document.querySelectorAll("button.link")].find((el) => el.textContent.includes("onerror"))`)
	p.see("Zone of " + two.Addr)
	p.press(kb.Escape)
	p.clickOn(`document.querySelector(".switcher summary")`)
	p.click("Add a cluster…")
	p.fill("f-name", evil)
	p.fill("f-url", "javascript:alert(3)")
	refused := eval[bool](p, `document.querySelector("dialog [type=submit]").disabled`)
	if !refused {
		t.Error("a script is accepted as a cluster's address")
	}
	other := nodetest.NewCluster(t, 1)
	p.allowImagesFrom(other.HTTP(0))
	p.fill("f-url", other.HTTP(0))
	p.click("Add to the list")
	p.clickOn(`document.querySelector(".switcher summary")`)
	p.see(evil)
	p.see("Healthy")
	p.allowFailedRequests(true)
	other.Stop(0)
	p.see("Unreachable")
	made := eval[int](p, `document.querySelectorAll("img, main script, .switcher script").length`)
	if made != 0 {
		t.Errorf("names became %d elements", made)
	}
}

// TestPageLosesItsNode checks that the dashboard reports a lost connection, marks its data as stale, and reconnects automatically.
func TestPageLosesItsNode(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	c := nodetest.NewCluster(t, 3)
	p := openPage(t, c.HTTP(1))
	p.see("There are no servers yet.")
	p.allowFailedRequests(true)
	c.Stop(1)
	p.see("This node is not responding.")
	p.wait("links to the other nodes", fmt.Sprintf(`[...document.querySelectorAll(".banner a")].some((a) => a.host === %q)`, c.HTTP(0)))
	p.see("Last updated")
	for _, l := range viewports {
		p.setViewport(l)
		p.check("lost " + l.String())
		p.screenshot(screenshotDir(t), "lost-"+l.String(), false)
	}
	c.Start(1)
	p.wait("the page to come back", `!document.querySelector(".banner") && !document.body.classList.contains("stale")`)
	p.allowFailedRequests(false)
}

// TestPageWithoutEvents checks that the dashboard falls back to polling, and shows a notice, when the node has no free event
// stream.
func TestPageWithoutEvents(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	c := nodetest.NewCluster(t, 1)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	for taken := false; !taken; {
		r, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+c.HTTP(0)+"/api/v1/events", nil)
		nodetest.Must(t, err)
		response, err := http.DefaultClient.Do(r)
		nodetest.Must(t, err)
		defer response.Body.Close()
		taken = response.StatusCode == http.StatusServiceUnavailable
	}
	p := openPage(t, c.HTTP(0))
	p.allowFailedRequests(true)
	p.see("Live updates are unavailable.")
	p.see("There are no servers yet.")
	cancel()
	p.wait("the stream to open", `!document.querySelector(".banner")`)
	p.allowFailedRequests(false)
}

// TestPageServers checks that the dashboard tracks server failures, restarts, a failover and a switchover.
func TestPageServers(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	master, replica, other := resptest.StartRedis(t), resptest.StartRedis(t), resptest.StartRedis(t)
	c := nodetest.NewCluster(t, 1, []string{master.Addr, replica.Addr}, []string{other.Addr})
	p := openPage(t, c.HTTP(0))
	p.see("All slots are served")
	p.visit("groups")
	state := func(addr, want string) {
		t.Helper()
		p.wait(addr+" to be "+want, fmt.Sprintf(`[...document.querySelectorAll("tr")].some((row) => row.cells[0].textContent.includes(%q) && row.querySelector(".lamp.%s"))`, addr, want))
	}
	state(other.Addr, "ok")
	other.Kill()
	state(other.Addr, "alarm")
	p.visit("overview")
	p.wait("the cluster's status indicator", `document.querySelector(".bar .lamp.warning, .bar .lamp.alarm")`)
	other.Restart(t)
	p.see("All slots are served")
	p.visit("groups")
	state(other.Addr, "ok")
	p.see("Failover ready")
	master.Kill()
	state(master.Addr, "alarm")
	p.offersNo("Promote… "+master.Addr, "Delete… group 1")
	role := func(addr, want string) {
		t.Helper()
		p.wait(addr+" to be a "+want, fmt.Sprintf(`[...document.querySelectorAll("tr")].some((row) => row.cells[0].textContent.includes(%q) && row.cells[1].textContent.includes(%q))`, addr, want))
	}
	role(replica.Addr, "master")
	master.Restart(t)
	state(master.Addr, "ok")
	role(master.Addr, "replica")
	p.wait("a replica in sync", `[...document.querySelectorAll("tr")].some((row) => row.cells[1].textContent.includes("replica") && row.querySelectorAll(".lamp.ok").length === 2)`)
	p.click("Promote… " + master.Addr)
	p.allowFailedRequests(true)                          // a rejection counts as a failed request
	nodetest.WaitFor(t, "the switchover", func() error { // a switchover may be aborted on a busy machine
		p.click("Promote")
		p.wait("its end", `document.querySelector("dialog [role=status], dialog [role=alert]")`)
		return nodetest.Lacks(p.text(), master.Addr+" is the master of group 1. Requests were paused")
	})
	p.allowFailedRequests(false)
	p.press(kb.Escape)
	role(master.Addr, "master")
	role(replica.Addr, "replica")
}

// TestPageAccessibility checks every view in all sizes and color schemes, and saves screenshots.
func TestPageAccessibility(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	master, replica, second, dead := resptest.StartRedis(t), resptest.StartRedis(t), resptest.StartRedis(t), resptest.StartRedis(t)
	c := nodetest.NewCluster(t, 3, []string{master.Addr, replica.Addr}, []string{second.Addr}, []string{dead.Addr})
	nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "SET", "slowlog-log-slower-than", "1us")
	nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "SET", "hot-key-cache", "1mb")
	nodetest.FillKeys(t, c.Addr(0), 20_000)
	dir := screenshotDir(t)
	p := openPage(t, c.HTTP(0))
	p.see("All slots are served")
	// Check the views with a slow job in progress and one master down.
	nodetest.Do(t, c.Addr(0), "CODIS.MIGRATE", "64", "127", "2", "KEYS", "1")
	dead.Kill()
	p.see("Some keys are unavailable")
	p.visit("slots")
	p.see("Migrating")
	for _, view := range []string{"overview", "slots", "groups", "nodes", "requests", "jobs", "history", "settings"} {
		p.visit(view)
		if view == "requests" {
			p.seeRequests(c.Addr(1))
		}
		for _, l := range viewports {
			p.setViewport(l)
			p.check(fmt.Sprintf("%s %s", view, l))
			p.screenshot(dir, view+"-"+l.String(), true)
		}
	}
	for _, view := range []string{"groups", "nodes"} { // at laptop width, table rows must not collapse into blocks
		p.visit(view)
		p.setViewport(viewport{1300, "light"})
		p.check(view + " at 1300")
		p.screenshot(dir, view+"-1300-light", true)
		if wrapped := eval[int](p, `[...document.querySelectorAll("tbody tr")].filter((row) => getComputedStyle(row).display !== "table-row").length`); wrapped > 0 {
			t.Errorf("%s: %d rows became blocks at 1300 pixels", view, wrapped)
		}
		if wide := eval[int](p, `[...document.querySelectorAll(".table-frame")].filter((frame) => frame.scrollWidth > frame.clientWidth).length`); wide > 0 {
			t.Errorf("%s: %d tables are wider than their frames at 1300 pixels", view, wide)
		}
	}
	p.visit("groups")
	p.click("Load of group 1")
	p.wait("charts of both servers", fmt.Sprintf(`[...document.querySelectorAll(".chart figcaption")].some((el) => el.textContent.includes("Memory") && el.textContent.includes(%q) && el.textContent.includes(%q))`, master.Addr, replica.Addr))
	for _, l := range viewports {
		p.setViewport(l)
		p.check("load " + l.String())
		p.screenshot(dir, "load-"+l.String(), true)
	}
	names := []string{"Add group…", "Attach server… to group 1", "Detach… " + replica.Addr, "Promote… " + replica.Addr, "Password… of group 1", "Delete… group 9"}
	nodetest.Do(t, c.Addr(0), "CODIS.GROUP", "ADD", "9", resptest.StartRedis(t).Addr)
	p.visit("groups")
	for at, l := range slices.Concat(viewports, viewports)[:len(names)] {
		p.setViewport(l)
		p.click(names[at])
		p.wait("the dialog", `document.querySelector("dialog[open]")?.contains(document.activeElement)`)
		p.check(names[at] + " " + l.String())
		p.screenshot(dir, fmt.Sprintf("dialog-%d-%s", at, l), false)
		p.press(kb.Escape)
		p.wait("the dialog to close and give the focus back", fmt.Sprintf(`!document.querySelector("dialog[open]") && document.activeElement === %s`, find(names[at])))
	}
}

// seeRequests sends traffic to addr until the page shows its statistics.
func (p *page) seeRequests(addr string) {
	p.tb.Helper()
	client := nodetest.Connect(p.tb, resp.ClientOptions{Addr: addr})
	gets := slices.Repeat([][]string{{"GET", "key:21"}}, 1000)
	nodetest.WaitFor(p.tb, "the hot key, its command and slow requests", func() error {
		if _, err := client.Pipeline(nodetest.Within(p.tb, nodetest.Timeout), gets...); err != nil {
			return err
		}
		if n := eval[int](p, `document.querySelectorAll("#main table:not(details table)").length`); n < 3 {
			return fmt.Errorf("%d tables", n)
		}
		if text := p.text(); !strings.Contains(text, "reads per second from") {
			return errors.New("no cache statistics in " + text)
		}
		return nodetest.Lacks(p.text(), "Load by user", "Load by client", "key:*")
	})
	p.visit("slots")
	p.wait("the key's slot to be marked", `document.querySelector(".slot.hot") !== null`)
	p.visit("requests")
}
