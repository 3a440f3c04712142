package browser_test

import (
	"fmt"
	"testing"

	"codis/admin/docs"
	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

// TestManualInTheBrowser follows the dashboard's link to the manual, and checks the accessibility of every page in varying sizes
// and color schemes.
func TestManualInTheBrowser(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	c := nodetest.NewCluster(t, 1)
	p := openPage(t, c.HTTP(0))
	p.click("Manual")
	p.wait("the manual", `location.pathname === "/docs/" && !!document.querySelector(".manual h1")`)
	for i, d := range docs.Pages() {
		p.click(d.Title)
		p.wait("the page "+d.Name, fmt.Sprintf(`document.readyState === "complete" && document.querySelector(".manual h1")?.textContent === %q`, d.Title))
		l := viewports[i%len(viewports)]
		p.setViewport(l)
		p.check(d.Name + " " + l.String())
		p.screenshot(screenshotDir(t), d.Name+"-"+l.String(), false)
	}
}
