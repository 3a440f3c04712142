package failover

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"codis/migrate/fence"
	"codis/migrate/probe"
	"codis/migrate/probe/probetest"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// quickly holds settings that declare a master down after half a second.
var quickly = []string{"down-after", "500ms", "busy-after", "500ms"}

// TestFailoverOfAKilledMaster checks that the replica with the highest offset is promoted, that the other servers replicate from
// it, and that the loss is recorded.
func TestFailoverOfAKilledMaster(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 2, settings: quickly})
	c.first.Do(t, "SET", "k", "v")
	c.caughtUp()
	// Only one replica receives the last write.
	behind, ahead := c.others()[0], c.others()[1]
	behind.Pause(t)
	c.first.Do(t, "CLIENT", "KILL", "TYPE", "replica") // discards the stream buffered for the paused replica
	c.first.Do(t, "SET", "k", "w")
	resptest.WaitFor(t, "the write at one replica", func() bool { return ahead.Do(t, "GET", "k") == "w" })
	probetest.Wait(t, c.prober, c.first.Addr, "the write", func(h probe.Health) bool { return h.Offset > 0 })
	begin := time.Now()
	c.first.Kill()
	behind.Continue(t)
	g := c.wait("a failover", func(g topology.Group) bool { return g.Master != c.first.Addr && g.Promotion == nil })
	t.Logf("took %s", time.Since(begin))
	if g.Master != ahead.Addr || g.Promoted == 0 || len(g.Forks) != 1 || g.FailoverAt == 0 {
		t.Fatalf("group %+v", g)
	}
	ahead.Want(t, fmt.Sprint(g.Promoted), "GET", fence.GroupKey)
	ahead.Do(t, "SET", "k", "x")
	c.waitFollows(behind.Addr)
	c.first.Restart(t)
	c.waitFollows(c.first.Addr)
	c.wait("the fork to be measured", func(g topology.Group) bool { return len(g.Forks) == 0 })
	c.first.Want(t, "x", "GET", "k")
	c.wantHistory("failover from "+c.first.Addr, "is the master", "without its replication offset")
}

// TestFailoverOfAHungMaster checks that the unreplicated writes of a suspended master are counted when it returns.
func TestFailoverOfAHungMaster(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1, settings: quickly})
	replica := c.others()[0]
	c.first.Do(t, "SET", "k", "v")
	c.caughtUp()
	// The replica misses the last writes.
	replica.Pause(t)
	c.first.Do(t, "CLIENT", "KILL", "TYPE", "replica") // discards the stream buffered for the paused replica
	before := mustInspect(t, redis.Target{Addr: c.first.Addr}).Offset
	for i := range 20 {
		c.first.Do(t, "SET", fmt.Sprint("late", i), "w")
	}
	lost := mustInspect(t, redis.Target{Addr: c.first.Addr}).Offset - before
	c.first.Pause(t)
	replica.Continue(t)
	g := c.wait("a failover", func(g topology.Group) bool { return g.Master == replica.Addr && g.Promotion == nil })
	if len(g.Forks) != 1 {
		t.Fatalf("group %+v", g)
	}
	c.first.Continue(t)
	c.waitFollows(c.first.Addr)
	c.wait("the fork to be measured", func(g topology.Group) bool { return len(g.Forks) == 0 })
	want := `bytes of writes: 20 writes, keys "late0" "late1"`
	c.wantHistory(want)
	if l := c.group().Losses; len(l) != 1 || l[0].From != c.first.Addr || l[0].Bytes < lost || l[0].Bytes > lost+2*slack || l[0].Writes.Writes != 20 || len(l[0].Writes.Keys) != topology.MaxLostKeys {
		t.Errorf("losses %+v", l)
	}
}

func TestFailoverWithPasswords(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 2, settings: quickly, args: []string{"--requirepass", "pw", "--masterauth", "pw"}, auth: &topology.Credentials{Password: "pw"}})
	for _, s := range c.others() {
		s.Do(t, "CONFIG", "SET", "masterauth", "old") // as after a password change
	}
	c.first.Kill()
	g := c.wait("a failover", func(g topology.Group) bool { return g.Master != c.first.Addr && g.Promotion == nil })
	for _, s := range g.Servers {
		if s.Addr != g.Master && s.Addr != c.first.Addr {
			c.waitFollows(s.Addr)
		}
	}
	c.first.Restart(t)
	c.waitFollows(c.first.Addr)
}

