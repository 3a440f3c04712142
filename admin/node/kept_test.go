package node_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"codis/admin"
	"codis/migrate/fence"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// cutOff stops the node and disconnects the replica of group 1 from its master.
func (g *guarded) cutOff() {
	g.stop(0)
	g.groups[0][0].Do(g.t, "ACL", "DELUSER", "codis-replica")
	g.groups[0][0].Do(g.t, "CLIENT", "KILL", "TYPE", "replica")
}

// TestLosingCopyIsKept runs the manual's steps on the data of a master that lost a failover.
func TestLosingCopyIsKept(t *testing.T) {
	t.Parallel()
	g := newGuarded(t, withAOF, 2)
	master := g.groups[0][0]
	g.write("order:", 5)
	g.settle()
	g.cutOff()
	master.Do(t, "MSET", "order:5", "v", "order:6", "v", "cart:0", "v")
	master.Do(t, "EXPIRE", "order:6", "900")
	master.Kill()
	g.start(0)
	g.awaitHistory("is the master")
	g.do("SET", "order:0", "newer")
	master.Restart(t)
	c := awaitKept(t, g.addr(0))[0]
	g.settle()
	if code, out := runBinary(t, "kept", "--addr", g.addr(0)); code != 0 || !containsAll(out, []string{c.ID, c.Path, "it was the master"}) || *c.Keys != 8 {
		t.Fatalf("exit code %d, %+v:\n%s", code, c, out)
	}
	awaitWarning(t, g.addr(0), "kept-copy")
	api := newAPIClient(t, g.nodes[0])
	api.expect(200, "GET /kept", "")
	api.expect(400, "DELETE /kept/nothing", "")

	steps := manualSteps(t, c, g.addr(0))
	steps[0]()
	steps[1]()
	if g.wantKeys("order:", 7); g.do("GET", "order:0").Text() != "newer" || g.do("TTL", "order:6").Int <= 0 || g.do("EXISTS", "cart:0").Int != 0 {
		t.Error("the loop must restore only the missing keys of its pattern, with their TTLs")
	}
	steps[2]()
	g.wantKeys("cart:", 1)
	steps[3]()
	if left := keptCopies(t, g.addr(0)); len(left) != 0 {
		t.Errorf("still kept: %+v", left)
	}
}

// manualSteps returns a function for each command block in the manual's section "Get keys back", adapted to one copy.
func manualSteps(t *testing.T, c admin.KeptCopy, node string) (steps []func()) {
	_, section, _ := strings.Cut(manualPage(t, "kept"), "## Get keys back")
	scratch, dir := freeAddr(t), filepath.Join(t.TempDir(), "rescue")
	_, port, _ := strings.Cut(scratch, ":")
	_, nodePort, _ := strings.Cut(node, ":")
	t.Cleanup(func() { _ = exec.Command("redis-cli", "-p", port, "SHUTDOWN", "NOSAVE").Run() })
	const id = "20260301-041500-g2-k7qa"
	adapt := strings.NewReplacer("/var/lib/codis/kept/"+id, `"$COPY"`, id, c.ID, "/tmp/rescue", dir, "6390", port, "10.0.0.1", "127.0.0.1", "19000", nodePort,
		"--appendonly yes", map[string]string{"aof": "--appendonly yes", "rdb": "--appendonly no"}[c.Format], "--daemonize yes", "--daemonize yes --pidfile "+dir+"/pid", "codis ", strconv.Quote(binary(t))+" ")
	for i, block := range regexp.MustCompile("(?s)```\n(.*?)```").FindAllStringSubmatch(section, -1) {
		steps = append(steps, func() {
			cmd := exec.CommandContext(within(t, waitTimeout), "sh", "-ec", adapt.Replace(block[1]))
			cmd.Env = append(os.Environ(), "COPY="+c.Path, "CODIS_ADDR="+node)
			if out, err := cmd.CombinedOutput(); err != nil {
				t.Fatalf("%s: %v\n%s", block[1], err, out)
			}
			if i == 0 {
				waitFor(t, "the temporary server", func() error { _, err := try(t, scratch, "DBSIZE"); return err })
			}
		})
	}
	return steps
}

