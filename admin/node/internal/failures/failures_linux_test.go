// Package failures_test runs clients in every connection state through every failure.
package failures_test

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"net"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"codis/admin/node/internal/nodetest"
	"codis/migrate/fence"
	"codis/router/resp"
	"codis/router/resp/resptest"
	"codis/testdata/chaos/wire"
	"codis/testdata/lab"
)

var binary = flag.String("codis", "", "test this binary instead of the current source")

// failure affects group 1, or the node that all clients start on.
type failure struct {
	name string
	// quick includes it in make test.
	quick bool
	// failsOver permits the loss of writes that were not replicated. keepsJobs forbids the loss of jobs, even with an error.
	failsOver, keepsJobs bool
	// readFrom is the setting read-from, if not master. keepsReads forbids errors for reads that a replica may serve.
	readFrom   string
	keepsReads bool
	// run injects the failure, checks what must work meanwhile, and repairs it.
	run func(c *cluster)
}

var failures = []failure{
	{name: "master stalls", quick: true, keepsJobs: true, run: func(c *cluster) {
		c.set("backend-timeout 2s")
		c.master.Pause(c.T)
		c.await("errors", 1, func(w *worker) bool { return w.name == "pipeline" && w.group == 1 })
		c.await("rounds", 3, isSpared)
		c.set("backend-timeout 1h") // a request that waits for the master would never return
		c.await("rounds", 3, isSpared)
		c.master.Continue(c.T)
	}},
	{name: "master hangs", failsOver: true, run: func(c *cluster) {
		c.set("backend-timeout 2s busy-after 4s")
		c.master.Pause(c.T)
		c.await("rounds", 3, needsNoReplica)
		c.master.Continue(c.T)
	}},
	{name: "master dies", readFrom: "replica", failsOver: true, run: func(c *cluster) {
		c.master.Kill()
		c.await("rounds", 3, needsNoReplica)
		c.master.Restart(c.T)
	}},
	{name: "group dies", run: func(c *cluster) {
		c.replica.Kill()
		// If the master were ahead only by a few deletions, the leader might ask an operator which copy is newer.
		last := c.master.Do(c.T, "GET", fence.HeartbeatKey)
		resptest.WaitFor(c.T, "a heartbeat that the replica lacks", func() bool { return c.master.Do(c.T, "GET", fence.HeartbeatKey) != last })
		c.master.Kill()
		c.await("errors", 3, func(w *worker) bool { return w.name == "pipeline" && w.group == 1 })
		c.await("rounds", 3, isSpared)
		c.master.Restart(c.T)
		c.replica.Restart(c.T)
	}},
	{name: "replica dies", readFrom: "replica", keepsJobs: true, keepsReads: true, run: func(c *cluster) {
		c.awaitReplicaReads()
		c.replica.Pause(c.T) // so that reads are in flight
		c.await("attempts", 1, func(w *worker) bool { return w.name == "keyless" })
		c.replica.Kill()
		c.await("rounds", 3, needsNoReplica)
		c.replica.Restart(c.T)
	}},
	{name: "replication link drops packets", keepsJobs: true, keepsReads: true, run: func(c *cluster) {
		link := nodetest.FreeAddr(c.T)
		nodetest.Must(c.T, c.net.Proxy("master", link, c.master.Addr))
		host, port, _ := net.SplitHostPort(link)
		c.replica.Do(c.T, "REPLICAOF", host, port)
		c.replica.WaitLinked(c.T)
		c.set("replica-max-delay 3s")
		c.awaitReplicaReads()
		defer c.net.Apply(wire.Fault{Kind: wire.Freeze, To: "master"})()
		key := resptest.Tag(0) + "fresh"
		nodetest.Do(c, c.nodes[0].Addr, "SET", key, "new")
		nodetest.AwaitWarning(c.T, c.nodes[2].Addr, "replica-stale", c.replica.Addr)
		for _, n := range c.nodes { // only one has had a READONLY client
			client := nodetest.DialNode(c.T, n.Addr)
			nodetest.MustDo(c.T, client, "READONLY")
			resptest.WaitFor(c.T, "the new value", func() bool { return nodetest.MustDo(c.T, client, "GET", key).Text() == "new" })
		}
		if info := c.replica.Do(c.T, "INFO", "replication"); !strings.Contains(info, "master_link_status:up") {
			c.Errorf("the replica has noticed the fault:\n%s", info)
		}
	}},
	{name: "switchover", readFrom: "nearest", keepsJobs: true, run: func(c *cluster) {
		nodetest.Promote(c.T, c.nodes[0].Addr, c.replica.Addr)
	}},
	{name: "machine loses power", readFrom: "nearest", failsOver: true, run: func(c *cluster) {
		c.set("backend-timeout 2s busy-after 4s")
		c.master.Pause(c.T) // its connections are not reset
		nodetest.Must(c.T, lab.PowerOff(c.nodes[2]))
		c.await("rounds", 3, needsNoReplica)
		c.master.Kill()
		c.master.Restart(c.T)
		nodetest.Must(c.T, c.nodes[2].Start(c.Context()))
	}},
	{name: "lease lost", readFrom: "nearest", quick: true, run: func(c *cluster) {
		defer c.net.Apply(wire.Fault{Kind: wire.Freeze})()
		c.await("errors", 3, func(w *worker) bool { return w.name == "MULTI" })
	}},
	{name: "node isolated", run: func(c *cluster) {
		operator := nodetest.DialNode(c.T, c.nodes[2].Addr)
		nodetest.MustDo(c.T, operator, "CODIS.SLOTS")
		defer c.net.Apply(wire.Fault{Kind: wire.Freeze, From: "n3"})()
		defer c.net.Apply(wire.Fault{Kind: wire.Freeze, To: "n3"})()
		c.await("disconnects", 1, everyone)
		c.await("rounds", 3, everyone)
		nodetest.MustDo(c.T, operator, "CODIS.SLOTS")
		nodetest.MustDo(c.T, nodetest.DialNode(c.T, c.nodes[2].Addr), "CODIS.SLOTS")
	}},
	{name: "nodes stop and start", keepsJobs: true, run: func(c *cluster) {
		for _, n := range c.nodes {
			nodetest.Must(c.T, syscall.Kill(n.PID(), syscall.SIGTERM))
			nodetest.WaitExit(c.T, n.Process)
		}
		for _, n := range c.nodes {
			nodetest.Must(c.T, n.Start(c.Context()))
		}
	}},
	{name: "script blocks the master", keepsJobs: true, run: func(c *cluster) {
		c.master.Do(c.T, "CONFIG", "SET", "lua-time-limit", "50")
		killer := c.master.Client(c.T)
		nodetest.Must(c.T, c.master.Client(c.T).Send(c.Context(), []string{"EVAL", "while true do end", "0"}))
		c.await("errors", 10, func(w *worker) bool { return w.name == "pipeline" && w.group == 1 })
		c.await("rounds", 3, isSpared)
		nodetest.MustDo(c.T, killer, "SCRIPT", "KILL")
	}},
	{name: "disks are slow", run: func(c *cluster) {
		defer nodetest.SlowFsync(c.T, c.nodes...).Kill()
		c.await("attempts", 30, func(w *worker) bool { return w.name == "pipeline" }) // longer than a lease
	}},
	{name: "limits", keepsJobs: true, run: func(c *cluster) {
		c.set("private-connections 1 hold-max-requests 1 blocked-max-keys 1 transaction-max-commands 1 user-max-requests app=50")
		c.master.Do(c.T, "CONFIG", "SET", "maxmemory", "1")
		c.await("errors", 10, func(w *worker) bool { return w.name == "MULTI" })
		c.master.Do(c.T, "CONFIG", "SET", "maxmemory", "0")
		c.set("private-connections 64 hold-max-requests 1000 blocked-max-keys 1000 transaction-max-commands 1000")
	}},
	{name: "maxclients", run: func(c *cluster) {
		nodetest.Retry(c, c.nodes[0].Addr, "CODIS.USER", "SET", "operator", "on", ">secret", "+@all", "role:admin")
		var operators []*resp.Client // they take the only seat on each node
		for _, n := range c.nodes {
			nodetest.WaitFor(c, "the user", func() error { _, err := nodetest.Try(c, n.Addr, "AUTH", "operator", "secret"); return err })
			operator := nodetest.DialNode(c.T, n.Addr)
			nodetest.MustDo(c.T, operator, "AUTH", "operator", "secret")
			operators = append(operators, operator)
		}
		for _, operator := range operators {
			nodetest.MustDo(c.T, operator, "CODIS.CONFIG", "SET", "maxclients", "1")
		}
		operator := operators[0]
		nodetest.MustDo(c.T, operator, "CLIENT", "KILL", "USER", "default")
		nodetest.MustDo(c.T, operator, "CLIENT", "KILL", "USER", "app")
		c.await("disconnects", 3, func(w *worker) bool { return w.name == "subscribing" })
		nodetest.MustDo(c.T, operator, "CODIS.CONFIG", "SET", "maxclients", "1000")
	}},
}

