package failover

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"codis/migrate/probe"
	"codis/migrate/probe/probetest"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/raftstore/topology/topologytest"
	"codis/router/resp/resptest"
)

// memory is a single-node Store that uses the real state machine without Raft.
type memory struct {
	*topologytest.Memory
	mu sync.Mutex // guards the fields below
	// barrier and confirm, if set, replace the results of Barrier and Confirm.
	barrier func(epoch uint64) ([]topology.Node, error)
	confirm func() error
	// applied, if set, is called for each applied command before Propose returns.
	applied func(topology.Body)
}

func (m *memory) Propose(ctx context.Context, c topology.Command) (topology.Outcome, error) {
	outcome, err := m.Memory.Propose(ctx, c)
	if m.applied != nil && err == nil && outcome.Err() == nil {
		m.applied(c.Body)
	}
	return outcome, err
}

func (m *memory) Barrier(_ context.Context, epoch uint64) ([]topology.Node, error) {
	m.mu.Lock()
	hook := m.barrier
	m.mu.Unlock()
	if hook == nil {
		return nil, nil
	}
	return hook(epoch)
}

func (m *memory) Confirm(context.Context) error {
	m.mu.Lock()
	hook := m.confirm
	m.mu.Unlock()
	if hook == nil {
		return nil
	}
	return hook()
}

func (m *memory) group() topology.Group { return m.State().Groups[1] }

func (m *memory) history() string {
	var out strings.Builder
	for _, line := range m.State().History {
		fmt.Fprintf(&out, "%s: %s\n", line.Who, line.What)
	}
	return out.String()
}

// cluster is one group of real servers and a controller that is the only voter. The first field is the initial master.
type cluster struct {
	*memory
	tb      testing.TB
	prober  *probe.Prober
	servers map[string]*resptest.Server
	first   *resptest.Server
	control *Controller
	stop    func()
	held    *holdProxy // in front of the first replica; see clusterSpec.hold
}

type clusterSpec struct {
	replicas int
	// args are passed to all servers. The each field holds additional arguments by server index.
	args []string
	each map[int][]string
	auth *topology.Credentials
	// settings alternates names and values.
	settings []string
	config   func(*Config)
	// asleep leaves the controller stopped until wake is called.
	asleep bool
	// hold, if set, puts a proxy in front of the first replica, which delays the first request containing this string. Use "KEPT"
	// to match the promotion script.
	hold string
}

// noFailover lets a master restart and load its data without being replaced, however long that takes.
var noFailover = []string{"failover", "no"}

// newCluster starts the servers, adds them as group 1, and starts a controller.
func newCluster(tb testing.TB, spec clusterSpec) *cluster {
	tb.Helper()
	c := &cluster{tb: tb, memory: &memory{Memory: topologytest.New(tb)}, servers: map[string]*resptest.Server{}}
	all := []*resptest.Server{resptest.StartRedis(tb, append(spec.args, spec.each[0]...)...)}
	for i := range spec.replicas {
		r := resptest.StartRedis(tb, append(spec.args, spec.each[i+1]...)...)
		r.Do(tb, "REPLICAOF", "127.0.0.1", fmt.Sprint(all[0].Port))
		all = append(all, r)
	}
	c.first = all[0]
	add := topology.GroupAdd{ID: 1, Auth: spec.auth}
	for i, server := range all {
		t := redis.Target{Addr: server.Addr}
		if i == 1 && spec.hold != "" {
			c.held = newHoldProxy(tb, server.Addr, spec.hold)
			t.Addr = c.held.addr
		}
		if spec.auth != nil {
			t.Auth = *spec.auth
		}
		c.servers[t.Addr] = server
		resptest.WaitFor(tb, "a link", func() bool { f, err := redis.Inspect(tb.Context(), t); return err == nil && (i == 0 || f.LinkUp) })
		f := mustInspect(tb, t)
		add.Servers = append(add.Servers, topology.Server{Addr: t.Addr, Version: f.Version, RunID: f.RunID, ReplID: f.ReplID})
	}
	master := mustInspect(tb, redis.TargetFor(&topology.State{Settings: topology.Settings{}, Groups: map[int]topology.Group{1: {Auth: spec.auth}}}, 1, all[0].Addr))
	for i := range add.Servers {
		add.Servers[i].ReplID = master.ReplID // the master takes a new replication ID when its first replica connects
	}
	for i := 0; i+1 < len(spec.settings); i += 2 {
		c.Must(topology.SettingSet{Name: spec.settings[i], Value: spec.settings[i+1]})
	}
	c.Must(add)
	c.Must(topology.SlotsAssign{Ranges: []topology.SlotRange{{Start: 0, End: 1023, Group: 1}}})
	c.prober = probetest.New(tb, probetest.Quick(), redis.Targets(c.State())...)
	cfg := DefaultConfig()
	cfg.Store, cfg.Watcher, cfg.Name = c.memory, c.prober, "n1"
	cfg.Poll = func() probe.Poll {
		return probe.Poll{Voters: 1, Votes: []probe.Vote{{Node: "n1", Down: probe.Silent(c.prober.Snapshot(), time.Now(), 0)}}}
	}
	cfg.Accounts = func() map[string]Accounts {
		s := c.State()
		if given := AccountsOf(s, s.Epoch, c.prober.Snapshot(), func(string) uint64 { return 0 }); given != nil {
			return map[string]Accounts{"n1": *given}
		}
		return nil
	}
	cfg.VotesEvery = 10 * time.Millisecond
	cfg.Tick, cfg.CareEvery, cfg.MaxBackoff = 10*time.Millisecond, 100*time.Millisecond, 500*time.Millisecond
	cfg.StepTimeout = 10 * time.Second // a stalled test machine must not abort promotions
	if spec.config != nil {
		spec.config(&cfg)
	}
	control, err := New(cfg)
	if err != nil {
		tb.Fatal(err)
	}
	c.control = control
	changed, unsubscribe := c.Subscribe()
	ctx, cancel := context.WithCancel(context.Background())
	var follow sync.WaitGroup
	follow.Go(func() { // keeps the prober's servers in sync with the state
		for {
			select {
			case <-changed:
				c.prober.SetServers(redis.Targets(c.State()))
			case <-ctx.Done():
				return
			}
		}
	})
	tb.Cleanup(func() { cancel(); follow.Wait(); unsubscribe() })
	c.stop = func() {}
	tb.Cleanup(func() { c.stop() })
	for _, server := range add.Servers {
		probetest.Wait(tb, c.prober, server.Addr, "a first probe", func(h probe.Health) bool { return h.State == probe.StateUp && h.RunID != "" })
	}
	if !spec.asleep {
		c.wake()
	}
	return c
}

