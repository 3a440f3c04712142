package sim

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"codis/raftstore/topology"
)

// Schedule is a cluster and what happens to it. Its JSON form is the format of the regression tests.
type Schedule struct {
	Seed   uint64 `json:"seed"`
	Layout Layout `json:"layout"`
	Steps  []Step `json:"steps"`
}

// Layout describes a cluster.
type Layout struct {
	// Machines is the number of machines at the primary site, and Standby the number at the other one.
	Machines   int `json:"machines"`
	Standby    int `json:"standby,omitempty"`
	Groups     int `json:"groups"`
	Replicas   int `json:"replicas"`
	Durability int `json:"durability,omitempty"`
	// External replaces managed servers, and Names makes the machines advertise host names.
	External bool `json:"external,omitempty"`
	Names    bool `json:"names,omitempty"`
	// Objects makes half of the writes use keys that a rule for objects can move.
	Objects bool `json:"objects,omitempty"`
	// Lease, if set, is the length of a lease in milliseconds.
	Lease int `json:"lease,omitempty"`
	// NoErrors makes every failed request and every expired lease a violation.
	NoErrors bool `json:"no_errors,omitempty"`
}

// Step is a fault or an operator's action. Times are in milliseconds.
type Step struct {
	// Wait is the delay after the previous step.
	Wait int `json:"wait,omitempty"`
	// On, if set, postpones the step until the next transition of that kind. The following steps do not wait for it.
	On string `json:"on,omitempty"`
	// Skip is the number of such transitions to let pass first.
	Skip int `json:"skip,omitempty"`
	// Do is a key of faults or operations, and For the duration of a fault. Target is "leader", "master", "replica", "all" or "any".
	// The operator uses the target's node, and otherwise any that is ready.
	Do     string `json:"do"`
	Target string `json:"target,omitempty"`
	For    int    `json:"for,omitempty"`
	// Links is the kind of a network fault: "both", "in" or "out" for silent drops, or "reset", and then "all", "peer" or "server" for the ports.
	Links string `json:"links,omitempty"`
	// Delay, if set, is how long each fsync of a slow disk takes.
	Delay int `json:"delay,omitempty"`
	// Outage, if set, is the time after the start of a fault at which all other nodes must have a lease. It must exceed the lease.
	Outage int `json:"outage,omitempty"`
	// Group and Node, if set, are the group and the machine that the step concerns.
	Group int `json:"group,omitempty"`
	Node  int `json:"node,omitempty"`
	// Retries is how often the operator repeats a command that fails.
	Retries int `json:"retries,omitempty"`
	// Pick seeds the step's remaining choices.
	Pick uint64 `json:"pick,omitempty"`
}

func (s Schedule) String() string {
	layout, _ := json.Marshal(s.Layout) // plain values always encode
	var steps []string
	for _, step := range s.Steps {
		steps = append(steps, "  "+step.String())
	}
	return fmt.Sprintf("{\"seed\":%d,\"layout\":%s,\"steps\":[\n%s\n]}\n", s.Seed, layout, strings.Join(steps, ",\n"))
}

func (s Step) String() string {
	text, _ := json.Marshal(s)
	return string(text)
}

// transitions has, by kind, a view of the state whose change is a transition. The kinds "leader" and "membership" come from the logs,
// and "refused" is the failure of an operator's command.
var transitions = map[string]func(*topology.State) string{
	"promotion": groupView(func(g topology.Group) any { return g.Promotion != nil }),
	"promoted":  groupView(func(g topology.Group) any { return g.Promoted }),
	"cutover":   slotView(func(s topology.Slot) int { return int(s.Epoch) }),
	"switched":  slotView(func(s topology.Slot) int { return s.Group }),
	"rotation":  func(s *topology.State) string { return string(s.Rotations.Cluster.Step + s.Rotations.Servers.Step) },
	"fleet":     func(s *topology.State) string { return fmt.Sprint(s.Fleet.Servers, s.Fleet.Task.Restarting) },
	"sites":     func(s *topology.State) string { return s.Sites.Primary },
}

func groupView(field func(topology.Group) any) func(*topology.State) string {
	return func(s *topology.State) string {
		view := map[int]any{}
		for id, g := range s.Groups {
			view[id] = field(g)
		}
		return fmt.Sprint(view)
	}
}

func slotView(field func(topology.Slot) int) func(*topology.State) string {
	return func(s *topology.State) string {
		sum := 0
		for i, slot := range s.Slots {
			sum += (i + 1) * field(slot)
		}
		return fmt.Sprint(sum)
	}
}

