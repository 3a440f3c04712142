// The safety suite checks that data survives failovers, misplaced servers and full disks, and that any loss is reported.
package safety_test

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"codis/admin"
	"codis/admin/node/internal/nodetest"
	"codis/migrate/fence"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

func TestSwappedMastersAreNeitherServedNorOverwritten(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	for _, size := range []int{1, 2} {
		t.Run(fmt.Sprint(size, " servers per group"), func(t *testing.T) {
			t.Parallel()
			g := nodetest.NewGuarded(t, nodetest.WithAOF, size, size)
			g.Write("k", 1000)
			g.Settle()
			all, one, two := slices.Concat(g.Groups...), g.Groups[0][0], g.Groups[1][0]
			g.Stop(0)
			for _, s := range all {
				s.Kill()
			}
			nodetest.SwapFiles(t, one, two)
			for _, s := range all {
				s.Restart(t)
			}
			g.Start(0)
			nodetest.AwaitWarning(t, g.Addr(0), "foreign-data", one.Addr, "the data of group 2")
			nodetest.AwaitWarning(t, g.Addr(0), "foreign-data", two.Addr, "the data of group 1")
			if reply, err := nodetest.Try(t, g.Addr(0), "GET", "k1"); err == nil {
				t.Fatalf("GET returned %q", reply.Text())
			}
			nodetest.WantError(t, g.Addr(0), "group 2", "CODIS.GROUP", "REPLACE", "1", one.Addr, "FORCE")
			one.Kill()
			two.Kill()
			nodetest.SwapFiles(t, one, two)
			one.Restart(t)
			two.Restart(t)
			g.WantKeys("k", 1000)
		})
	}
}

// TestForeignReplicaIsOverwrittenOnlyOnRequest starts a server with unrelated data at a replica's address.
func TestForeignReplicaIsOverwrittenOnlyOnRequest(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	for whose, label := range map[string]string{"unknown origin": "", `cluster "elsewhere"`: `{"origin":"elsewhere/1"}`} {
		t.Run(whose, func(t *testing.T) {
			t.Parallel()
			g := nodetest.NewGuarded(t, nodetest.WithAOF, 2)
			g.Write("k", 10)
			replica, outsider := g.Groups[0][1], resptest.StartRedis(t, nodetest.WithAOF...)
			if outsider.Do(t, "SET", "theirs", "1"); label != "" {
				outsider.Do(t, "SET", fence.HeartbeatKey, label)
			}
			outsider.Kill()
			replica.Kill()
			nodetest.SwapFiles(t, replica, outsider)
			replica.Restart(t)
			nodetest.AwaitWarning(t, g.Addr(0), "foreign-data", replica.Addr, whose)
			g.AwaitHistory(whose)
			if replica.Do(t, "GET", "theirs") != "1" {
				t.Fatal("the foreign data was overwritten")
			}
			nodetest.WantText(t, nodetest.Flat(g.Do("CODIS.GROUP", "RESYNC", "1", replica.Addr, "DRYRUN")), "lost from "+replica.Addr+": all of its keys")
			api := nodetest.NewAPIClient(t, g.Nodes[0])
			api.Expect(200, "POST /groups/1/servers/"+replica.Addr+"/resync", `{}`)
			g.Settle()
			c := nodetest.AwaitKept(t, g.Addr(0))[0]
			if loadKept(t, c).Do(t, "GET", "theirs") != "1" || !strings.Contains(c.Reason, whose) {
				t.Errorf("got %+v", c)
			}
			api.Expect(200, "DELETE /kept/"+c.ID, "")
		})
	}
}

func TestMasterOfARunningClusterIsRefused(t *testing.T) {
	t.Parallel()
	ours, theirs := nodetest.NewGuarded(t, nil, 1), nodetest.NewGuarded(t, nil, 1)
	add := []string{"CODIS.GROUP", "ADD", "2", theirs.Groups[0][0].Addr}
	nodetest.WantError(t, ours.Addr(0), theirs.Nodes[0].Store().State().ClusterID, add...)
	theirs.Stop(0)
	nodetest.Retry(t, ours.Addr(0), add...)
}

// migrateSlots moves slots and waits until the target's label records the migration.
func migrateSlots(g *nodetest.Guarded, start, end, to int) {
	g.T.Helper()
	g.Do("CODIS.JOB", fmt.Sprint(g.Do("CODIS.MIGRATE", fmt.Sprint(start), fmt.Sprint(end), fmt.Sprint(to)).Int), "WAIT", "20")
	received := fmt.Sprintf(`"received":%d`, g.Nodes[0].Store().State().Groups[to].Received)
	nodetest.WaitFor(g.T, "the label", func() error { return nodetest.Lacks(g.Groups[to-1][0].Do(g.T, "GET", fence.HeartbeatKey), received) })
}

