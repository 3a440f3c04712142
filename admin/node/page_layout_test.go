package node_test

import (
	"testing"

	"codis/router/resp/resptest"
)

// narrowestGap is the smallest distance between the contents of adjacent table cells, in pixels.
const narrowestGap = `Math.min(...[...document.querySelectorAll("td:not(:empty)")].map((cell) => {
	const box = (el) => { const range = new Range(); range.selectNodeContents(el); return range.getBoundingClientRect(); };
	return box(cell).left - box(cell.previousElementSibling).right;
}))`

func TestPageLayoutOnLaptop(t *testing.T) {
	t.Parallel()
	master := resptest.StartRedis(t)
	c := newCluster(t, 1, []string{master.Addr, resptest.StartRedis(t).Addr}, []string{resptest.StartRedis(t).Addr})
	p := openPage(t, startBrowser(t), c.http(0))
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
