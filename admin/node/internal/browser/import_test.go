package browser_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/chromedp/chromedp/kb"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

// TestPageImports previews and then imports the exported topology of a stopped cluster.
func TestPageImports(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	one, two := resptest.StartRedis(t), resptest.StartRedis(t)
	old := nodetest.NewCluster(t, 1, []string{one.Addr}, []string{two.Addr})
	nodetest.Do(t, old.Addr(0), "CODIS.CONFIG", "SET", "timeout", "5m")
	text := nodetest.Do(t, old.Addr(0), "CODIS.EXPORT").Text()
	old.Stop(0)

	c := nodetest.NewCluster(t, 1)
	p := openPage(t, c.HTTP(0))
	p.see("There are no servers yet.")
	p.visit("groups")
	p.click("Import a topology…")
	p.fill("f-text", text[1:])
	p.click("Preview")
	p.see("Invalid JSON")
	p.allowFailedRequests(true) // a rejection counts as a failed request
	p.fill("f-text", strings.ReplaceAll(text, one.Addr, "127.0.0.1:1"))
	p.click("Preview")
	p.see("127.0.0.1:1")
	p.wait("the reason", `document.querySelector("dialog [role=alert]")`)
	p.allowFailedRequests(false)
	p.fill("f-text", text)
	p.click("Preview")
	p.see("would import 2 groups with 2 servers, 1024 slots, 3 settings")
	if got := nodetest.Do(t, c.Addr(0), "CODIS.GROUPS"); len(got.Array) != 0 {
		t.Errorf("the preview has created groups: %s", nodetest.Flat(got))
	}
	p.check("import")
	p.screenshot(screenshotDir(t), "import", false)
	p.click("Import")
	p.see("Topology imported.")
	p.press(kb.Escape)
	for slot, want := range map[int]string{0: "serving 1", 1023: "serving 2"} {
		if got := slotOwner(c, slot); !strings.Contains(got, want) {
			t.Errorf("slot %d: %s", slot, got)
		}
	}
	nodetest.WantText(t, nodetest.Flat(nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "GET", "timeout")), "5m")
	p.visit("settings")
	p.click("Import a topology…")
	p.see("This cluster already has groups")
	p.fill("f-text", text)
	if usable := eval[bool](p, fmt.Sprintf("Boolean(%s)", find("Preview"))); usable {
		t.Error("an import is offered to a cluster with groups")
	}
}