func TestDeletedGroupIsForeignToItsSuccessor(t *testing.T) {
	t.Parallel()
	g := nodetest.NewGuarded(t, nodetest.WithAOF, 1, 1)
	server := g.Groups[1][0]
	g.Write("k", 100)
	restore := nodetest.SnapshotFiles(t, server)
	migrateSlots(g, 512, 1023, 1)
	g.Do("CODIS.GROUP", "DEL", "2")
	g.Do("CODIS.GROUP", "ADD", "2", server.Addr)
	migrateSlots(g, 0, 511, 2)
	g.Settle()
	restore()
	server.Restart(t)
	nodetest.AwaitWarning(t, g.Addr(0), "foreign-data", "a deleted group 2")
}

func TestSnapshotFromBeforeAMigrationIsARollback(t *testing.T) {
	t.Parallel()
	for _, saved := range []bool{true, false} {
		g := nodetest.NewGuarded(t, nil, 1, 1)
		server := g.Groups[1][0]
		g.Write("k", 200)
		server.Do(t, "SAVE")
		if migrateSlots(g, 0, 200, 2); saved {
			server.Do(t, "SAVE")
		}
		server.Restart(t)
		if !saved {
			nodetest.AwaitWarning(t, g.Addr(0), "data-rollback", "predates the last migration")
		} else if g.WantKeys("k", 200); strings.Contains(g.History(), "rolled back") {
			t.Error(g.History())
		}
	}
}

// TestFlushAfterAPromotionIsNoRollback restarts the servers before the leader can write the reserved keys again.
func TestFlushAfterAPromotionIsNoRollback(t *testing.T) {
	t.Parallel()
	g := nodetest.NewGuarded(t, nodetest.WithAOF, 2)
	g.Do("CODIS.GROUP", "PROMOTE", "1", g.Groups[0][1].Addr)
	g.Settle()
	g.Do("FLUSHALL")
	g.Write("k", 20)
	g.Do("WAIT", "1", "0")
	restores := []func(){nodetest.SnapshotFiles(t, g.Groups[0][0]), nodetest.SnapshotFiles(t, g.Groups[0][1])}
	g.Stop(0)
	for i, s := range g.Groups[0] {
		restores[i]()
		s.Restart(t)
	}
	g.Start(0)
	if g.WantKeys("k", 20); strings.Contains(g.History(), "rolled back") {
		t.Error(g.History())
	}
}

func TestForcedAttachShowsTheLoss(t *testing.T) {
	t.Parallel()
	g, other := nodetest.NewGuarded(t, nil, 1), resptest.StartRedis(t)
	other.Do(t, "MSET", "a", "1", "b", "2")
	code, out := nodetest.RunBinary(t, "group", "attach", "1", other.Addr, "--force", "--dry-run", "--addr", g.Addr(0))
	if code != 0 || !strings.Contains(out, "2 keys: they are DELETED") || other.Do(t, "GET", "a") != "1" || len(g.Nodes[0].Store().State().Groups[1].Servers) != 1 {
		t.Errorf("exit code %d:\n%s", code, out)
	}
}

// loadKept starts a server on a duplicate of a kept copy.
func loadKept(t *testing.T, c admin.KeptCopy) *resptest.Server {
	t.Helper()
	s := resptest.StartRedis(t)
	s.Kill()
	nodetest.Must(t, os.CopyFS(s.Dir, os.DirFS(c.Path)))
	s.RestartWith(t, "--appendonly", map[string]string{"aof": "yes", "rdb": "no"}[c.Format])
	return s
}

// TestOwnDataRaisesNoAlarm restarts a group's only server without its label, or with an earlier one.
func TestOwnDataRaisesNoAlarm(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	restart := func(g *nodetest.Guarded, keys int) {
		g.Groups[0][0].Restart(g.T)
		g.Start(0)
		g.WantKeys("k", keys)
	}
	t.Run("FLUSHALL", func(t *testing.T) {
		t.Parallel()
		g := nodetest.NewGuarded(t, nodetest.WithAOF, 1)
		client := nodetest.Connect(t, resp.ClientOptions{Addr: g.Addr(0)})
		replies, err := client.Pipeline(t.Context(), []string{"SELECT", "3"}, []string{"FLUSHALL"}, []string{"SELECT", "0"}, []string{"SET", "k0", "v"}, []string{"DBSIZE"})
		if err != nil || replies[4].Int != 1 {
			t.Fatalf("got %+v, %v", replies, err)
		}
		g.Groups[0][0].Kill()
		g.Stop(0)
		restart(g, 1)
	})
	t.Run("eviction", func(t *testing.T) {
		t.Parallel()
		g := nodetest.NewGuarded(t, append([]string{"--maxmemory", "64mb", "--maxmemory-policy", "allkeys-random"}, nodetest.WithAOF...), 1)
		g.Write("k", 10)
		g.Stop(0)
		g.Groups[0][0].Do(t, "DEL", fence.HeartbeatKey) // this is how the AOF records an eviction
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
			g := &nodetest.Guarded{T: t, Cluster: nodetest.NewCluster(t, 1, []string{s.Addr}), Groups: [][]*resptest.Server{{s}}}
			nodetest.WaitFor(t, "the label", func() error {
				return nodetest.Lacks(s.Do(t, "GET", fence.HeartbeatKey), g.Nodes[0].Store().State().Label(1))
			})
			g.Stop(0)
			restart(g, 1)
		})
	}
}

