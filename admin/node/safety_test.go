package node_test

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"codis/admin"
	"codis/migrate/fence"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

var withAOF = []string{resptest.WithFile, "--appendonly", "yes", "--appendfsync", "always"}

// guarded is one node with groups of real servers.
type guarded struct {
	*cluster
	t      *testing.T
	groups [][]*resptest.Server
}

// newGuarded starts groups of the given sizes, and waits until their data is labelled on disk.
func newGuarded(t *testing.T, args []string, sizes ...int) *guarded {
	t.Helper()
	resptest.Needs(t, 7, 0)
	g, addrs := &guarded{t: t}, make([][]string, len(sizes))
	for i, size := range sizes {
		g.groups = append(g.groups, nil)
		for range size {
			s := resptest.StartRedis(t, args...)
			g.groups[i], addrs[i] = append(g.groups[i], s), append(addrs[i], s.Addr)
		}
	}
	g.cluster = newCluster(t, 1, addrs...)
	g.do("CODIS.CONFIG", "SET", "failover-interval", "0", "down-after", "1s")
	g.settle()
	return g
}

func (g *guarded) do(args ...string) resp.Reply { g.t.Helper(); return do(g.t, g.addr(0), args...) }

// settle waits until every group is labelled, and every replica is in sync and has the restart guard in its config file.
func (g *guarded) settle() {
	g.t.Helper()
	waitFor(g.t, "the groups to settle", func() error {
		for id, group := range g.nodes[0].Store().State().Groups {
			var master resp.Info
			for _, s := range g.groups[id-1] {
				if s.Addr == group.Master {
					master = resp.ParseInfo(s.Do(g.t, "INFO"))
				}
			}
			for _, s := range g.groups[id-1] {
				info := resp.ParseInfo(s.Do(g.t, "INFO"))
				switch {
				case group.Identity == nil || info["loading"] != "0" || s.Do(g.t, "EXISTS", fence.HeartbeatKey) != "1":
					return fmt.Errorf("%s has no label", s.Addr)
				case info["aof_enabled"] == "1" && info["maxmemory"] == "0" && slices.Contains(group.Identity.Pending, s.Addr):
					return fmt.Errorf("%s has not saved its label", s.Addr)
				case s.Addr != group.Master && (info["master_link_status"] != "up" || s.Setting(g.t, "masteruser") == "" || info.Int("master_repl_offset") < master.Int("master_repl_offset")):
					return fmt.Errorf("%s is not in sync", s.Addr)
				}
			}
		}
		return nil
	})
}

func (g *guarded) write(prefix string, n int) {
	g.t.Helper()
	args := []string{"MSET"}
	for i := range n {
		args = append(args, fmt.Sprint(prefix, i), "v")
	}
	g.do(args...)
}

// wantKeys waits until the cluster serves the keys of write. A missing key fails immediately.
func (g *guarded) wantKeys(prefix string, n int) {
	g.t.Helper()
	args := []string{"EXISTS"}
	for i := range n {
		args = append(args, fmt.Sprint(prefix, i))
	}
	waitFor(g.t, "the keys", func() error {
		got, err := try(g.t, g.addr(0), args...)
		if err == nil && got.Int != int64(n) {
			g.t.Fatalf("got %d of %d keys; history:\n%s", got.Int, n, g.history())
		}
		return err
	})
}

func (g *guarded) history() string { return flat(g.do("CODIS.HISTORY")) }

func (g *guarded) awaitHistory(text string) {
	g.t.Helper()
	waitFor(g.t, text, func() error { return lacks(g.history(), text) })
}

func lacks(text string, parts ...string) error {
	if !containsAll(text, parts) {
		return fmt.Errorf("%q is missing from %s", parts, text)
	}
	return nil
}

// awaitWarning waits for a warning whose text has all parts.
func awaitWarning(t *testing.T, addr, code string, parts ...string) (found admin.Warning) {
	t.Helper()
	waitFor(t, "the warning "+code, func() error {
		var o admin.Overview
		text := do(t, addr, "CODIS.JSON", "CODIS.INFO").Str
		err := json.Unmarshal(text, &o)
		for _, found = range o.Warnings {
			if found.Code == code && containsAll(found.Text, parts) {
				return nil
			}
		}
		return fmt.Errorf("%v: %s", err, text)
	})
	return found
}

func keptCopies(t *testing.T, addr string) (list []admin.KeptCopy) {
	t.Helper()
	if err := json.Unmarshal(do(t, addr, "CODIS.JSON", "CODIS.KEPT").Str, &list); err != nil {
		t.Fatal(err)
	}
	return list
}

