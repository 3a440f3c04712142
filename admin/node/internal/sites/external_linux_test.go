package sites_test

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"codis/admin"
	"codis/admin/config"
	"codis/admin/node"
	"codis/admin/node/internal/nodetest"
	"codis/migrate/fence"
	"codis/migrate/position"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
	"codis/testdata/lab"
)

// pair is a cluster of external servers. Each group has a master at site east and a replica at site west.
type pair struct {
	t                *testing.T
	east             *nodetest.Process
	west             []*nodetest.Process
	masters, standby []*resptest.Server
}

func newPair(t *testing.T, groups, westNodes int, flags func() []string) *pair {
	resptest.Needs(t, 6, 2)
	start := func(id string, more ...string) *nodetest.Process {
		if flags != nil {
			more = append(more, flags()...)
		}
		p := nodetest.StartProcess(t, id, more...)
		p.WaitLease(t)
		return p
	}
	c := &pair{t: t, east: start("e1", "--site", "east")}
	nodetest.RelaxTimeouts(t, c.east.Addr)
	nodetest.Do(t, c.east.Addr, "CODIS.CONFIG", "SET", "lease", "6s") // a takeover waits for one lease
	var members [][]string
	for range groups {
		c.masters, c.standby = append(c.masters, startServer(t)), append(c.standby, startServer(t))
		members = append(members, []string{c.masters[len(c.masters)-1].Addr})
	}
	nodetest.Form(t, []string{c.east.Addr}, members...)
	for i := range westNodes {
		c.west = append(c.west, start(fmt.Sprint("w", i+1), "--site", "west", "--join", c.east.Addr))
	}
	nodetest.WantText(t, codis(t, 0, c.east.Addr, "site standby west"), "codis group attach 1 host:port --site west")
	nodetest.AwaitWarning(t, c.east.Addr, "standby-incomplete", "group 1: it has no server at this site")
	for i, s := range c.standby {
		codis(t, 0, c.east.Addr, fmt.Sprintf("group attach %d %s --site west", i+1, s.Addr))
	}
	c.awaitConnected()
	return c
}

func startServer(t *testing.T) *resptest.Server {
	return resptest.StartRedis(t, "--appendonly", "yes", "--appendfsync", "always", "--repl-diskless-sync-delay", "0")
}

func (c *pair) awaitConnected() {
	c.t.Helper()
	awaitSite(c.t, c.east.Addr, "west", "to be connected", connected)
}

// awaitReplicated waits until the standby has every write made so far.
func (c *pair) awaitReplicated() {
	c.t.Helper()
	now := time.Now()
	awaitSite(c.t, c.west[0].Addr, "west", "to catch up", func(s admin.Site) bool { return s.LagSeconds != nil && *s.LagSeconds+0.5 < time.Since(now).Seconds() })
}

func (c *pair) destroyEast() {
	c.east.Kill()
	for _, s := range c.masters {
		s.Kill()
	}
}

func counter(t *testing.T, s *resptest.Server, section, name string) int64 {
	return resp.ParseInfo(s.Do(t, "INFO", section)).Int(name)
}

