package browser_test

import (
	"os"
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

// TestPageKeptCopies forces the promotion of a replica that missed a write.
func TestPageKeptCopies(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	g := nodetest.NewGuarded(t, nodetest.WithAOF, 2)
	master, replica := g.Groups[0][0], g.Groups[0][1]
	g.Do("CODIS.CONFIG", "SET", "failover", "no")
	g.Write("k", 5)
	g.Settle()
	g.CutOff()
	master.Do(t, "SET", "k5", "v")
	master.Kill()
	g.Start(0)
	p := openPage(t, g.HTTP(0))
	p.visit("groups")
	p.see("Down")
	p.click("Promote… " + replica.Addr)
	p.clickOn(`document.getElementById("f-force")`)
	p.click("Show what is lost")
	p.see(replica.Addr + ": 5 keys")
	p.review("force")
	if g.Nodes[0].Store().State().Groups[1].Master != master.Addr {
		t.Fatal("the preview has promoted the replica")
	}
	p.confirm("Promote")
	master.Restart(t)
	c := nodetest.AwaitKept(t, g.Addr(0))[0]
	p.see(c.Reason)
	p.review("kept")
	p.click("Delete… " + c.ID)
	p.confirm("Delete copy")
	p.offersNo("Delete… " + c.ID)
	if _, err := os.Stat(c.Path); err == nil {
		t.Errorf("%s still exists", c.Path)
	}
}