// awaitKept waits for the only kept copy.
func awaitKept(t *testing.T, addr string) (list []admin.KeptCopy) {
	t.Helper()
	waitFor(t, "a kept copy", func() error {
		if list = keptCopies(t, addr); len(list) != 1 {
			return fmt.Errorf("got %+v; history: %s", list, flat(do(t, addr, "CODIS.HISTORY")))
		}
		return nil
	})
	return list
}

// swapFiles makes two stopped servers return at each other's address.
func swapFiles(t *testing.T, a, b *resptest.Server) {
	t.Helper()
	for _, rename := range [][2]string{{a.Dir, a.Dir + ".tmp"}, {b.Dir, a.Dir}, {a.Dir + ".tmp", b.Dir}} {
		if err := os.Rename(rename[0], rename[1]); err != nil {
			t.Fatal(err)
		}
	}
}

// snapshotFiles returns a function that kills a server and puts its current files back.
func snapshotFiles(t *testing.T, s *resptest.Server) (restore func()) {
	saved := &resptest.Server{Dir: t.TempDir()}
	if err := os.CopyFS(saved.Dir, os.DirFS(s.Dir)); err != nil {
		t.Fatal(err)
	}
	return func() { s.Kill(); swapFiles(t, s, saved) }
}

func TestSwappedMastersAreNeitherServedNorOverwritten(t *testing.T) {
	t.Parallel()
	for _, size := range []int{1, 2} {
		t.Run(fmt.Sprint(size, " servers per group"), func(t *testing.T) {
			t.Parallel()
			g := newGuarded(t, withAOF, size, size)
			g.write("k", 1000)
			g.settle()
			all, one, two := slices.Concat(g.groups...), g.groups[0][0], g.groups[1][0]
			g.stop(0)
			for _, s := range all {
				s.Kill()
			}
			swapFiles(t, one, two)
			for _, s := range all {
				s.Restart(t)
			}
			g.start(0)
			awaitWarning(t, g.addr(0), "foreign-data", one.Addr, "the data of group 2")
			awaitWarning(t, g.addr(0), "foreign-data", two.Addr, "the data of group 1")
			if reply, err := try(t, g.addr(0), "GET", "k1"); err == nil {
				t.Fatalf("GET returned %q", reply.Text())
			}
			if _, err := try(t, g.addr(0), "CODIS.GROUP", "REPLACE", "1", one.Addr, "FORCE"); err == nil || !strings.Contains(err.Error(), "group 2") {
				t.Fatalf("REPLACE with another group's data: %v", err)
			}
			one.Kill()
			two.Kill()
			swapFiles(t, one, two)
			one.Restart(t)
			two.Restart(t)
			g.wantKeys("k", 1000)
		})
	}
}

// TestForeignReplicaIsOverwrittenOnlyOnRequest: another program takes a replica's address.
func TestForeignReplicaIsOverwrittenOnlyOnRequest(t *testing.T) {
	t.Parallel()
	for whose, label := range map[string]string{"unknown origin": "", `cluster "elsewhere"`: `{"origin":"elsewhere/1"}`} {
		t.Run(whose, func(t *testing.T) {
			t.Parallel()
			g := newGuarded(t, withAOF, 2)
			g.write("k", 10)
			replica, stranger := g.groups[0][1], resptest.StartRedis(t, withAOF...)
			if stranger.Do(t, "SET", "theirs", "1"); label != "" {
				stranger.Do(t, "SET", fence.HeartbeatKey, label)
			}
			stranger.Kill()
			replica.Kill()
			swapFiles(t, replica, stranger)
			replica.Restart(t)
			awaitWarning(t, g.addr(0), "foreign-data", replica.Addr, whose)
			g.awaitHistory(whose)
			if replica.Do(t, "GET", "theirs") != "1" {
				t.Fatal("the foreign data was overwritten")
			}
			g.do("CODIS.GROUP", "RESYNC", "1", replica.Addr)
			g.settle()
			if c := awaitKept(t, g.addr(0))[0]; loadKept(t, c).Do(t, "GET", "theirs") != "1" || !strings.Contains(c.Reason, whose) {
				t.Errorf("got %+v", c)
			}
		})
	}
}

