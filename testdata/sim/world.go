// Package sim runs whole clusters in one process under testing/synctest, and injects faults. See DESIGN.md.
package sim

import (
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"codis/raftstore/topology"
	"codis/testdata/sim/network"
)

// Result describes a run.
type Result struct {
	// Violations is empty if every invariant has held.
	Violations []string
	// Timeline has the faults, the operator's commands, the cluster's history and the nodes' logs.
	Timeline []string
	// Writes counts the acknowledged writes, and Excused those whose loss the documentation would have allowed.
	Writes, Excused int
	// Remedies is the number of commands that the cluster needed after the faults had ended.
	Remedies  int
	Simulated time.Duration
}

// world is a simulated cluster with its machines, clients and operator.
type world struct {
	Layout
	dir   string
	net   *network.Network
	began time.Time
	// originals are the machines of the layout, without clones.
	originals []*machine
	// ctx ends the clients. active counts the faults that have not ended.
	ctx    context.Context
	active sync.WaitGroup

	logMu   sync.Mutex // guards result and repeats
	result  Result
	repeats map[string]int

	// mu guards the fields below, and those of the machines and the ledger. It is never held while waiting.
	mu       sync.Mutex
	machines []*machine
	// servers has the last process at each address, and processes has all of them by run ID.
	servers, processes map[string]*server
	// state is the newest state of the newest cluster, and leader the machine that was last elected in it.
	state   *topology.State
	leader  *machine
	network disturbance
	ledger  ledger
	// exclusive is set during a fault that no other may overlap.
	exclusive bool
	// attachments has the command that attaches each external server. It does not change once the cluster has formed.
	attachments map[string]string
	// triggers receive the next transition of their kind.
	triggers map[string]*trigger
}

// disturbance tracks the faults of a machine or of the network.
type disturbance struct {
	active int
	ended  time.Time
}

// recovery is how long the effects of a fault may last after its end.
const recovery = 20 * time.Second

func (d disturbance) calm() bool { return d.calmSince(time.Now().Add(-recovery)) }

func (d disturbance) calmSince(t time.Time) bool { return d.active == 0 && d.ended.Before(t) }

// Run executes a schedule in a directory. It must be called in a synctest bubble.
func Run(dir string, s Schedule) Result {
	w, stop := newWorld(dir, s.Seed, s.Layout)
	if w.form() {
		for _, step := range s.Steps {
			w.perform(step)
		}
		w.active.Wait()
		w.note("the faults have ended")
		if w.converge() {
			w.checkWrites()
			w.checkVoters()
		}
	}
	return stop()
}

func newWorld(dir string, seed uint64, l Layout) (w *world, stop func() Result) {
	ctx, cancel := context.WithCancel(context.Background())
	w = &world{Layout: l, dir: dir, net: network.New(seed), began: time.Now(), ctx: ctx, state: topology.NewState(),
		servers: map[string]*server{}, processes: map[string]*server{}, triggers: map[string]*trigger{}, repeats: map[string]int{}, attachments: map[string]string{}}
	w.ledger.owners = map[int]write{}
	return w, func() Result {
		cancel()
		w.logMu.Lock()
		result := w.result
		result.Timeline, result.Violations, result.Simulated = slices.Clip(result.Timeline), slices.Clip(result.Violations), time.Since(w.began)
		w.logMu.Unlock()
		for _, m := range locked(w, func() []*machine { return w.machines }) {
			w.do(m.powerOff)
		}
		time.Sleep(3 * time.Minute) // lets every goroutine reach its timeout
		return result
	}
}

// do calls f with the mutex held.
func (w *world) do(f func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f()
}

func locked[T any](w *world, f func() T) T {
	w.mu.Lock()
	defer w.mu.Unlock()
	return f()
}

func (w *world) current() *topology.State {
	return locked(w, func() *topology.State { return w.state })
}

func (w *world) note(format string, args ...any) { w.log("*", fmt.Sprintf(format, args...)) }

var counters = regexp.MustCompile(`:3\d{4}|so_far=\d+`)

func (w *world) log(source, text string) {
	w.logMu.Lock()
	defer w.logMu.Unlock()
	// A line that repeats appears only a few times per minute.
	kind := fmt.Sprint(source, int(time.Since(w.began).Minutes()), counters.ReplaceAllString(text, ""))
	if w.repeats[kind]++; w.repeats[kind] > 3 && source != "*" {
		return
	}
	w.result.Timeline = append(w.result.Timeline, fmt.Sprintf("%8.3f %-3s %s", time.Since(w.began).Seconds(), source, text))
}

// violate records a broken invariant. Only the first violation of each kind is kept.
func (w *world) violate(kind, format string, args ...any) {
	text := kind + ": " + fmt.Sprintf(format, args...)
	w.logMu.Lock()
	known := slices.ContainsFunc(w.result.Violations, func(v string) bool { return strings.HasPrefix(v, kind+": ") })
	if !known {
		w.result.Violations = append(w.result.Violations, text)
	}
	w.logMu.Unlock()
	if !known {
		w.note("VIOLATION %s", text)
	}
}