// TestForcedPromotionShowsAndKeepsTheLoss also checks that servers with unreplicated writes wait for the operator if there is no
// room to keep their data.
func TestForcedPromotionShowsAndKeepsTheLoss(t *testing.T) {
	t.Parallel()
	g := newGuarded(t, withAOF, 3)
	master, behind, ahead := g.groups[0][0], g.groups[0][1], g.groups[0][2]
	g.do("CODIS.CONFIG", "SET", "kept-copy-max-bytes", "1", "failover", "no")
	g.write("k", 5)
	g.settle()
	g.stop(0)
	behind.Kill()
	master.Do(t, "MSET", "k5", "v", "k6", "v")
	resptest.WaitFor(t, "the replica", func() bool { return ahead.Do(t, "EXISTS", "k6") == "1" })
	master.Kill()
	behind.Restart(t)
	g.start(0)
	promote := []string{"group", "promote", "1", behind.Addr, "--force", "--addr", g.addr(0)}
	for _, args := range [][]string{append(promote, "--dry-run"), promote} {
		if g.nodes[0].Store().State().Groups[1].Master != master.Addr {
			t.Fatal("the dry run has promoted the replica")
		}
		if code, out := runBinary(t, args...); code != 0 || !containsAll(out, []string{behind.Addr + ": 5 keys, as of", ahead.Addr + ": 7 keys", master.Addr + ": unreachable", "about 2 keys"}) {
			t.Fatalf("exit code %d:\n%s", code, out)
		}
	}
	master.Restart(t)
	for _, s := range []*resptest.Server{master, ahead} {
		if awaitWarning(t, g.addr(0), "resync-blocked", s.Addr+" does not rejoin"); s.Do(t, "EXISTS", "k6") != "1" {
			t.Fatalf("%s was overwritten", s.Addr)
		}
	}
	g.wantKeys("k", 5)
	api := newAPIClient(t, g.nodes[0])
	api.expect(422, "POST /groups/1/servers/"+master.Addr+"/resync", `{}`)
	api.expect(200, "POST /groups/1/servers/"+master.Addr+"/resync", `{"force":true}`)
	g.do("CODIS.CONFIG", "SET", "kept-copy-max-bytes", "0")
	g.settle()
	c := awaitKept(t, g.addr(0))[0]
	if c.Server != ahead.Addr || loadKept(t, c).Do(t, "EXISTS", "k6") != "1" {
		t.Errorf("got %+v", c)
	}
	g.do("CODIS.CONFIG", "SET", "kept-copy-max-age", "1s")
	resptest.WaitFor(t, "the copy to expire", func() bool { _, err := os.Stat(c.Path); return err != nil })
}

// TestSmallMeasuredLossProceedsWithoutRoom lets a partitioned master return with one unreplicated write.
func TestSmallMeasuredLossProceedsWithoutRoom(t *testing.T) {
	t.Parallel()
	g := newGuarded(t, nil, 2)
	master := g.groups[0][0]
	g.do("CODIS.CONFIG", "SET", "kept-copy-max-bytes", "1", "busy-after", "1s")
	g.cutOff()
	master.Do(t, "SET", "lost", "v")
	master.Pause(t)
	g.start(0)
	g.awaitHistory("is the master")
	master.Continue(t)
	g.awaitHistory("is overwritten without a kept copy")
	g.settle()
}

// TestRedundantCopiesAreNotKept checks that lossless restarts and promotions leave no kept copies.
func TestRedundantCopiesAreNotKept(t *testing.T) {
	t.Parallel()
	g := newGuarded(t, withAOF, 2)
	first, second := g.groups[0][0], g.groups[0][1]
	g.do("CODIS.CONFIG", "SET", "kept-copy-max-bytes", "1") // an unnecessary copy would block the replica
	idle := func() {
		before := first.Do(t, "GET", fence.HeartbeatKey)
		g.write("k", 5)
		resptest.WaitFor(t, "a heartbeat", func() bool { return first.Do(t, "GET", fence.HeartbeatKey) != before })
		g.settle()
	}
	idle()
	second.Restart(t)
	g.settle()
	g.do("CODIS.GROUP", "PROMOTE", "1", second.Addr)
	g.settle()
	first.Kill()
	g.write("k", 9)
	first.Restart(t)
	g.settle()
	g.wantKeys("k", 9)
}

// TestOlderReplicaKeepsItsData covers a former master that needs a full sync from a newer version, whose RDB it cannot load.
func TestOlderReplicaKeepsItsData(t *testing.T) {
	t.Parallel()
	older, newer := resptest.StartRedis(t, withAOF...), resptest.StartNewer(t, withAOF...)
	g := &guarded{t: t, cluster: newCluster(t, 1, []string{older.Addr, newer.Addr}), groups: [][]*resptest.Server{{older, newer}}}
	g.write("k", 20)
	g.settle()
	g.do("CODIS.GROUP", "PROMOTE", "1", newer.Addr)
	older.Restart(t)
	awaitWarning(t, g.addr(0), "replica-incompatible", older.Addr, "upgrade")
	if keys, syncs := older.Do(t, "EXISTS", "k19"), resp.ParseInfo(newer.Do(t, "INFO"))["sync_full"]; keys != "1" || syncs != "0" {
		t.Errorf("the replica has %s of its key, after %s full synchronizations", keys, syncs)
	}
}