// loadKept starts a server on a duplicate of a kept copy.
func loadKept(t *testing.T, c admin.KeptCopy) *resptest.Server {
	t.Helper()
	s := resptest.StartRedis(t)
	s.Kill()
	if err := os.CopyFS(s.Dir, os.DirFS(c.Path)); err != nil {
		t.Fatal(err)
	}
	s.RestartWith(t, "--appendonly", map[string]string{"aof": "yes", "rdb": "no"}[c.Format])
	return s
}

// TestOwnDataRaisesNoAlarm: the only server of a group restarts without its label, or with an earlier one.
func TestOwnDataRaisesNoAlarm(t *testing.T) {
	t.Parallel()
	restart := func(g *guarded, keys int) {
		g.groups[0][0].Restart(g.t)
		g.start(0)
		g.wantKeys("k", keys)
	}
	t.Run("FLUSHALL", func(t *testing.T) {
		t.Parallel()
		g := newGuarded(t, withAOF, 1)
		client, err := resp.Dial(t.Context(), resp.ClientOptions{Addr: g.addr(0)})
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		replies, err := client.Pipeline(t.Context(), []string{"SELECT", "3"}, []string{"FLUSHALL"}, []string{"SELECT", "0"}, []string{"SET", "k0", "v"}, []string{"DBSIZE"})
		if err != nil || replies[4].Int != 1 {
			t.Fatalf("got %+v, %v", replies, err)
		}
		g.groups[0][0].Kill()
		g.stop(0)
		restart(g, 1)
	})
	t.Run("eviction", func(t *testing.T) {
		t.Parallel()
		g := newGuarded(t, append([]string{"--maxmemory", "64mb", "--maxmemory-policy", "allkeys-random"}, withAOF...), 1)
		g.write("k", 10)
		g.stop(0)
		g.groups[0][0].Do(t, "DEL", fence.HeartbeatKey) // as the AOF records an eviction
		restart(g, 10)
	})
	for name, label := range map[string]string{"a snapshot from before the import": "", "a restored snapshot": `{"origin":"earlier/7"}`} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := resptest.StartRedis(t, "--save", "3600 1")
			if s.Do(t, "SET", "k0", "v"); label != "" {
				s.Do(t, "SET", fence.HeartbeatKey, label)
			}
			s.Do(t, "SAVE")
			g := &guarded{t: t, cluster: newCluster(t, 1, []string{s.Addr}), groups: [][]*resptest.Server{{s}}}
			waitFor(t, "the label", func() error { return lacks(s.Do(t, "GET", fence.HeartbeatKey), g.nodes[0].Store().State().Label(1)) })
			g.stop(0)
			restart(g, 1)
		})
	}
}

// TestConfigRewriteDoesNotDisarmTheGuard: a master without persistence restarts from a file that an operator has rewritten.
func TestConfigRewriteDoesNotDisarmTheGuard(t *testing.T) {
	t.Parallel()
	for name, args := range map[string][]string{"no persistence": nil, "old snapshot": {"--save", "3600 1"}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			g := newGuarded(t, append(args, resptest.WithFile), 2)
			master, replica := g.groups[0][0], g.groups[0][1]
			g.write("k", 10)
			g.settle()
			password := replica.Setting(t, "masterauth")
			awaitRevoked := func() {
				waitFor(t, "the password to be revoked", func() error {
					if _, err := try(t, master.Addr, "AUTH", "codis-replica", password); err == nil {
						return fmt.Errorf("%s accepts it", master.Addr)
					}
					return nil
				})
			}
			if args == nil { // it is revoked in advance, so the restart can follow immediately
				awaitRevoked()
			}
			master.Do(t, "CONFIG", "REWRITE")
			awaitRevoked()
			g.stop(0)
			master.Restart(t)
			waitFor(t, "the replica to be refused", func() error { return lacks(flat(do(t, master.Addr, "ACL", "LOG")), "codis-replica") })
			g.start(0)
			g.wantKeys("k", 10)
		})
	}
}