func TestBlockedFailoverRaisesAlarm(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name string
		spec clusterSpec
		do   func(*cluster)
		want string
	}{
		{"no replica", clusterSpec{}, nil, "it has no replica"},
		{"priority 0", clusterSpec{replicas: 1, each: map[int][]string{1: {"--replica-priority", "0"}}}, nil, "replica-priority is 0"},
		{"switched off", clusterSpec{replicas: 1, settings: []string{"failover", "no"}}, nil, "failover setting is no; restore the master; if it is permanently lost, run CODIS.GROUP PROMOTE 1 127.0.0.1:"},
		{"a replica that was promoted once", clusterSpec{replicas: 1, asleep: true}, func(c *cluster) {
			c.others()[0].Do(c.tb, "REPLICAOF", "NO", "ONE")
			for i := range 100 {
				c.others()[0].Do(c.tb, "SET", fmt.Sprint("own", i), "x")
			}
		}, "does not match the master's"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			tc.spec.settings = append(tc.spec.settings, quickly...)
			c := newCluster(t, tc.spec)
			if tc.do != nil {
				tc.do(c)
			}
			c.first.Kill()
			if tc.spec.asleep {
				c.wake()
			}
			if a := c.waitAlarm("failover-blocked"); !strings.Contains(a.String(), tc.want) {
				t.Errorf("alarm %q", a.Text)
			}
			if g := c.group(); g.Master != c.first.Addr || g.Promotion != nil {
				t.Errorf("group %+v", g)
			}
			c.wait("a line of the history", func(topology.Group) bool { return strings.Contains(c.history(), tc.want) })
		})
	}
}

func TestFailoverOncePerInterval(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 2, settings: quickly})
	c.first.Kill()
	g := c.wait("a failover", func(g topology.Group) bool { return g.Master != c.first.Addr && g.Promotion == nil })
	for _, s := range g.Servers {
		if s.Addr != g.Master && s.Addr != c.first.Addr {
			c.waitFollows(s.Addr)
		}
	}
	second, first := g.Master, g.FailoverAt
	c.servers[second].Pause(t)
	next := c.others()[0].Addr
	if next == c.first.Addr {
		next = c.others()[1].Addr
	}
	if a := c.waitAlarm("failover-blocked"); !strings.Contains(a.Text, "failover-interval") || !strings.Contains(a.String(), "CODIS.GROUP PROMOTE 1 "+next+" FORCE") {
		t.Errorf("alarm %q", a.Text)
	}
	c.Must(topology.SettingSet{Name: "failover-interval", Value: "3s"}) // shorter than the default of one minute
	g = c.wait("the next one", func(g topology.Group) bool { return g.Master != second && g.Promotion == nil })
	if apart := time.Duration(g.FailoverAt-first) * time.Millisecond; apart < 3*time.Second {
		t.Errorf("it came after %s", apart)
	}
}

func TestIntervalDoesNotSpareADeadMaster(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 2, settings: append(slices.Clone(quickly), "failover-interval", "1h")})
	c.first.Kill()
	g := c.wait("a failover", func(g topology.Group) bool { return g.Master != c.first.Addr && g.Promotion == nil })
	for _, s := range g.Servers {
		if s.Addr != g.Master && s.Addr != c.first.Addr {
			c.waitFollows(s.Addr)
		}
	}
	c.servers[g.Master].Kill()
	c.wait("the next one", func(now topology.Group) bool { return now.Master != g.Master && now.Promotion == nil })
}