// TestConfigRewriteDoesNotDisarmTheGuard checks that the restart guard still protects the replica if an operator runs CONFIG
// REWRITE on a master, which then restarts with data missing.
func TestConfigRewriteDoesNotDisarmTheGuard(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	for name, args := range map[string][]string{"no persistence": nil, "old snapshot": {"--save", "3600 1"}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			g := nodetest.NewGuarded(t, append(args, resptest.WithFile), 2)
			master, replica := g.Groups[0][0], g.Groups[0][1]
			g.Write("k", 10)
			g.Settle()
			password := replica.Setting(t, "masterauth")
			awaitRevoked := func() {
				nodetest.WaitFor(t, "the password to be revoked", func() error {
					if _, err := nodetest.Try(t, master.Addr, "AUTH", "codis-replica", password); err == nil {
						return fmt.Errorf("%s accepts it", master.Addr)
					}
					return nil
				})
			}
			if args == nil { // without persistence, the replication password is revoked even before the rewrite, so the master could restart immediately
				awaitRevoked()
			}
			master.Do(t, "CONFIG", "REWRITE")
			awaitRevoked()
			g.Stop(0)
			master.Restart(t)
			nodetest.WaitText(t, master.Addr, "ACL LOG", "codis-replica")
			g.Start(0)
			g.WantKeys("k", 10)
		})
	}
}

// TestExpiredFieldsDoNotWin simulates a power loss after which the master lacks the last writes, but expired hash fields lengthen
// its AOF.
func TestExpiredFieldsDoNotWin(t *testing.T) {
	resptest.EveryServer(t)
	t.Parallel()
	resptest.Needs(t, 7, 4)
	g := nodetest.NewGuarded(t, nodetest.WithAOF, 2)
	master, replica := g.Groups[0][0], g.Groups[0][1]
	g.Do("CODIS.CONFIG", "SET", "durability-replicas", "1", "durability-timeout", "20s")
	g.Do("EVAL", `redis.call('HSET',KEYS[1],'stays','v') for i=1,300 do redis.call('HSET',KEYS[1],'field'..i,'v') redis.call('HEXPIRE',KEYS[1],6,'FIELDS',1,'field'..i) end`, "1", "sessions-of-the-shop")
	expiry, before := time.Now().Add(6*time.Second), master.Do(t, "GET", fence.HeartbeatKey)
	resptest.WaitFor(t, "a heartbeat", func() bool { return master.Do(t, "GET", fence.HeartbeatKey) != before })
	g.Stop(0)
	loseTail := nodetest.SnapshotFiles(t, master)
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
	g.Start(0)
	g.WantKeys("k", 50)
}

// TestExpiringFieldsAreNoDivergence covers a master that keeps a hash whose last field has expired, while the replica has deleted
// it.
func TestExpiringFieldsAreNoDivergence(t *testing.T) {
	resptest.EveryServer(t)
	t.Parallel()
	resptest.Needs(t, 7, 4)
	g := nodetest.NewGuarded(t, []string{"--enable-debug-command", "yes"}, 2)
	master := g.Groups[0][0]
	master.Do(t, "DEBUG", "SET-ACTIVE-EXPIRE", "0") // makes the difference persist
	g.Do("HSET", "h", "a", "1", "b", "2")
	g.Do("HPEXPIRE", "h", "5", "FIELDS", "1", "a")
	time.Sleep(7 * time.Millisecond) // waits out the field's TTL
	g.Do("HDEL", "h", "a", "b")
	for range 5 {
		before := master.Do(t, "GET", fence.HeartbeatKey)
		master.Do(t, "PUBLISH", "tick", "")
		resptest.WaitFor(t, "a heartbeat", func() bool { return master.Do(t, "GET", fence.HeartbeatKey) != before })
	}
	if history := g.History(); strings.Contains(history, "diverged") {
		t.Error(history)
	}
}
