package browser_test

import (
	"strings"
	"testing"

	"github.com/chromedp/chromedp/kb"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

func TestPageManagesRules(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	c := nodetest.NewCluster(t, 1, []string{resptest.StartRedis(t).Addr}, []string{resptest.StartRedis(t).Addr})
	nodetest.FillKeys(t, c.Addr(0), 300)
	p := openPage(t, c.HTTP(0))
	p.visit("slots")
	p.click("Add rule…")
	p.fill("f-name", "jobs")
	p.fill("f-prefixes", "key:")
	p.click("Show the plan")
	p.see("Rule: ")
	p.check("rule plan")
	p.click("Add the rule")
	p.see("started. Keys stay available")
	p.press(kb.Escape)
	p.wait("the rule to be active", find("Delete… rule jobs"))
	p.check("rules")
	p.screenshot(screenshotDir(t), "rules", true)
	nodetest.Do(t, c.Addr(0), "MSETNX", "key:1", "v", "key:2", "v")
	p.click("Delete… rule jobs")
	p.click("Show the plan")
	p.see("are used together")
	p.offersNo("Delete the rule")
	p.click("Separate keys that are used together")
	p.click("Show the plan")
	p.click("Delete the rule")
	resptest.WaitFor(t, "the deletion of the rule", func() bool { return len(nodetest.Do(t, c.Addr(0), "CODIS.COLOCATE", "LIST").Array) == 0 })
}

func TestPageSuggestsRules(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	c := nodetest.NewCluster(t, 1, []string{resptest.StartRedis(t).Addr})
	nodetest.Do(t, c.Addr(0), "CODIS.GROUP", "ADD", "2", resptest.StartRedis(t).Addr)
	nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "SET", "colocate", "suggest")
	nodetest.Do(t, c.Addr(0), "MSETNX", "rq:job:1", "a", "rq:queue", "b")
	p := openPage(t, c.HTTP(0))
	p.visit("slots")
	if got, want := strings.TrimSpace(p.copyCommand()), "CODIS.COLOCATE ADD rq PREFIX rq:"; got != want {
		t.Errorf("copied %q, want %q", got, want)
	}
	p.review("suggestions")
	p.click("Migrate slots…")
	p.showPlan()
	p.see("A check failed.")
	p.lacks("Create the job even if a check fails") // FORCE does not override this check
	p.click("Separate keys that are used together")
	p.showPlan()
	p.click("Migrate 16 slots")
	p.see("started. Keys stay available")
}