func everyone(*worker) bool         { return true }
func isSpared(w *worker) bool       { return w.group == 2 && w.name != "SCAN" }
func needsNoReplica(w *worker) bool { return w.group == 2 || w.name != "WAIT" }

func TestEveryStateSurvivesEveryFailure(t *testing.T) {
	resptest.Needs(t, 7, 0)
	for _, f := range failures {
		t.Run(f.name, func(t *testing.T) {
			if !f.quick {
				resptest.Long(t)
			}
			t.Parallel()
			c := newCluster(t, f)
			stop := c.startWorkers()
			defer stop()
			c.await("rounds", 3, everyone)
			f.run(c)
			c.await("rounds", 5, everyone)
			stop()
			for _, w := range c.workers {
				w.audit()
			}
		})
	}
}

// cluster has three nodes, and two groups with one replica each. master and replica are those of group 1.
type cluster struct {
	*testing.T
	failure         failure
	net             *wire.Net
	nodes           []*lab.Node
	master, replica *resptest.Server
	workers         []*worker
}

func newCluster(t *testing.T, f failure) *cluster {
	c, path := &cluster{T: t, failure: f}, *binary
	if path == "" {
		path = nodetest.Binary(t)
	}
	var mu sync.Mutex
	names := map[int]string{}
	c.net = wire.New(func() map[int]string { mu.Lock(); defer mu.Unlock(); return names })
	t.Cleanup(c.net.Close)
	persistent := []string{resptest.WithFile, "--appendonly", "yes", "--appendfsync", "no"}
	c.master = resptest.StartRedis(t, persistent...)
	c.replica = resptest.StartRedis(t, persistent...)
	groups := lab.Groups([]string{c.master.Addr, c.replica.Addr}, nodetest.AddrsOf(nodetest.Replicated(t, 1)))
	var err error
	c.nodes, err = nodetest.NewLab(t).StartCluster(t.Context(), lab.NodeSpec{ID: "n", Path: path, More: []string{"--loops", "1"}, AdvertisePeer: func(id, addr string) (string, error) {
		proxy := nodetest.FreeAddr(t)
		return proxy, c.net.Proxy(id, proxy, addr)
	}}, 3, groups)
	nodetest.Must(t, err)
	mu.Lock()
	names = map[int]string{c.nodes[0].PID(): "n1", c.nodes[1].PID(): "n2", c.nodes[2].PID(): "n3"}
	mu.Unlock()
	c.net.Apply(wire.Fault{Kind: wire.Reset})() // the earlier connections have no known origin
	c.set("down-after 1s busy-after 1h drain-delay 0 lease " + map[bool]string{true: "15s", false: "3s"}[f.keepsJobs])
	c.set("read-from " + cmp.Or(f.readFrom, "master"))
	nodetest.Retry(t, c.nodes[0].Addr, "ACL", "SETUSER", "app", "on", ">secret", "~*", "&*", "+@all")
	return c
}