// causes lists the transitions that each step usually causes.
var causes = map[string][]string{
	"switchover": {"promotion", "promoted", "refused"}, "migrate": {"cutover", "switched"}, "rule": {"cutover"}, "scale": {"fleet", "cutover", "switched"},
	"restart": {"fleet", "promotion", "promoted"}, "drain": {"fleet", "promotion"}, "rotate": {"rotation"}, "transfer": {"leader", "refused"}, "remove": {"membership", "fleet"},
	"promote-site": {"sites", "membership", "leader", "promotion", "promoted"}, "take-over": {"sites", "leader", "promotion", "promoted"},
	"kill-server": {"promotion", "promoted"}, "power-cut": {"promotion", "promoted", "leader"}, "cut": {"promotion", "promoted", "leader"},
	"freeze-server": {"promotion", "promoted"}, "kill-node": {"leader"},
}

// participants lists the targets that an action depends on, where these are not all.
var participants = map[string][]string{
	"transfer": {"leader", "any"}, "remove": {"leader", "any"}, "migrate": {"leader", "master", "replica"}, "switchover": {"leader", "master", "replica"},
	"rule": {"leader", "master", "replica"},
}

// Generate returns the schedule of a seed.
func Generate(seed uint64) Schedule {
	r := rand.New(rand.NewPCG(seed, 1))
	l := Layout{Machines: pick(r, 3, 3, 4), Groups: pick(r, 1, 2, 2), Replicas: pick(r, 0, 1, 1, 1, 2, 2), External: r.IntN(4) == 0, Names: r.IntN(3) == 0}
	if l.Replicas > 0 && r.IntN(3) == 0 {
		l.Durability = 1
	}
	faults := []string{"kill-node", "stop-node", "freeze-node", "kill-server", "kill-server", "freeze-server", "freeze", "power-cut", "power-cut",
		"cut", "cut", "cut", "cut-pair", "slow-disk", "stalled-disk", "full-disk", "skew"}
	rare := []string{"wipe"}
	actions := []string{"switchover", "switchover", "migrate", "migrate", "migrate", "transfer", "transfer", "cancel", "remedy", "rotate", "remove"}
	if !l.External {
		actions, rare = append(actions, "scale", "restart", "drain"), append(rare, "clone")
	}
	if !l.External || l.Names { // the addresses of external servers are the operator's
		rare = append(rare, "swap")
	}
	if r.IntN(2) == 0 { // fewer kinds of steps meet each other more often
		faults, actions = sample(r, faults, 4), sample(r, actions, 2)
	}
	if r.IntN(4) == 0 {
		if l.Machines, l.Standby = 3, pick(r, 1, 3); !l.External { // the managed servers of a promoted site need a machine each
			l.Standby = 3
		}
		faults, actions = append(faults, "cut-sites", "cut-sites", "cut-sites"), append(actions, slices.Repeat([]string{"promote-site"}, 1+len(actions)/5)...)
	}
	if l.Objects = l.Groups > 1 && seed%4 == 0; l.Objects {
		actions = append(actions, slices.Repeat([]string{"rule"}, len(actions))...)
	}
	g, s := generator{r, faults, actions, pick(r, rare...)}, Schedule{Seed: seed, Layout: l}
	episodes := slices.Repeat([]func() []Step{g.episode}, 3+r.IntN(4))
	if seed%3 == 0 {
		episodes = append(episodes, g.slowElection)
	}
	for _, episode := range episodes {
		steps, group, node := episode(), 1+r.IntN(l.Groups), 1+r.IntN(l.Machines+l.Standby)
		steps[0].Wait = r.IntN(pick(r, 1000, 5000, 12000))
		for _, step := range steps {
			step.Group, step.Node, step.Pick = group, node, r.Uint64N(1000)
			s.Steps = append(s.Steps, step)
		}
	}
	return s
}

// generator draws the steps of a schedule. rare is a fault that occurs at most once.
type generator struct {
	*rand.Rand
	faults, actions []string
	rare            string
}