// wake starts the controller, and sets c.stop to a function that stops it.
func (c *cluster) wake() {
	ctx, cancel := context.WithCancel(context.Background())
	var run sync.WaitGroup
	run.Go(func() { c.control.Run(ctx) })
	resptest.WaitFor(c.tb, "the controller", func() bool { return c.control.reconcilerOf(1) != nil })
	var once sync.Once
	c.stop = func() { once.Do(func() { cancel(); run.Wait() }) }
}

// others returns the group's replicas.
func (c *cluster) others() []*resptest.Server {
	var list []*resptest.Server
	g := c.group()
	for _, s := range g.Servers {
		if s.Addr != g.Master {
			list = append(list, c.servers[s.Addr])
		}
	}
	return list
}

func (c *cluster) target(addr string) redis.Target { return redis.TargetFor(c.State(), 1, addr) }

// wait waits until want accepts the group, and returns the group.
func (c *cluster) wait(what string, want func(g topology.Group) bool) topology.Group {
	c.tb.Helper()
	deadline := time.Now().Add(resptest.Patience)
	for {
		g := c.group()
		if want(g) {
			return g
		}
		if time.Now().After(deadline) {
			c.tb.Fatalf("timed out waiting for %s; group %+v, promotion %+v, alarms %v, history:\n%s", what, g, g.Promotion, c.control.Alarms(), c.history())
		}
		time.Sleep(5 * time.Millisecond) // polling interval
	}
}

func (c *cluster) mustPromote(p Promote) {
	c.tb.Helper()
	if _, err := c.control.Promote(c.tb.Context(), p); err != nil {
		c.tb.Fatal(err)
	}
}

// wantHistory reports an error for each text that is not in the history.
func (c *cluster) wantHistory(texts ...string) {
	c.tb.Helper()
	for _, text := range texts {
		if history := c.history(); !strings.Contains(history, text) {
			c.tb.Errorf("%q is not in the history:\n%s", text, history)
		}
	}
}

// waitAlarm waits for an alarm with the given code.
func (c *cluster) waitAlarm(code string) Alarm {
	c.tb.Helper()
	var found Alarm
	c.wait("alarm "+code, func(topology.Group) bool {
		for _, a := range c.control.Alarms() {
			if a.Code == code {
				found = a
				return true
			}
		}
		return false
	})
	return found
}

// waitFollows waits until a server is a connected replica of the group's master.
func (c *cluster) waitFollows(addr string) {
	c.tb.Helper()
	c.wait(addr+" to follow the master", func(g topology.Group) bool {
		replica, err := redis.Inspect(c.tb.Context(), c.target(addr))
		if err != nil || replica.Role != redis.RoleReplica || !replica.LinkUp {
			return false
		}
		master, err := redis.Inspect(c.tb.Context(), c.target(g.Master))
		return err == nil && master.ReplID == replica.ReplID
	})
}

// caughtUp waits until all replicas have the master's writes. It writes first, because WAIT covers only its own connection. The
// transaction keeps the key out of the probes' counts.
func (c *cluster) caughtUp() {
	c.tb.Helper()
	at, want := c.servers[c.group().Master].Client(c.tb), fmt.Sprint(len(c.others()))
	for _, args := range [][]string{{"MULTI"}, {"SET", "caught-up", "x"}, {"DEL", "caught-up"}, {"EXEC"}, {"WAIT", want, "10000"}} {
		if got, err := at.Do(c.tb.Context(), args...); err != nil || args[0] == "WAIT" && got.Text() != want {
			c.tb.Fatalf("%s: %s replicas have caught up, %v", args[0], got.Text(), err)
		}
	}
}

func mustInspect(tb testing.TB, t redis.Target) redis.Facts {
	tb.Helper()
	f, err := redis.Inspect(tb.Context(), t)
	if err != nil {
		tb.Fatal(err)
	}
	return f
}

func targetOf(s *resptest.Server) redis.Target { return redis.Target{Addr: s.Addr} }

func withPassword(s *resptest.Server, user, password string) redis.Target {
	return redis.Target{Addr: s.Addr, Auth: topology.Credentials{User: user, Password: password}}
}