func TestStandbyIsNotUsedForFailoverOrDurability(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	c := newPair(t, 1, 1, nil)
	addr, local := c.east.Addr, startServer(t)
	api := nodetest.NewAPIClient(t, &node.Node{Config: config.Config{HTTPAddr: c.east.HTTP}})
	api.Expect(200, "POST /sites/west/standby", "")
	api.Expect(200, "POST /sites/west/promote", `{"dry_run":true}`)
	api.Expect(200, "GET /sites", "")
	nodetest.WantError(t, addr, "not the primary site", "CODIS.GROUP", "PROMOTE", "1", c.standby[0].Addr)
	nodetest.WantError(t, addr, "no node is at site north", "CODIS.GROUP", "ATTACH", "1", local.Addr, "SITE", "north")
	nodetest.WantError(t, addr, "several sites", "CODIS.CONFIG", "SET", "on-quorum-loss", "serve")

	c.standby[0].Kill()
	nodetest.WantError(t, addr, "NOTBUSY", "SCRIPT", "KILL")

	// The local replica's synchronization interrupts one that would outlast the attach.
	for i := range 200 { // large values, because the master notices a disconnection only when it has data to send
		nodetest.Do(t, addr, "SETRANGE", fmt.Sprint("large:", i), "20000", "x")
	}
	for name, value := range map[string]string{"rdb-key-save-delay": "400000", "rdbcompression": "no", "repl-diskless-sync": "yes"} {
		c.masters[0].Do(t, "CONFIG", "SET", name, value)
	}
	nodetest.Must(t, errors.Join(os.RemoveAll(c.standby[0].Dir), os.Mkdir(c.standby[0].Dir, 0o700)))
	c.standby[0].Restart(t)
	resptest.WaitFor(t, "the transfer", func() bool { return counter(t, c.masters[0], "persistence", "rdb_bgsave_in_progress") == 1 })
	c.masters[0].Do(t, "CONFIG", "SET", "rdb-key-save-delay", "0")
	codis(t, 0, addr, "group attach 1 "+local.Addr)
	c.awaitConnected()
	nodetest.Do(t, addr, "CODIS.CONFIG", "SET", "durability-replicas", "1")
	nodetest.Retry(t, addr, "SET", "key", "1")
	nodetest.WantError(t, addr, "needs 2 servers there", "CODIS.SITE", "PROMOTE", "west")
	nodetest.Do(t, addr, "CODIS.CONFIG", "SET", "durability-timeout", "300ms")
	local.Pause(t)
	nodetest.WantError(t, addr, "NOREPLICAS", "SET", "key", "2")
	local.Continue(t)

	codis(t, 0, addr, fmt.Sprintf("group site 1 %s west", local.Addr))
	api.Expect(200, fmt.Sprintf("PUT /groups/1/servers/%s/site", local.Addr), `{"site":"west"}`)
	c.masters[0].Kill()
	nodetest.AwaitWarning(t, addr, "server-down", c.masters[0].Addr)
	nodetest.WaitText(t, addr, "CODIS.HISTORY", "automatic failover is blocked")
	if master := read[[]admin.Group](t, addr, "CODIS.GROUPS")[0].Master; master != c.masters[0].Addr {
		t.Errorf("got master %s, want no failover", master)
	}
	codis(t, 0, addr, "site standby none")
	awaitSite(t, addr, "west", "to be unprotected", func(s admin.Site) bool { return !s.CanTakeOver && strings.Contains(s.Why[0], "migrations do not wait") })
}