// TestOlderLoserIsKept checks that the data of a server that cannot rejoin is kept, because it may have writes that the master
// lacks.
func TestOlderLoserIsKept(t *testing.T) {
	t.Parallel()
	older, newer := resptest.StartRedis(t, withAOF...), resptest.StartNewer(t, withAOF...)
	g := &guarded{t: t, cluster: newCluster(t, 1, []string{older.Addr, newer.Addr}), groups: [][]*resptest.Server{{older, newer}}}
	g.settle()
	g.cutOff()
	older.Do(t, "SET", "unreplicated", "v")
	older.Kill()
	g.start(0)
	g.awaitHistory("is the master")
	older.Restart(t)
	awaitWarning(t, g.addr(0), "replica-incompatible", older.Addr)
	if c := awaitKept(t, g.addr(0))[0]; loadKept(t, c).Do(t, "GET", "unreplicated") != "v" {
		t.Errorf("got %+v", c)
	}
}

// TestDetachKeepsTheLastCopy checks that detaching a replica requires FORCE when it has the only copy, because its master has
// restarted empty.
func TestDetachKeepsTheLastCopy(t *testing.T) {
	t.Parallel()
	g := newGuarded(t, nil, 3)
	master, replica := g.groups[0][0], g.groups[0][1]
	g.do("CODIS.CONFIG", "SET", "failover", "no")
	g.write("k", 5)
	g.settle()
	master.Restart(t)
	if _, err := try(t, g.addr(0), "CODIS.GROUP", "DETACH", "1", replica.Addr); err == nil || !strings.Contains(err.Error(), "may have the newest data") {
		t.Fatalf("got %v", err)
	}
	g.do("CODIS.GROUP", "DETACH", "1", replica.Addr, "FORCE")
	if user := replica.Setting(t, "masteruser"); user != "codis-replica" {
		t.Errorf("with the user %q it would copy the empty master", user)
	}
}

// TestManagedLosingCopyIsSetAside forces the promotion of a managed replica that missed writes.
func TestManagedLosingCopyIsSetAside(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1, 1)
	addr := s.nodes["n1"].addr
	s.run("scale --groups 1 --replicas 1")
	do(t, addr, "SET", "order:0", "v")
	servers := attached(s.settled().Machines...)
	slices.SortFunc(servers, func(a, b admin.ManagedServer) int { return strings.Compare(string(a.Role), string(b.Role)) })
	master, replica := servers[0], servers[1]
	s.run("config set restart-guard no")
	waitFor(t, "plain credentials", func() error {
		return lacks(flat(s.direct(replica.Addr, "CONFIG", "GET", "masteruser")), "masteruser  ]")
	})
	s.direct(replica.Addr, "CONFIG", "SET", "masterauth", "wrong") // the leader repairs this only after ten seconds
	s.direct(master.Addr, "CLIENT", "KILL", "TYPE", "replica")
	do(t, addr, "SET", "order:1", "v")
	s.run("group promote 1 " + replica.Addr + " --force")
	c := awaitKept(t, addr)[0]
	if s.settled(); c.Format != "aof" || c.Node == masterNode(s.settled(), "n1", "n2") || do(t, addr, "EXISTS", "order:1").Int != 0 {
		t.Fatalf("got %+v", c)
	}
	do(t, addr, "FLUSHALL") // the copy no longer shares a file with the server
	steps := manualSteps(t, c, addr)
	steps[0]()
	steps[1]()
	steps[3]()
	if got := do(t, addr, "EXISTS", "order:0", "order:1").Int; got != 2 {
		t.Errorf("%d of 2 keys were restored", got)
	}
}

// TestPageKeptCopies forces the promotion of a replica that missed a write.
func TestPageKeptCopies(t *testing.T) {
	t.Parallel()
	g := newGuarded(t, withAOF, 2)
	master, replica := g.groups[0][0], g.groups[0][1]
	g.do("CODIS.CONFIG", "SET", "failover", "no")
	g.write("k", 5)
	g.settle()
	g.cutOff()
	master.Do(t, "SET", "k5", "v")
	master.Kill()
	g.start(0)
	p := openPage(t, startBrowser(t), g.http(0))
	p.visit("groups")
	p.see("Down")
	p.click("Promote… " + replica.Addr)
	p.clickOn(`document.getElementById("f-force")`)
	p.click("Show what is lost")
	p.see(replica.Addr + ": 5 keys")
	p.review("force")
	if g.nodes[0].Store().State().Groups[1].Master != master.Addr {
		t.Fatal("the preview has promoted the replica")
	}
	p.confirm("Promote")
	master.Restart(t)
	c := awaitKept(t, g.addr(0))[0]
	p.see(c.Reason)
	p.review("kept")
	p.click("Delete… " + c.ID)
	p.confirm("Delete copy")
	p.offersNo("Delete… " + c.ID)
	if _, err := os.Stat(c.Path); err == nil {
		t.Errorf("%s still exists", c.Path)
	}
}