// TestSwitchover checks that no write is lost and that the old master needs no full resynchronization.
func TestSwitchover(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	// A PING from the old master during the switchover would force a full resynchronization.
	c := newCluster(t, clusterSpec{replicas: 2, args: []string{"--repl-ping-replica-period", "3600"}})
	c.first.Do(t, "SET", "k", "v")
	to := c.others()[1]
	result, err := c.control.Promote(t.Context(), Promote{Group: 1, Addr: to.Addr, Who: "someone"})
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("held for %s", result.Pause)
	g := c.group()
	if g.Master != to.Addr || len(g.Forks) != 0 || g.FailoverAt != 0 || result.Note != "" {
		t.Errorf("group %+v, result %+v", g, result)
	}
	to.Do(t, "SET", "k", "w")
	for _, s := range c.others() {
		c.waitFollows(s.Addr)
		resptest.WaitFor(t, "the write", func() bool { return s.Do(t, "GET", "k") == "w" })
	}
	if stats := to.Do(t, "INFO", "stats"); !strings.Contains(stats, "sync_full:0") {
		t.Errorf("a replica has copied everything: %s", stats)
	}
	// Switch back.
	c.mustPromote(Promote{Group: 1, Addr: c.first.Addr})
	c.first.Want(t, "w", "GET", "k")
	c.wantHistory("someone: group 1: switchover", "slots were on hold for")
}

func TestRefusedSwitchoverChangesNothing(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1})
	replica := c.others()[0]
	refused := func(what, want string, p Promote) {
		t.Helper()
		if _, err := c.control.Promote(t.Context(), p); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", what, err)
		}
		if g := c.group(); g.Master != c.first.Addr || g.Promotion != nil {
			t.Fatalf("%s: group %+v", what, g)
		}
		c.first.Do(t, "SET", "k", what)
	}
	refused("no group", "NOGROUP", Promote{Group: 7, Addr: replica.Addr})
	refused("no server", "NOSERVER", Promote{Group: 1, Addr: "127.0.0.1:1"})
	refused("the master itself", "already", Promote{Group: 1, Addr: c.first.Addr})
	replica.Do(t, "CONFIG", "SET", "replica-priority", "0")
	refused("priority 0", "replica-priority is 0", Promote{Group: 1, Addr: replica.Addr})
	replica.Do(t, "CONFIG", "SET", "replica-priority", "100")
	c.memory.mu.Lock()
	c.memory.barrier = func(uint64) ([]topology.Node, error) { return nil, errors.New("n2 has acknowledged only 3") }
	c.memory.mu.Unlock()
	refused("a barrier that comes to nothing", "n2 has acknowledged", Promote{Group: 1, Addr: replica.Addr})
	c.memory.mu.Lock()
	c.memory.barrier = nil
	c.memory.mu.Unlock()
	replica.Kill()
	c.first.Kill()
	if _, err := c.control.Promote(t.Context(), Promote{Group: 1, Addr: c.first.Addr}); err == nil || !strings.Contains(err.Error(), "already") {
		t.Errorf("the master itself, which is dead: %v", err)
	}
	c.stop()
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if _, err := c.control.Promote(ctx, Promote{Group: 1, Addr: replica.Addr}); !errors.Is(err, ErrNotLeading) {
		t.Errorf("at a node that does not lead: %v", err)
	}
}

// TestPromoteAtNewLeader checks that a request waits for a new leader's controller to start.
func TestPromoteAtNewLeader(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1, asleep: true})
	replica := c.others()[0]
	done := make(chan error, 1)
	go func() {
		_, err := c.control.Promote(t.Context(), Promote{Group: 1, Addr: replica.Addr})
		done <- err
	}()
	select {
	case err := <-done:
		t.Fatalf("answered before it began: %v", err)
	case <-time.After(50 * time.Millisecond): // Promote must still be waiting
	}
	c.wake()
	if err := <-done; err != nil {
		t.Error(err)
	}
	if g := c.group(); g.Master != replica.Addr {
		t.Errorf("the master is %s", g.Master)
	}
}

// TestPromoteByForce promotes an ineligible replica of a dead master while automatic failover is off.
func TestPromoteByForce(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1, settings: []string{"failover", "no"}, each: map[int][]string{1: {"--replica-priority", "0"}}})
	replica := c.others()[0]
	c.caughtUp() // otherwise the note reports the bytes that the replica lacks
	c.first.Kill()
	if _, err := c.control.Promote(t.Context(), Promote{Group: 1, Addr: replica.Addr}); err == nil || !strings.Contains(err.Error(), "FORCE") {
		t.Errorf("without force: %v", err)
	}
	result, err := c.control.Promote(t.Context(), Promote{Group: 1, Addr: replica.Addr, Force: true, Who: "someone"})
	if err != nil {
		t.Fatal(err)
	}
	if g := c.group(); g.Master != replica.Addr || !strings.Contains(result.Note, "old master") {
		t.Errorf("group %+v, result %+v", g, result)
	}
	replica.Do(t, "SET", "k", "v")
}

