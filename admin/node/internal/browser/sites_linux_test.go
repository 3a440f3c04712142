package browser_test

import (
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
	"codis/testdata/lab/link"
)

// TestPageSites adds a standby, promotes it, skips it in a job, and finally forces a promotion from a node without a leader.
func TestPageSites(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	s, wan := nodetest.NewSite(t), link.New()
	t.Cleanup(wan.Close)
	add := func(site string) *nodetest.Process {
		return s.AddWith(3, func(p *nodetest.Process) []string {
			nodetest.Must(t, wan.AddNode(site, p.Node, 10))
			return nil
		})
	}
	east := add("east")
	s.Relax()
	west := add("west")
	s.Run("scale --groups 2 --replicas 0")
	nodetest.FillKeys(t, east.Addr, 100)

	p := openPage(t, east.HTTP)
	p.allowFailedRequests(true) // elections, and the restart at the end
	p.click("Sites")
	p.click("Make standby… site west")
	p.confirm("Make standby")
	p.see("Can take over")
	s.Settled()
	p.review("sites")
	p.click("Promote… site west")
	p.submitUntil("Check", find("Promote"))
	p.see("can be promoted without losing a write")
	p.confirm("Promote")
	p.wait("the roles to swap", find("Promote… site east")+` && document.body.innerText.includes("Can take over") && !document.body.innerText.includes("in progress")`)
	s.Settled()
	for _, view := range []string{"nodes", "machines"} {
		p.visit(view)
		p.see("site west")
	}
	p.visit("groups")
	p.wait("the servers' sites", `document.querySelector("td[data-label=Site]")`)
	p.visit("sites")

	wan.Cut()
	job := nodetest.Do(t, west.Addr, "CODIS.MIGRATE", "0", "9", "2").Int
	primary := openPage(t, west.HTTP)
	primary.visit("jobs")
	skip := `document.querySelector("button[aria-label^='Skip standby']")`
	primary.wait("the job to wait for the standby", skip)
	primary.clickOn(skip)
	primary.confirm("Skip standby")
	nodetest.WaitDone(t, west.Addr, job)

	p.click("Force promotion… site east")
	p.submitUntil("Show what will be lost", find("Accept these losses"))
	p.see("group 1 loses any writes after")
	if eval[bool](p, "Boolean("+find("Force promotion")+")") {
		t.Error("the promotion can be forced without accepting the losses")
	}
	p.review("sites-force")
	p.click("Accept these losses")
	p.confirm("Force promotion")
	p.see("not rejoined: n2")
	p.wait("live updates to resume", `!document.body.classList.contains("stale")`)
	nodetest.Retry(t, east.Addr, "SET", "greeting", "hello")
}

func TestForcedPromotionAfterQuorumRecovery(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	s := nodetest.NewSite(t, 1)
	west := s.Add(1, "--site", "west")
	s.Run("scale --groups 1 --replicas 0")
	s.Run("site standby west")
	s.PowerOff("n1")
	west.Kill()
	nodetest.WantExit(t, 0, "", "recover", "--dir", west.Dir, "--yes")
	west.Start(t)
	west.WaitLease(t)
	p := openPage(t, west.HTTP)
	p.visit("sites")
	p.click("Force promotion… site west")
	p.submitUntil("Show what will be lost", find("Accept these losses"))
	p.click("Accept these losses")
	p.confirm("Force promotion")
	nodetest.Retry(t, west.Addr, "SET", "greeting", "hello")
}