// TestExpiredFieldsDoNotWin: after a power loss the master lacks the last writes, but expired hash fields lengthen its AOF.
func TestExpiredFieldsDoNotWin(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 7, 4)
	g := newGuarded(t, withAOF, 2)
	master, replica := g.groups[0][0], g.groups[0][1]
	g.do("CODIS.CONFIG", "SET", "durability-replicas", "1", "durability-timeout", "20s")
	g.do("EVAL", `redis.call('HSET',KEYS[1],'stays','v') for i=1,300 do redis.call('HSET',KEYS[1],'field'..i,'v') redis.call('HEXPIRE',KEYS[1],6,'FIELDS',1,'field'..i) end`, "1", "sessions-of-the-shop")
	expiry, before := time.Now().Add(6*time.Second), master.Do(t, "GET", fence.HeartbeatKey)
	resptest.WaitFor(t, "a heartbeat", func() bool { return master.Do(t, "GET", fence.HeartbeatKey) != before })
	g.stop(0)
	loseTail := snapshotFiles(t, master)
	for i := range 50 {
		master.Do(t, "SET", fmt.Sprint("k", i), "v")
	}
	resptest.WaitFor(t, "the replica", func() bool { return replica.Do(t, "EXISTS", "k49") == "1" })
	replica.Kill()
	loseTail()
	time.Sleep(time.Until(expiry)) // the outage
	master.Restart(t)
	resptest.WaitFor(t, "the fields to expire", func() bool { return master.Do(t, "HLEN", "sessions-of-the-shop") == "1" })
	replica.Restart(t)
	g.start(0)
	g.wantKeys("k", 50)
}

// TestExpiringFieldsAreNoDivergence: the master keeps a hash whose last field has expired, while the replica has deleted it.
func TestExpiringFieldsAreNoDivergence(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 7, 4)
	g := newGuarded(t, []string{"--enable-debug-command", "yes"}, 2)
	master := g.groups[0][0]
	master.Do(t, "DEBUG", "SET-ACTIVE-EXPIRE", "0") // the difference lasts instead of passing
	g.do("HSET", "h", "a", "1", "b", "2")
	g.do("HPEXPIRE", "h", "5", "FIELDS", "1", "a")
	time.Sleep(7 * time.Millisecond) // the field's TTL
	g.do("HDEL", "h", "a", "b")
	for range 5 {
		before := master.Do(t, "GET", fence.HeartbeatKey)
		master.Do(t, "PUBLISH", "tick", "")
		resptest.WaitFor(t, "a heartbeat", func() bool { return master.Do(t, "GET", fence.HeartbeatKey) != before })
	}
	if history := g.history(); strings.Contains(history, "diverged") {
		t.Error(history)
	}
}

// cutOff keeps the replica of group 1 from receiving writes, while the node is stopped.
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
	api.ask(200, "GET /kept", "")
	api.ask(400, "DELETE /kept/nothing", "")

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

// manualSteps returns the command blocks of "Get keys back", for one copy.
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
			cmd := exec.CommandContext(within(t, patience), "sh", "-ec", adapt.Replace(block[1]))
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

// TestForcedPromotionShowsAndKeepsTheLoss: without room, the losing copies wait for the operator.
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
	api.ask(422, "POST /groups/1/servers/"+master.Addr+"/resync", `{}`)
	api.ask(200, "POST /groups/1/servers/"+master.Addr+"/resync", `{"force":true}`)
	g.do("CODIS.CONFIG", "SET", "kept-copy-max-bytes", "0")
	g.settle()
	c := awaitKept(t, g.addr(0))[0]
	if c.Server != ahead.Addr || loadKept(t, c).Do(t, "EXISTS", "k6") != "1" {
		t.Errorf("got %+v", c)
	}
	g.do("CODIS.CONFIG", "SET", "kept-copy-max-age", "1s")
	resptest.WaitFor(t, "the copy to expire", func() bool { _, err := os.Stat(c.Path); return err != nil })
}

// TestSmallMeasuredLossProceedsWithoutRoom: a partitioned master returns with one unreplicated write.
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

// TestRedundantCopiesAreNotKept: restarts and promotions that lose nothing leave no copies.
func TestRedundantCopiesAreNotKept(t *testing.T) {
	t.Parallel()
	g := newGuarded(t, withAOF, 2)
	first, second := g.groups[0][0], g.groups[0][1]
	g.do("CODIS.CONFIG", "SET", "kept-copy-max-bytes", "1") // a needless copy would block the replica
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

// TestOlderReplicaKeepsItsData: after a switchover to a newer version, the former master needs a full synchronization.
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

// TestDetachKeepsTheLastCopy: a replica is the only copy while its master is down or has restarted empty.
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

// TestManagedLosingCopyIsSetAside: a forced promotion of a managed replica that missed writes.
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
	do(t, addr, "FLUSHALL") // the copy shares no file with the server any more
	steps := manualSteps(t, c, addr)
	steps[0]()
	steps[1]()
	steps[3]()
	if got := do(t, addr, "EXISTS", "order:0", "order:1").Int; got != 2 {
		t.Errorf("%d of 2 keys were restored", got)
	}
}
