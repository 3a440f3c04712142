package node_test

import (
	"testing"

	"github.com/chromedp/chromedp/kb"

	"codis/router/resp/resptest"
)

func TestPageManagesRules(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1, []string{resptest.StartRedis(t).Addr}, []string{resptest.StartRedis(t).Addr})
	fillKeys(t, c.addr(0), 300)
	p := openPage(t, startBrowser(t), c.http(0))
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
	p.shoot(artefacts(t), "rules", true)
	do(t, c.addr(0), "RENAME", "key:1", "key:2")
	p.click("Delete… rule jobs")
	p.click("Show the plan")
	p.see("Rule: ")
	p.click("Delete the rule")
	resptest.WaitFor(t, "the deletion of the rule", func() bool { return len(do(t, c.addr(0), "CODIS.COLOCATE", "LIST").Array) == 0 })
}