func (c *cluster) set(settings string) {
	nodetest.Retry(c, c.nodes[0].Addr, strings.Fields("CODIS.CONFIG SET "+settings)...)
}

// awaitReplicaReads waits until the workers read from the replica of group 1.
func (c *cluster) awaitReplicaReads() {
	calls := func() string { return resp.ParseInfo(c.replica.Do(c.T, "INFO", "commandstats"))["cmdstat_lindex"] }
	before := calls()
	resptest.WaitFor(c.T, "a read from the replica", func() bool { return calls() != before })
}

// startWorkers starts a client in each state for each group.
func (c *cluster) startWorkers() (stop func()) {
	for i, s := range states {
		for group, slot := range []int{0, 1023} {
			w := &worker{state: s, c: c, group: group + 1, counts: map[string]int{}, jobs: map[int]bool{}, outcomes: map[string]bool{}}
			w.key, w.far = fmt.Sprintf("{%s}%d", strings.Trim(resptest.Tag(slot), "{}"), i), fmt.Sprintf("{%s}far", strings.Trim(resptest.Tag(1023-slot), "{}"))
			if c.workers = append(c.workers, w); s.fill != "" {
				nodetest.Do(c, c.nodes[0].Addr, "EVAL", "local K, r = KEYS[1], redis.call for i = 1, 1500 do "+s.fill+" end", "1", w.key)
			}
		}
	}
	ctx, cancel := context.WithCancel(c.Context())
	var running sync.WaitGroup
	for _, w := range c.workers {
		running.Go(func() {
			for w.ctx = ctx; lab.Sleep(ctx, 100*time.Millisecond); {
				w.runRound()
			}
		})
	}
	return func() { cancel(); running.Wait() }
}

// await waits until a counter of each chosen worker has grown by n.
func (c *cluster) await(counter string, n int, chosen func(*worker) bool) {
	c.Helper()
	targets := map[*worker]int{}
	for _, w := range c.workers {
		if chosen(w) {
			targets[w] = w.count(counter, 0) + n
		}
	}
	nodetest.WaitFor(c, fmt.Sprint(n, " more ", counter), func() error {
		var late []string
		for w, target := range targets {
			if w.count(counter, 0) < target {
				late = append(late, fmt.Sprintf("%s (last error: %v)", w, w.lastError.Load()))
			}
		}
		if late != nil {
			return fmt.Errorf("missing from:\n%s", strings.Join(late, "\n"))
		}
		return nil
	})
}