// TestReplace substitutes a new server for a dead master, which becomes its replica when it returns.
func TestReplace(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{})
	c.first.Do(t, "SET", "k", "v")
	if _, err := c.control.Replace(t.Context(), Replace{Group: 1, Addr: c.first.Addr}); err == nil || !strings.Contains(err.Error(), "is reachable") {
		t.Errorf("by the same process: %v", err)
	}
	c.first.Kill()
	fresh := resptest.StartRedis(t)
	fresh.Do(t, "SET", "restored", "1")
	fresh.Do(t, "SET", fence.GroupKey, "4000000") // left by another cluster
	c.servers[fresh.Addr] = fresh
	result, err := c.control.Replace(t.Context(), Replace{Group: 1, Addr: fresh.Addr, Who: "someone"})
	if err != nil {
		t.Fatal(err)
	}
	if g := c.group(); g.Master != fresh.Addr || !strings.Contains(result.Note, "1 keys") {
		t.Errorf("group %+v, result %+v", g, result)
	}
	c.first.Restart(t)
	c.waitFollows(c.first.Addr)
	c.first.Want(t, "1", "GET", "restored")
}

func TestLoadingReplicaIsNotPromoted(t *testing.T) {
	resptest.Long(t)
	resptest.Needs(t, 7, 0)
	t.Parallel()
	loads := []string{"--key-load-delay", "150000", "--loading-process-events-interval-bytes", "1024", "--rdbcompression", "no", "--replica-priority", "1"}
	c := newCluster(t, clusterSpec{replicas: 2, settings: quickly, each: map[int][]string{1: loads}})
	fill(t, c.first.Addr, 50) // takes 7.5 s to load
	c.caughtUp()
	loading, whole := c.others()[0], c.others()[1]
	loading.Do(t, "SAVE")
	loading.Kill()
	loaded := restartSlowly(t, loading)
	probetest.Wait(t, c.prober, loading.Addr, "it to load", func(h probe.Health) bool { return h.State == probe.StateLoading })
	c.first.Kill()
	g := c.wait("a failover", func(g topology.Group) bool { return g.Master != c.first.Addr && g.Promotion == nil })
	if g.Master != whole.Addr {
		t.Errorf("%s is the master, which was loading; history:\n%s", g.Master, c.history())
	}
	loaded()
	c.waitFollows(loading.Addr)
	if got := whole.Do(t, "EXISTS", "fill:50"); got != "1" {
		t.Error("the new master does not have the data")
	}
}

func TestFailoverIsLoggedAsWarning(t *testing.T) {
	t.Parallel()
	seen := resptest.NewLog(slog.LevelDebug)
	c := newCluster(t, clusterSpec{replicas: 1, config: func(c *Config) { c.Logger = slog.New(seen) }})
	c.first.Kill()
	c.wait("a failover", func(g topology.Group) bool { return g.Master != c.first.Addr && g.Promotion == nil })
	resptest.WaitFor(t, "a line of the log", func() bool { return seen.Level("promoted a new master") != "" })
	if got := seen.Level("promoted a new master"); got != "WARN" {
		t.Errorf("it has level %s", got)
	}
}

// TestBusyMasterStays checks that a script that outlasts down-after causes no failover and is named in the history.
func TestBusyMasterStays(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1, settings: []string{"down-after", "500ms"}})
	resptest.Do(t, c.first.Client(t), "EVAL", "local t=redis.call('TIME')[1]+0 while redis.call('TIME')[1]-t<4 do end", "0")
	c.wait("the reason", func(topology.Group) bool {
		return strings.Contains(c.history(), "was blocked by \"EVAL local")
	})
	if g := c.group(); g.Promoted != 0 || g.Promotion != nil {
		t.Errorf("group %+v, history:\n%s", g, c.history())
	}
}
