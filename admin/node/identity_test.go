package node_test

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"codis/admin"
	"codis/migrate/fence"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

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

// TestForeignReplicaIsOverwrittenOnlyOnRequest starts a server with unrelated data at a replica's address.
func TestForeignReplicaIsOverwrittenOnlyOnRequest(t *testing.T) {
	t.Parallel()
	for whose, label := range map[string]string{"unknown origin": "", `cluster "elsewhere"`: `{"origin":"elsewhere/1"}`} {
		t.Run(whose, func(t *testing.T) {
			t.Parallel()
			g := newGuarded(t, withAOF, 2)
			g.write("k", 10)
			replica, outsider := g.groups[0][1], resptest.StartRedis(t, withAOF...)
			if outsider.Do(t, "SET", "theirs", "1"); label != "" {
				outsider.Do(t, "SET", fence.HeartbeatKey, label)
			}
			outsider.Kill()
			replica.Kill()
			swapFiles(t, replica, outsider)
			replica.Restart(t)
			awaitWarning(t, g.addr(0), "foreign-data", replica.Addr, whose)
			g.awaitHistory(whose)
			if replica.Do(t, "GET", "theirs") != "1" {
				t.Fatal("the foreign data was overwritten")
			}
			if preview := flat(g.do("CODIS.GROUP", "RESYNC", "1", replica.Addr, "DRYRUN")); !strings.Contains(preview, "lost from "+replica.Addr+": all of its keys") {
				t.Errorf("the preview is %s", preview)
			}
			api := newAPIClient(t, g.nodes[0])
			api.expect(200, "POST /groups/1/servers/"+replica.Addr+"/resync", `{}`)
			g.settle()
			c := awaitKept(t, g.addr(0))[0]
			if loadKept(t, c).Do(t, "GET", "theirs") != "1" || !strings.Contains(c.Reason, whose) {
				t.Errorf("got %+v", c)
			}
			api.expect(200, "DELETE /kept/"+c.ID, "")
		})
	}
}

func TestMasterOfARunningClusterIsRefused(t *testing.T) {
	t.Parallel()
	ours, theirs := newGuarded(t, nil, 1), newGuarded(t, nil, 1)
	add := []string{"CODIS.GROUP", "ADD", "2", theirs.groups[0][0].Addr}
	if _, err := try(t, ours.addr(0), add...); err == nil || !strings.Contains(err.Error(), theirs.nodes[0].Store().State().ClusterID) {
		t.Fatalf("got %v", err)
	}
	theirs.stop(0)
	waitFor(t, "the server to be accepted", func() error { _, err := try(t, ours.addr(0), add...); return err })
}

// migrate moves slots and waits until the target's label records the migration.
func (g *guarded) migrate(start, end, to int) {
	g.t.Helper()
	g.do("CODIS.JOB", fmt.Sprint(g.do("CODIS.MIGRATE", fmt.Sprint(start), fmt.Sprint(end), fmt.Sprint(to)).Int), "WAIT", "20")
	received := fmt.Sprintf(`"received":%d`, g.nodes[0].Store().State().Groups[to].Received)
	waitFor(g.t, "the label", func() error { return lacks(g.groups[to-1][0].Do(g.t, "GET", fence.HeartbeatKey), received) })
}

func TestDeletedGroupIsForeignToItsSuccessor(t *testing.T) {
	t.Parallel()
	g := newGuarded(t, withAOF, 1, 1)
	server := g.groups[1][0]
	g.write("k", 100)
	restore := snapshotFiles(t, server)
	g.migrate(512, 1023, 1)
	g.do("CODIS.GROUP", "DEL", "2")
	g.do("CODIS.GROUP", "ADD", "2", server.Addr)
	g.migrate(0, 511, 2)
	g.settle()
	restore()
	server.Restart(t)
	awaitWarning(t, g.addr(0), "foreign-data", "a deleted group 2")
}

func TestSnapshotFromBeforeAMigrationIsARollback(t *testing.T) {
	t.Parallel()
	for _, saved := range []bool{true, false} {
		g := newGuarded(t, nil, 1, 1)
		server := g.groups[1][0]
		g.write("k", 200)
		server.Do(t, "SAVE")
		if g.migrate(0, 200, 2); saved {
			server.Do(t, "SAVE")
		}
		server.Restart(t)
		if !saved {
			awaitWarning(t, g.addr(0), "data-rollback", "predates the last migration")
		} else if g.wantKeys("k", 200); strings.Contains(g.history(), "rolled back") {
			t.Error(g.history())
		}
	}
}

// TestFlushAfterAPromotionIsNoRollback restarts the servers before the leader can write the reserved keys again.
func TestFlushAfterAPromotionIsNoRollback(t *testing.T) {
	t.Parallel()
	g := newGuarded(t, withAOF, 2)
	g.do("CODIS.GROUP", "PROMOTE", "1", g.groups[0][1].Addr)
	g.settle()
	g.do("FLUSHALL")
	g.write("k", 20)
	g.do("WAIT", "1", "0")
	restores := []func(){snapshotFiles(t, g.groups[0][0]), snapshotFiles(t, g.groups[0][1])}
	g.stop(0)
	for i, s := range g.groups[0] {
		restores[i]()
		s.Restart(t)
	}
	g.start(0)
	if g.wantKeys("k", 20); strings.Contains(g.history(), "rolled back") {
		t.Error(g.history())
	}
}

func TestForcedAttachShowsTheLoss(t *testing.T) {
	t.Parallel()
	g, other := newGuarded(t, nil, 1), resptest.StartRedis(t)
	other.Do(t, "MSET", "a", "1", "b", "2")
	code, out := runBinary(t, "group", "attach", "1", other.Addr, "--force", "--dry-run", "--addr", g.addr(0))
	if code != 0 || !strings.Contains(out, "2 keys: they are DELETED") || other.Do(t, "GET", "a") != "1" || len(g.nodes[0].Store().State().Groups[1].Servers) != 1 {
		t.Errorf("exit code %d:\n%s", code, out)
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

// TestOwnDataRaisesNoAlarm restarts a group's only server without its label, or with an earlier one.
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
		g.groups[0][0].Do(t, "DEL", fence.HeartbeatKey) // this is how the AOF records an eviction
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

// TestConfigRewriteDoesNotDisarmTheGuard restarts a master that has lost data from a config file that an operator has rewritten.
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
			if args == nil { // the password is revoked in advance, so the restart can follow immediately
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

// TestExpiredFieldsDoNotWin simulates a power loss after which the master lacks the last writes, but expired hash fields lengthen
// its AOF.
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
	time.Sleep(time.Until(expiry)) // the outage lasts until the fields have expired
	master.Restart(t)
	resptest.WaitFor(t, "the fields to expire", func() bool { return master.Do(t, "HLEN", "sessions-of-the-shop") == "1" })
	replica.Restart(t)
	g.start(0)
	g.wantKeys("k", 50)
}

// TestExpiringFieldsAreNoDivergence covers a master that keeps a hash whose last field has expired, while the replica has deleted
// it.
func TestExpiringFieldsAreNoDivergence(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 7, 4)
	g := newGuarded(t, []string{"--enable-debug-command", "yes"}, 2)
	master := g.groups[0][0]
	master.Do(t, "DEBUG", "SET-ACTIVE-EXPIRE", "0") // makes the difference persist
	g.do("HSET", "h", "a", "1", "b", "2")
	g.do("HPEXPIRE", "h", "5", "FIELDS", "1", "a")
	time.Sleep(7 * time.Millisecond) // waits out the field's TTL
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