func TestStandbyNodeServesItsSite(t *testing.T) {
	t.Parallel()
	c := newPair(t, 1, 2, func() []string {
		return []string{"--sentinel-addr", nodetest.FreeAddr(t), "--cluster-addr", nodetest.FreeAddr(t)}
	})
	west := c.west[0]
	nodetest.Do(t, west.Addr, "SET", "key", "forwarded")
	c.masters[0].Want(t, "forwarded", "GET", "key")

	// Make the copies differ, to see which one a node reads.
	c.awaitReplicated()
	c.standby[0].Do(t, "CONFIG", "SET", "replica-read-only", "no")
	c.standby[0].Do(t, "SET", "key", "local")
	for _, mode := range []string{"nearest", "replica"} {
		nodetest.Do(t, west.Addr, "CODIS.CONFIG", "SET", "read-from", mode)
		nodetest.WaitResult(t, west.Addr, "local", "GET", "key")
		for range 20 {
			nodetest.WantGet(t, c.east.Addr, "key", "forwarded")
		}
	}

	port := func(addr string) string { return addr[strings.LastIndex(addr, ":")+1:] }
	nodetest.WaitText(t, west.Flag("--sentinel-addr"), "SENTINEL SENTINELS main", port(c.west[1].Flag("--sentinel-addr")))
	for p, nodes := range map[*nodetest.Process][]*nodetest.Process{c.east: {c.east}, west: c.west} {
		sentinel := p.Flag("--sentinel-addr")
		master := nodetest.Do(t, sentinel, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "main").Array[1].Text()
		others := nodetest.Do(t, sentinel, "SENTINEL", "SENTINELS", "main").Array
		if !slices.ContainsFunc(nodes, func(n *nodetest.Process) bool { return port(n.Addr) == master }) || len(others) != len(nodes)-1 {
			t.Errorf("node %s: got port %s and %d other Sentinels, want only nodes of its site", p.ID, master, len(others))
		}
		members := nodetest.Do(t, p.Flag("--cluster-addr"), "CLUSTER", "NODES").Text()
		for _, n := range append(c.west, c.east) {
			if got, want := strings.Contains(members, n.Flag("--cluster-addr")+"@"), slices.Contains(nodes, n); got != want {
				t.Errorf("node %s: got %s listed=%t, want only nodes of its site:\n%s", p.ID, n.ID, got, members)
			}
		}
	}
}

func TestFullSynchronizationsTakeTurns(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	c := newPair(t, 3, 1, nil)
	nodetest.FillKeys(t, c.east.Addr, 300)
	c.awaitReplicated()
	full := func() (n int64) {
		for _, m := range c.masters {
			n += counter(t, m, "stats", "sync_full")
		}
		return n
	}
	before := full()
	for _, m := range c.masters {
		m.Do(t, "CLIENT", "KILL", "TYPE", "replica")
	}
	c.awaitReplicated()
	if got := full(); got != before {
		t.Fatalf("a short outage caused %d full synchronizations", got-before)
	}

	nodetest.Do(t, c.east.Addr, "CODIS.CONFIG", "SET", "standby-max-lag", "3s")
	for i, m := range c.masters {
		m.Do(t, "CONFIG", "SET", "rdb-key-save-delay", "10000")
		m.Do(t, "CONFIG", "SET", "repl-backlog-size", "16384")
		c.standby[i].Pause(t)
		m.Do(t, "CLIENT", "KILL", "TYPE", "replica")
		m.Do(t, "PUBLISH", "overflow", strings.Repeat("x", 100_000))
		m.Do(t, "PUBLISH", "overflow", strings.Repeat("x", 100_000))
	}
	nodetest.AwaitWarning(t, c.east.Addr, "standby-lag", "groups: 3")
	for _, p := range []*nodetest.Process{c.east, c.west[0]} {
		_, metrics := nodetest.Get(t, "http://"+p.HTTP+"/metrics")
		nodetest.WantText(t, metrics, `codis_standby_lag_seconds{group="3",site="west"} `)
	}
	for _, s := range c.standby {
		s.Continue(t)
	}
	nodetest.WaitFor(t, "three full synchronizations", func() error {
		// A save that is seen before and after another one has overlapped with it.
		saving := func(m *resptest.Server) bool { return counter(t, m, "persistence", "rdb_bgsave_in_progress") == 1 }
		for i, m := range c.masters {
			if next := c.masters[(i+1)%3]; saving(m) && saving(next) && saving(m) {
				t.Fatalf("%s and %s synchronize at the same time", m.Addr, next.Addr)
			}
		}
		if full() < before+3 {
			return errors.New("not yet")
		}
		return nil
	})
	c.awaitReplicated()
}