// await polls a condition, and returns its last error after the timeout.
func await(timeout time.Duration, check func() error) (err error) {
	for end := time.Now().Add(timeout); ; time.Sleep(500 * time.Millisecond) {
		if err = check(); err == nil || time.Now().After(end) {
			return err
		}
	}
}

// founders is the number of nodes that exist while the groups are created. The others join later, which costs far less CPU time.
const founders = 6

// form starts the machines, creates the groups and starts the clients.
func (w *world) form() bool {
	for i := range w.Machines + w.Standby {
		site := map[bool]string{true: "east", false: "west"}[i < w.Machines]
		if w.Standby == 0 {
			site = ""
		}
		w.do(func() {
			m := w.addMachine(fmt.Sprint("n", i+1), site)
			m.held = i >= founders
			m.powerOn()
		})
		time.Sleep(100 * time.Millisecond)
	}
	w.originals = slices.Clip(w.machines)
	err := await(time.Minute, func() error {
		if s := w.current(); len(s.Nodes) < min(founders, len(w.originals)) || s.Voters() < min(3, w.Machines) {
			return fmt.Errorf("%d nodes have joined", len(s.Nodes))
		}
		return nil
	})
	for _, command := range w.setUp() {
		if err == nil {
			err = await(time.Minute, func() error { return w.command(nil, command...) })
		}
	}
	for _, m := range w.originals {
		w.do(func() { m.held = false })
	}
	if err == nil {
		err = await(time.Minute, w.settled)
	}
	if err != nil {
		w.violate("setup", "%v", err)
		return false
	}
	for _, m := range w.machines {
		go w.runClient(m)
	}
	return true
}

// setUp returns the commands that create the groups. It starts any external servers.
func (w *world) setUp() (commands [][]string) {
	add := func(format string, args ...any) {
		commands = append(commands, strings.Fields(fmt.Sprintf(format, args...)))
	}
	add("CODIS.CONFIG SET durability-replicas %d", w.Durability)
	if w.Lease > 0 {
		add("CODIS.CONFIG SET lease-renew %dms", w.Lease/5)
		add("CODIS.CONFIG SET lease %dms", w.Lease)
	}
	if w.Standby > 0 {
		add("CODIS.SITE STANDBY west")
	}
	if !w.External {
		add("CODIS.CONFIG SET server-replace-after 30s")
		add("CODIS.SCALE GROUPS %d REPLICAS %d", w.Groups, w.Replicas)
		return commands
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	add("CODIS.CONFIG SET backend-password %s", serverPassword)
	for g := 1; g <= w.Groups; g++ {
		var addrs []string
		for i := range w.Replicas + 1 {
			addrs = append(addrs, w.machines[(g+i)%w.Machines].addExternal())
		}
		if add("CODIS.GROUP ADD %d %s", g, strings.Join(addrs, " ")); w.Standby > 0 {
			remote := w.machines[w.Machines+g%w.Standby].addExternal()
			w.attachments[remote] = fmt.Sprintf("CODIS.GROUP ATTACH %d %s SITE west", g, remote)
			add("%s", w.attachments[remote])
		}
		for _, addr := range addrs {
			w.attachments[addr] = fmt.Sprintf("CODIS.GROUP ATTACH %d %s%s", g, addr, strings.Repeat(" SITE east", min(1, w.Standby)))
		}
	}
	add("CODIS.ASSIGN AUTO")
	return commands
}

func (w *world) addMachine(id, site string) *machine {
	n := len(w.machines) + 1
	// The addresses are on loopback, so that a connection that bypassed the simulated network would not leave this computer.
	m := &machine{w: w, id: id, name: fmt.Sprint("n", n), site: site, secret: "cluster-secret-of-the-simulation", ip: fmt.Sprintf("127.77.0.%d", n)}
	m.dir, m.terms = filepath.Join(w.dir, m.name), map[string]uint64{}
	w.machines = append(w.machines, m)
	w.net.SetName(m.dnsName(), m.ip)
	return m
}

// nodeLog is a node's log handler. It adds to the timeline, and fires the triggers that the state does not show.
type nodeLog struct {
	m     *machine
	attrs []slog.Attr
	// process is silenced once it has been killed.
	process *nodeProcess
}

func (l nodeLog) Enabled(_ context.Context, level slog.Level) bool {
	return level >= slog.LevelInfo && !l.process.killed.Load()
}

func (l nodeLog) WithGroup(string) slog.Handler { return l }

func (l nodeLog) WithAttrs(attrs []slog.Attr) slog.Handler {
	l.attrs = slices.Concat(l.attrs, attrs)
	return l
}

func (l nodeLog) Handle(_ context.Context, r slog.Record) error {
	w, text := l.m.w, r.Message
	add := func(a slog.Attr) bool {
		if a.Key != "component" && a.Key != "dir" {
			text += " " + a.String()
		}
		return true
	}
	for _, a := range l.attrs {
		add(a)
	}
	r.Attrs(add)
	w.log(l.m.name, text)
	switch r.Message {
	case "this node became the leader":
		w.do(func() { w.leader = l.m; w.fire("leader") })
	case "membership changed":
		w.do(func() { w.fire("membership") })
	}
	return nil
}
