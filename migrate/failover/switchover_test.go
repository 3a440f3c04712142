package failover

import (
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"codis/migrate/probe"
	"codis/migrate/probe/probetest"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

func TestFirstGuardRoundKeepsThePassword(t *testing.T) {
	t.Parallel()
	needsACL(t)
	c := newCluster(t, clusterSpec{replicas: 1, asleep: true})
	r, g := newReconciler(c.control, 1), c.group()
	login := r.login(t.Context(), c.State(), g) // the credentials that replicas get after a promotion
	validAfterRound := func() bool {
		t.Helper()
		if err := r.keepGuard(t.Context(), action{epoch: g.Epoch}); err != nil {
			t.Fatal(err)
		}
		_, err := c.first.Client(t).Do(t.Context(), "AUTH", login.User, login.Password)
		return err == nil
	}
	if !validAfterRound() {
		t.Fatal("the first round locked out a replica that was logging in")
	}
	if r.renewGuard(); validAfterRound() {
		t.Error("a password that was written to a file is still valid")
	}
}

func TestHistoryHasTheReasonOfASwitchover(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1})
	c.write(1)
	c.caughtUp()
	_, err := c.control.Promote(t.Context(), Promote{Group: 1, Addr: c.others()[0].Addr, Reason: "a drain"})
	if !strings.Contains(c.history(), "begins: a drain") {
		t.Errorf("error %v, history:\n%s", err, c.history())
	}
}

// frozenWatcher delivers no new probes once frozen is set.
type frozenWatcher struct {
	Watcher
	frozen atomic.Pointer[map[string]probe.Health]
}

func (w *frozenWatcher) Snapshot() map[string]probe.Health {
	if seen := w.frozen.Load(); seen != nil {
		return *seen
	}
	return w.Watcher.Snapshot()
}

func TestReplicasAreRepointedBeforeTheNextProbe(t *testing.T) {
	t.Parallel()
	w := &frozenWatcher{}
	c := newCluster(t, clusterSpec{replicas: 2, settings: []string{"durability-replicas", "1"}, config: func(cfg *Config) { w.Watcher, cfg.Watcher = cfg.Watcher, w }})
	c.caughtUp()
	to, other := c.others()[0], c.others()[1]
	probetest.Wait(t, c.prober, other.Addr, "its link", func(h probe.Health) bool { return h.LinkUp })
	w.frozen.Store(new(c.prober.Snapshot()))
	c.memory.mu.Lock()
	var once sync.Once
	c.memory.confirm = func() error { // the former master leaves before any replica has moved
		if c.group().Master == to.Addr && len(c.group().Servers) == 3 {
			once.Do(func() { c.Must(topology.ServerDetach{Group: 1, Addr: c.first.Addr}) })
		}
		return nil
	}
	c.memory.mu.Unlock()
	c.mustPromote(Promote{Group: 1, Addr: to.Addr})
	c.wait("the other replica", func(topology.Group) bool {
		f := mustInspect(t, targetOf(other))
		return f.LinkUp && f.MasterAddr == to.Addr
	})
}

func TestSlowSwitchoverToAnotherSiteNeedsNoFullSynchronization(t *testing.T) {
	t.Parallel()
	needsACL(t)
	c := newCluster(t, clusterSpec{replicas: 3, args: []string{"--repl-ping-replica-period", "1"}, config: func(cfg *Config) { cfg.Name = "w1" }})
	c.prober.ReadHeartbeats(true)
	c.write(1)
	c.caughtUp()
	c.Must(topology.NodeJoin{Node: topology.Node{ID: "w1", Incarnation: "1", Addr: "w1:1", PeerAddr: "w1:2", Site: "west"}})
	for _, server := range c.group().Servers[2:] {
		server.Site = "west"
		c.Must(topology.ServerUpdate{Group: 1, Server: server})
	}
	resptest.WaitFor(t, "the guard", func() bool { return c.control.reconcilerOf(1).state().guard.installed })
	c.memory.mu.Lock()
	c.memory.confirm = func() error { time.Sleep(1200 * time.Millisecond); return nil } // delays every role change past the next PING
	c.memory.mu.Unlock()
	for range maxHandOvers {
		c.control.handOvers <- struct{}{}
	}
	c.Must(topology.SitePromote{Site: "west"})
	r := c.control.reconcilerOf(1)
	if err := r.handOverGroup(t.Context(), action{epoch: c.group().Epoch, addr: c.group().Servers[2].Addr}); c.group().Site() == "west" {
		t.Fatalf("got %v, want the switchover to wait for its turn", err)
	}
	<-c.control.handOvers
	g := c.wait("the switchover", func(g topology.Group) bool { return g.Site() == "west" })
	for _, s := range c.others() {
		c.waitFollows(s.Addr)
	}
	if got := resp.ParseInfo(c.servers[g.Master].Do(t, "INFO", "stats")).Int("sync_full"); got != 0 {
		t.Errorf("got %d full synchronizations, want none; history:\n%s", got, c.history())
	}
}