// A disaster strikes after a cutover whose copies have not reached the standby, although its table has.
func TestTakeoverRevertsAnUnreplicatedCutover(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	for name, command := range map[string][]string{"slots": {"CODIS.MIGRATE", "0", "511", "2"}, "rule": {"CODIS.COLOCATE", "ADD", "all", "PREFIX", "key:"}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newPair(t, 2, 1, nil)
			west := c.west[0].Addr
			nodetest.FillKeys(t, c.east.Addr, 500)
			c.awaitReplicated()
			for _, s := range c.standby {
				s.Kill()
			}
			nodetest.Do(t, c.east.Addr, command...)
			job := int64(read[[]admin.Job](t, c.east.Addr, "CODIS.JOBS")[0].ID)
			nodetest.WaitJob(t, c.east.Addr, job, "to wait", func(j nodetest.JobStatus) bool { return strings.Contains(j.Reason, "does not have the keys") })
			nodetest.WaitText(t, west, "CODIS.HISTORY", "moved: ")
			nodetest.WantError(t, c.east.Addr, "cannot take over", "CODIS.SITE", "PROMOTE", "west")
			c.destroyEast()
			for _, s := range c.standby {
				s.Restart(t)
			}
			awaitSite(t, west, "west", "to have its servers", func(s admin.Site) bool { return s.CanTakeOver })
			codis(t, 0, west, "site promote west --force")
			nodetest.WaitText(t, west, "CODIS.HISTORY", "undone, because the copies had not reached this site")
			nodetest.WaitDone(t, west, job)
			wantFilled(t, west, 500)
			codis(t, 0, west, "fsck")
		})
	}
}

func TestTakeoverUsesTheNewestStateAndNeedsTheAdminRole(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	c := newPair(t, 1, 3, nil)
	nodetest.Do(t, c.east.Addr, "SET", "key", "kept")
	c.awaitReplicated()
	stale := c.west[2]
	stale.Kill()
	nodetest.Do(t, c.east.Addr, "CODIS.USER", "SET", "ops", "on", ">pw", "role:operate")
	nodetest.Do(t, c.east.Addr, "CODIS.USER", "SET", "boss", "on", ">pw", "role:admin")
	for _, p := range c.west[:2] {
		nodetest.WaitText(t, p.Addr, "CODIS.HISTORY", "boss")
	}
	ops := nodetest.Connect(t, resp.ClientOptions{Addr: c.west[0].Addr, User: "ops", Password: "pw"})
	if _, err := ops.Do(t.Context(), "CODIS.SITE", "PROMOTE", "west", "FORCE"); err == nil || !strings.Contains(err.Error(), "NOPERM") {
		t.Fatalf("got %v, want NOPERM", err)
	}
	boss := nodetest.Connect(t, resp.ClientOptions{Addr: c.west[0].Addr, User: "boss", Password: "pw"})
	if _, err := boss.Do(t.Context(), "CODIS.SITE", "PROMOTE", "west", "FORCE"); err == nil || !strings.Contains(err.Error(), "is reachable") {
		t.Fatalf("got %v, want a refusal because of the leader", err)
	}

	c.destroyEast()
	c.west[0].Kill()
	c.west[1].Kill()
	stale.Start(t)
	stale.WaitReady(t)
	nodetest.WantText(t, codis(t, 1, stale.Addr, "site promote west --force"), "only 1 of the 3 nodes")

	// Interrupt the takeover by killing every node as soon as the command has replied.
	c.west[1].Start(t)
	nodetest.WantText(t, nodetest.Flat(nodetest.Retry(t, stale.Addr, "CODIS.SITE", "PROMOTE", "west", "FORCE")), "which node w2 has")
	nodetest.Must(t, lab.PowerOff(stale.Node, c.west[1].Node))
	for _, p := range c.west {
		p.Start(t)
	}
	awaitSite(t, stale.Addr, "west", "to be the primary site", func(s admin.Site) bool { return s.Role == "primary" && s.Voters == 3 && s.Masters == 1 })
	codis(t, 0, stale.Addr, "site promote west --force")
	nodetest.WaitText(t, stale.Addr, "CODIS.HISTORY", "boss")
	nodetest.AwaitGet(t, c.west[0].Addr, "key", "kept")
}

