package safety_test

import (
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"codis/admin"
	"codis/admin/node/internal/nodetest"
	"codis/migrate/fence"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// TestLosingCopyIsKept runs the manual's steps on the data of a master that lost a failover.
func TestLosingCopyIsKept(t *testing.T) {
	t.Parallel()
	g := nodetest.NewGuarded(t, nodetest.WithAOF, 2)
	master := g.Groups[0][0]
	g.Write("order:", 5)
	g.Settle()
	g.CutOff()
	master.Do(t, "MSET", "order:5", "v", "order:6", "v", "cart:0", "v")
	master.Do(t, "EXPIRE", "order:6", "900")
	master.Kill()
	g.Start(0)
	g.AwaitHistory("is the master")
	g.Do("SET", "order:0", "newer")
	master.Restart(t)
	c := nodetest.AwaitKept(t, g.Addr(0))[0]
	g.Settle()
	if code, out := nodetest.RunBinary(t, "kept", "--addr", g.Addr(0)); code != 0 || !nodetest.ContainsAll(out, []string{c.ID, c.Path, "it was the master"}) || *c.Keys != 8 {
		t.Fatalf("exit code %d, %+v:\n%s", code, c, out)
	}
	nodetest.AwaitWarning(t, g.Addr(0), "kept-copy")
	api := nodetest.NewAPIClient(t, g.Nodes[0])
	api.Expect(200, "GET /kept", "")
	api.Expect(400, "DELETE /kept/nothing", "")

	steps := manualSteps(t, c, g.Addr(0))
	steps[0]()
	if g.WantKeys("order:", 7); g.Do("GET", "order:0").Text() != "newer" || g.Do("TTL", "order:6").Int <= 0 || g.Do("EXISTS", "cart:0").Int != 0 {
		t.Error("the rewind must restore only the missing keys of its pattern, with their TTLs")
	}
	steps[1]()
	g.WantKeys("cart:", 1)
	steps[2]()
	if left := nodetest.KeptCopies(t, g.Addr(0)); len(left) != 0 {
		t.Errorf("still kept: %+v", left)
	}
}

// manualSteps returns a function for each command block in the manual's section "Get keys back", adapted to one copy.
func manualSteps(t *testing.T, c admin.KeptCopy, node string) (steps []func()) {
	_, section, _ := strings.Cut(nodetest.ManualPage(t, "kept"), "## Get keys back")
	adapt := strings.NewReplacer("20260301-041500-g2-k7qa", c.ID, "codis ", strconv.Quote(nodetest.Binary(t))+" ")
	for _, block := range regexp.MustCompile("(?s)```\n(.*?)```").FindAllStringSubmatch(section, -1) {
		steps = append(steps, func() {
			cmd := exec.CommandContext(nodetest.Within(t, nodetest.Timeout), "sh", "-ec", adapt.Replace(block[1]))
			cmd.Env, cmd.Stdin = append(os.Environ(), "CODIS_ADDR="+node), strings.NewReader("y\n")
			if out, err := cmd.CombinedOutput(); err != nil {
				t.Fatalf("%s: %v\n%s", block[1], err, out)
			}
		})
	}
	return steps
}

// TestForcedPromotionShowsAndKeepsTheLoss also checks that servers with unreplicated writes wait for the operator if there is no
// room to keep their data.
func TestForcedPromotionShowsAndKeepsTheLoss(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	g := nodetest.NewGuarded(t, nodetest.WithAOF, 3)
	master, behind, ahead := g.Groups[0][0], g.Groups[0][1], g.Groups[0][2]
	g.Do("CODIS.CONFIG", "SET", "kept-copy-max-bytes", "1", "failover", "no")
	g.Write("k", 5)
	g.Settle()
	g.Stop(0)
	behind.Kill()
	master.Do(t, "MSET", "k5", "v", "k6", "v")
	resptest.WaitFor(t, "the replica", func() bool { return ahead.Do(t, "EXISTS", "k6") == "1" })
	master.Kill()
	behind.Restart(t)
	g.Start(0)
	promote := []string{"group", "promote", "1", behind.Addr, "--force", "--addr", g.Addr(0)}
	for _, args := range [][]string{append(promote, "--dry-run"), promote} {
		if g.Nodes[0].Store().State().Groups[1].Master != master.Addr {
			t.Fatal("the dry run has promoted the replica")
		}
		if code, out := nodetest.RunBinary(t, args...); code != 0 || !nodetest.ContainsAll(out, []string{behind.Addr + ": 5 keys, as of", ahead.Addr + ": 7 keys", master.Addr + ": unreachable", "about 2 keys"}) {
			t.Fatalf("exit code %d:\n%s", code, out)
		}
	}
	master.Restart(t)
	for _, s := range []*resptest.Server{master, ahead} {
		if nodetest.AwaitWarning(t, g.Addr(0), "resync-blocked", s.Addr+" does not rejoin"); s.Do(t, "EXISTS", "k6") != "1" {
			t.Fatalf("%s was overwritten", s.Addr)
		}
	}
	g.WantKeys("k", 5)
	api := nodetest.NewAPIClient(t, g.Nodes[0])
	api.Expect(422, "POST /groups/1/servers/"+master.Addr+"/resync", `{}`)
	api.Expect(200, "POST /groups/1/servers/"+master.Addr+"/resync", `{"force":true}`)
	g.Do("CODIS.CONFIG", "SET", "kept-copy-max-bytes", "0")
	g.Settle()
	c := nodetest.AwaitKept(t, g.Addr(0))[0]
	if c.Server != ahead.Addr || loadKept(t, c).Do(t, "EXISTS", "k6") != "1" {
		t.Errorf("got %+v", c)
	}
	g.Do("CODIS.CONFIG", "SET", "kept-copy-max-age", "1s")
	resptest.WaitFor(t, "the copy to expire", func() bool { _, err := os.Stat(c.Path); return err != nil })
}

// TestSmallMeasuredLossProceedsWithoutRoom lets a partitioned master return with one unreplicated write.
func TestSmallMeasuredLossProceedsWithoutRoom(t *testing.T) {
	t.Parallel()
	g := nodetest.NewGuarded(t, nil, 2)
	master := g.Groups[0][0]
	g.Do("CODIS.CONFIG", "SET", "kept-copy-max-bytes", "1", "busy-after", "1s")
	g.CutOff()
	master.Do(t, "SET", "lost", "v")
	master.Pause(t)
	g.Start(0)
	g.AwaitHistory("is the master")
	master.Continue(t)
	g.AwaitHistory("is overwritten without a kept copy")
	g.Settle()
}

// TestRedundantCopiesAreNotKept checks that lossless restarts and promotions leave no kept copies.
func TestRedundantCopiesAreNotKept(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	g := nodetest.NewGuarded(t, nodetest.WithAOF, 2)
	first, second := g.Groups[0][0], g.Groups[0][1]
	g.Do("CODIS.CONFIG", "SET", "kept-copy-max-bytes", "1") // an unnecessary copy would block the replica
	idle := func() {
		before := first.Do(t, "GET", fence.HeartbeatKey)
		g.Write("k", 5)
		resptest.WaitFor(t, "a heartbeat", func() bool { return first.Do(t, "GET", fence.HeartbeatKey) != before })
		g.Settle()
	}
	idle()
	second.Restart(t)
	g.Settle()
	g.Do("CODIS.GROUP", "PROMOTE", "1", second.Addr)
	g.Settle()
	first.Kill()
	g.Write("k", 9)
	first.Restart(t)
	g.Settle()
	g.WantKeys("k", 9)
}

// TestOlderReplicaKeepsItsData covers a former master that needs a full sync from a newer version, whose RDB it cannot load.
func TestOlderReplicaKeepsItsData(t *testing.T) {
	t.Parallel()
	older, newer := resptest.StartRedis(t, nodetest.WithAOF...), resptest.StartNewer(t, nodetest.WithAOF...)
	g := &nodetest.Guarded{T: t, Cluster: nodetest.NewCluster(t, 1, []string{older.Addr, newer.Addr}), Groups: [][]*resptest.Server{{older, newer}}}
	g.Write("k", 20)
	g.Settle()
	g.Do("CODIS.GROUP", "PROMOTE", "1", newer.Addr)
	older.Restart(t)
	nodetest.AwaitWarning(t, g.Addr(0), "replica-incompatible", older.Addr, "upgrade")
	if keys, syncs := older.Do(t, "EXISTS", "k19"), resp.ParseInfo(newer.Do(t, "INFO"))["sync_full"]; keys != "1" || syncs != "0" {
		t.Errorf("the replica has %s of its key, after %s full synchronizations", keys, syncs)
	}
}

// TestOlderLoserIsKept checks that the data of a server whose version is too old to rejoin is kept, because it may have writes that
// the master lacks.
func TestOlderLoserIsKept(t *testing.T) {
	t.Parallel()
	older, newer := resptest.StartRedis(t, nodetest.WithAOF...), resptest.StartNewer(t, nodetest.WithAOF...)
	g := &nodetest.Guarded{T: t, Cluster: nodetest.NewCluster(t, 1, []string{older.Addr, newer.Addr}), Groups: [][]*resptest.Server{{older, newer}}}
	g.Settle()
	g.CutOff()
	older.Do(t, "SET", "unreplicated", "v")
	older.Kill()
	g.Start(0)
	g.AwaitHistory("is the master")
	older.Restart(t)
	nodetest.AwaitWarning(t, g.Addr(0), "replica-incompatible", older.Addr)
	if c := nodetest.AwaitKept(t, g.Addr(0))[0]; loadKept(t, c).Do(t, "GET", "unreplicated") != "v" {
		t.Errorf("got %+v", c)
	}
}

// TestDetachKeepsTheLastCopy checks that detaching a replica requires FORCE when it has the only copy, because its master has
// restarted empty.
func TestDetachKeepsTheLastCopy(t *testing.T) {
	t.Parallel()
	g := nodetest.NewGuarded(t, nil, 3)
	master, replica := g.Groups[0][0], g.Groups[0][1]
	g.Do("CODIS.CONFIG", "SET", "failover", "no")
	g.Write("k", 5)
	g.Settle()
	master.Restart(t)
	nodetest.WantError(t, g.Addr(0), "may have the newest data", "CODIS.GROUP", "DETACH", "1", replica.Addr)
	g.Do("CODIS.GROUP", "DETACH", "1", replica.Addr, "FORCE")
	if user := replica.Setting(t, "masteruser"); user != "codis-replica" {
		t.Errorf("with the user %q it would copy the empty master", user)
	}
}

// TestManagedLosingCopyIsSetAside forces the promotion of a managed replica that missed writes.
func TestManagedLosingCopyIsSetAside(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	s := nodetest.NewSite(t, 1, 1)
	addr := s.Nodes["n1"].Addr
	s.Run("scale --groups 1 --replicas 1")
	nodetest.Do(t, addr, "SET", "order:0", "v")
	c := s.LoseWrite("order:1")
	if s.Settled(); c.Format != "aof" || c.Node == nodetest.MasterNode(s.Settled(), "n1", "n2") || nodetest.Do(t, addr, "EXISTS", "order:1").Int != 0 {
		t.Fatalf("got %+v", c)
	}
	nodetest.Do(t, addr, "FLUSHALL") // the copy no longer shares a file with the server
	steps := manualSteps(t, c, addr)
	steps[0]()
	steps[2]()
	if got := nodetest.Do(t, addr, "EXISTS", "order:0", "order:1").Int; got != 2 {
		t.Errorf("%d of 2 keys were restored", got)
	}
}