// episode returns steps that overlap: a lasting fault, an action or another fault, and faults at the transitions that follow.
func (g *generator) episode() (steps []Step) {
	main := g.action()
	if g.IntN(3) == 0 {
		main = g.fault(nil)
	}
	targets := participants[main.Do]
	if g.IntN(2) == 0 {
		lasting := g.fault(targets)
		lasting.For, main.Wait = max(lasting.For, pick(g.Rand, 4000, 8000, 15000)), g.IntN(pick(g.Rand, 1000, 6000))
		steps = append(steps, lasting)
	}
	var after []Step
	if main.Do == "cut-sites" && g.IntN(4) > 0 {
		main.For = pick(g.Rand, 15000, 40000)
		steps = append(steps, main)
		main, after = Step{Wait: 2000 + g.IntN(6000), Do: "take-over"}, []Step{g.action(), {Wait: g.IntN(12000), Do: "remedy"}}
		after[0].Wait, after[0].Target = g.IntN(3000), "any"
	}
	for cause, n := main.Do, 0; causes[cause] != nil && n < 2 && g.IntN(3) > n; n++ {
		triggered := g.fault(targets)
		triggered.On, triggered.Wait, main.Wait = pick(g.Rand, causes[cause]...), main.Wait, 0
		triggered.Skip = pick(g.Rand, 0, 0, 0, 1, g.IntN(6))
		steps, cause = append(steps, triggered), triggered.Do
	}
	return slices.Concat(steps, []Step{main}, after)
}

// slowElection returns steps that replace the leader, and possibly its successor, while one or all disks are slow.
func (g *generator) slowElection() []Step {
	r := g.Rand
	depose := func() Step {
		return Step{Do: pick(r, "kill-node", "power-cut", "freeze-node", "cut", "transfer"), Target: "leader", For: pick(r, 1500, 4000, 15000), Links: "both peer"}
	}
	steps := []Step{{Do: "slow-disk", Target: pick(r, "all", "all", "any"), For: 25000, Delay: pick(r, 250, 400, 1000, 1600)}, depose(), depose()}
	if steps[1].Wait = r.IntN(4000); r.IntN(2) == 0 {
		steps[2].On = "leader"
	} else {
		steps[2].Target, steps[2].Wait = "any", 1000+r.IntN(6000) // a voter that may be storing its vote
	}
	return steps
}

func (g *generator) action() Step {
	return Step{Do: pick(g.Rand, g.actions...), Target: pick(g.Rand, "", "", "", "replica"), Retries: pick(g.Rand, 0, 3, 3)}
}

func (g *generator) fault(targets []string) Step {
	r := g.Rand
	if targets == nil {
		targets = []string{"leader", "master", "replica", "any"}
	}
	step := Step{Do: pick(r, g.faults...), Target: pick(r, targets...), For: pick(r, 300, 1500, 4000, 8000, 15000)}
	switch {
	case g.rare != "" && r.IntN(8) == 0:
		step.Do, step.For, g.rare = g.rare, pick(r, 4000, 15000, 30000), ""
	case step.Do == "power-cut" && r.IntN(5) == 0:
		step.Target = "all"
	case step.Do == "stalled-disk", step.Do == "full-disk" && r.IntN(2) == 0:
		step.For = 40000
	case strings.HasPrefix(step.Do, "cut"):
		step.Links = pick(r, "both", "both", "in", "out", "reset", "reset") + " " + pick(r, "all", "all", "peer", "server")
	}
	return step
}

func sample(r *rand.Rand, options []string, n int) []string {
	r.Shuffle(len(options), func(i, j int) { options[i], options[j] = options[j], options[i] })
	return options[:n]
}

func pick[T any](r *rand.Rand, options ...T) T { return options[r.IntN(len(options))] }

// triggerTimeout is how long a step waits for its transition before it is skipped.
const triggerTimeout = 15 * time.Second

// perform starts a step after its delay.
func (w *world) perform(step Step) {
	time.Sleep(time.Duration(step.Wait) * time.Millisecond)
	r, fired := rand.New(rand.NewPCG(step.Pick, 2)), make(chan struct{})
	if step.On != "" {
		w.do(func() { w.triggers[step.On] = &trigger{fired, step.Skip} })
	} else {
		close(fired)
	}
	w.active.Go(func() {
		select {
		case <-fired:
		case <-time.After(triggerTimeout):
			return
		}
		if step.On != "" { // most windows last a few round trips
			time.Sleep(time.Duration(r.Int64N(int64(pick(r, time.Microsecond, 2*time.Millisecond, 10*time.Millisecond, 100*time.Millisecond)))))
		}
		if operation := operations[step.Do]; operation != nil {
			operation(w.begin(step, r))
		} else {
			w.inject(step, r)
		}
	})
	time.Sleep(time.Microsecond) // the next step starts after this one
}

// trigger is closed at the first transition after skip others.
type trigger struct {
	fired chan struct{}
	skip  int
}

func (w *world) fire(kind string) {
	if t := w.triggers[kind]; t != nil {
		if t.skip--; t.skip < 0 {
			close(t.fired)
			delete(w.triggers, kind)
		}
	}
}