func TestStandbyKeepsDataThatItsMasterHasLost(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	c := newPair(t, 1, 1, nil)
	addr := c.east.Addr
	restore := nodetest.SnapshotFiles(t, c.masters[0])
	c.awaitConnected()
	nodetest.FillKeys(t, addr, 200)
	c.awaitReplicated()
	c.awaitReplicated() // a second heartbeat shows the leader that clients have written
	c.masters[0].Kill()
	restore()
	c.masters[0].Restart(t)
	w := nodetest.AwaitWarning(t, addr, "resync-blocked", "may have the data that its master")
	nodetest.Do(t, addr, w.Remedy.Alternatives[0].Commands[0]...)
	wantFilled(t, addr, 200)
	nodetest.WaitFor(t, "the master to return to the primary site", func() error {
		if master := read[[]admin.Group](t, addr, "CODIS.GROUPS")[0].Master; master != c.masters[0].Addr {
			return errors.New(master)
		}
		return nil
	})
	wantFilled(t, addr, 200)
}

func TestPromotionAfterQuorumRecovery(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	c := newPair(t, 1, 2, nil)
	nodetest.Do(t, c.east.Addr, "SET", "key", "kept")
	c.awaitReplicated()
	c.destroyEast()
	c.west[1].Kill()
	last := c.west[0]
	nodetest.WantText(t, codis(t, 1, last.Addr, "site promote west --force"), "run codis recover on this node")
	last.Kill()
	nodetest.WantExit(t, 0, "then run codis site promote west --force", "recover", "--dir", last.Dir, "--yes")
	last.Start(t)
	last.WaitLease(t)
	nodetest.AwaitWarning(t, last.Addr, "site-unreachable", "still has masters", "PROMOTE west FORCE")
	nodetest.WantText(t, codis(t, 0, last.Addr, "site promote west --force"), "move its clients", "may predate migrations")
	nodetest.AwaitGet(t, last.Addr, "key", "kept")
	nodetest.AwaitWarning(t, last.Addr, "site-abandoned", "e1", "still accept writes")
	nodetest.Do(t, last.Addr, "CODIS.SECRET", "ROTATE", "cluster", "FORCE")
	nodetest.WaitText(t, last.Addr, "CODIS.SECRETS", "FORCE does not skip site east")

	// The old site has removed the standby's nodes meanwhile, so it needs an address.
	resptest.Freeze(t, last.PID())
	c.east.Start(t)
	for _, p := range c.west {
		nodetest.Retry(t, c.east.Addr, "CODIS.NODE", "REMOVE", p.ID, "FORCE")
	}
	nodetest.Must(t, last.Signal(syscall.SIGCONT))
	nodetest.WantText(t, nodetest.WaitExit(t, c.east.Process), "start it with --join")
	c.east.SetFlag("--join", last.Addr)
	c.east.Start(t)
	awaitSite(t, last.Addr, "east", "to rejoin", func(s admin.Site) bool { return s.Nodes == 1 })
	nodetest.WaitText(t, last.Addr, "CODIS.HISTORY", "rotation of the cluster secret done")
}

func TestTakeoverRevertsACutoverToAGroupWithoutACopy(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	c := newPair(t, 2, 1, nil)
	east, west := c.east.Addr, c.west[0].Addr
	nodetest.WaitDone(t, east, nodetest.Do(t, east, "CODIS.MIGRATE", "512", "1023", "1").Int)
	nodetest.FillKeys(t, east, 500)
	c.awaitReplicated()
	c.standby[1].Kill()
	job := nodetest.Do(t, east, "CODIS.MIGRATE", "0", "63", "2").Int
	nodetest.WaitJob(t, east, job, "to wait", func(j nodetest.JobStatus) bool { return strings.Contains(j.Reason, "does not have the keys") })
	nodetest.WaitText(t, west, "CODIS.HISTORY", "moved: slots 0-")
	c.destroyEast()
	nodetest.Must(t, errors.Join(os.RemoveAll(c.standby[1].Dir), os.Mkdir(c.standby[1].Dir, 0o700)))
	c.standby[1].Restart(t)
	awaitSite(t, west, "west", "to see the empty server", func(s admin.Site) bool { return strings.Contains(string(s.Groups[1].Why), "has not completed") })
	nodetest.WantText(t, codis(t, 0, west, "site promote west --force"), "return to their source")
	nodetest.WaitDone(t, west, job)
	wantFilled(t, west, 500)
}

// Only the primary site's node is lost, while the standby's replica of group 1 is down and the other has just been flushed.
func TestMasterThatServesAfterATakeoverIsNotAbandonedLater(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	c := newPair(t, 2, 1, nil)
	west := c.west[0].Addr
	c.awaitReplicated()
	c.standby[0].Kill()
	c.east.Kill()
	origin, _ := position.ParseLabel(c.masters[1].Do(t, "GET", fence.HeartbeatKey))
	c.masters[1].Do(t, "SET", fence.HeartbeatKey, position.Label(origin, 0)) // as a node does after FLUSHALL
	flushed := time.Now()
	awaitSite(t, west, "west", "to probe the flushed replica", func(s admin.Site) bool { return s.Groups[1].LagSeconds == nil || time.Since(flushed) > 2*time.Second })
	nodetest.WantText(t, codis(t, 1, west, "site promote west --force"), "group 1 stays unavailable", "group 2 loses any writes after", "not every group has a master")
	nodetest.WaitText(t, west, "CODIS.HISTORY", "group 1 keeps its master")
	nodetest.FillKeys(t, west, 200)

	c.masters[0].Kill()
	c.standby[0].Restart(t)
	nodetest.WaitText(t, west, "CODIS.SITES", "the master of group 1 is still at site east") // the outdated replica is up
	nodetest.WaitText(t, west, "CODIS.HISTORY", "if it is permanently lost, run CODIS.GROUP PROMOTE 1 "+c.standby[0].Addr)
	c.masters[0].Restart(t)
	awaitSite(t, west, "west", "to have both masters", func(s admin.Site) bool { return s.Masters == 2 })
	wantFilled(t, west, 200)
}

// The standby's servers receive a rule job's whole batch, but its node only the start.
func TestTakeoverRepeatsARuleJobWhoseSwitchItHasMissed(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	c := newPair(t, 2, 1, nil)
	east, west := c.east.Addr, c.west[0]
	nodetest.FillKeys(t, east, 500)
	nodetest.Do(t, east, "CODIS.CONFIG", "SET", "migrate-keys-per-second", "10")
	nodetest.Do(t, east, "CODIS.COLOCATE", "ADD", "all", "PREFIX", "key:")
	job := int64(read[[]admin.Job](t, east, "CODIS.JOBS")[0].ID)
	nodetest.WaitJob(t, west.Addr, job, "to copy", func(j nodetest.JobStatus) bool { return j.In(topology.JobRunning, topology.BatchMigrating) })
	c.awaitReplicated()
	west.Stop(nodetest.Within(t, nodetest.Timeout))
	nodetest.Do(t, east, "CODIS.CONFIG", "SET", "migrate-keys-per-second", "0")
	nodetest.WaitJob(t, east, job, "to wait", func(j nodetest.JobStatus) bool { return strings.Contains(j.Reason, "does not have the new slot table") })
	c.destroyEast()
	west.Start(t)
	west.WaitReady(t)
	codis(t, 0, west.Addr, "site promote west --force")
	nodetest.Do(t, west.Addr, "CODIS.CONFIG", "SET", "migrate-keys-per-second", "0")
	nodetest.WaitDone(t, west.Addr, job)
	wantFilled(t, west.Addr, 500)
}
