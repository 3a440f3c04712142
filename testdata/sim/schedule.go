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
}

// Step is a fault or an operator's action. Times are in milliseconds.
type Step struct {
	// Wait is the delay after the previous step.
	Wait int `json:"wait,omitempty"`
	// On, if set, postpones the step until the next transition of that kind. The following steps do not wait for it.
	On string `json:"on,omitempty"`
	// Do is a key of faults or operations, Target a key of targets, and For the duration of a fault.
	Do     string `json:"do"`
	Target string `json:"target,omitempty"`
	For    int    `json:"for,omitempty"`
	// Links is the kind of a network fault: "both", "in" or "out", and then "all", "peer" or "server" for the ports.
	Links string `json:"links,omitempty"`
	// Pick seeds the step's remaining choices, such as the group.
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

// transitions has, by kind, a view of the state whose change is a transition. The kinds "leader" and "membership" come from the logs.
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
	"switchover": {"promotion", "promoted"}, "migrate": {"cutover", "switched"}, "scale": {"fleet", "cutover", "switched"},
	"restart": {"fleet", "promotion", "promoted"}, "drain": {"fleet", "promotion"}, "rotate": {"rotation"}, "transfer": {"leader"}, "remove": {"membership", "fleet"},
	"promote-site": {"sites", "membership", "leader", "promotion", "promoted"}, "take-over": {"sites", "leader", "promotion", "promoted"},
	"kill-server": {"promotion", "promoted"}, "power-cut": {"promotion", "promoted", "leader"}, "cut": {"promotion", "promoted", "leader"},
	"freeze-server": {"promotion", "promoted"}, "kill-node": {"leader"},
}

// Generate returns the schedule of a seed.
func Generate(seed uint64) Schedule {
	r := rand.New(rand.NewPCG(seed, 1))
	l := Layout{Machines: pick(r, 3, 3, 4), Groups: pick(r, 1, 2, 2), Replicas: pick(r, 0, 1, 1, 1, 2, 2), External: r.IntN(4) == 0, Names: r.IntN(3) == 0}
	if l.Replicas > 0 && r.IntN(3) == 0 {
		l.Durability = 1
	}
	faults := []string{"kill-node", "stop-node", "freeze-node", "kill-server", "kill-server", "freeze-server", "freeze", "power-cut", "power-cut",
		"cut", "cut", "cut", "cut-pair", "slow-disk", "skew"}
	rare := []string{"wipe"}
	actions := []string{"switchover", "switchover", "migrate", "migrate", "migrate", "transfer", "cancel", "remedy", "rotate", "remove"}
	if !l.External {
		actions, rare = append(actions, "scale", "restart", "drain"), append(rare, "clone")
	}
	if !l.External || l.Names { // the addresses of external servers are the operator's
		rare = append(rare, "swap")
	}
	if r.IntN(4) == 0 {
		if l.Machines, l.Standby = 3, pick(r, 1, 3); !l.External { // the managed servers of a promoted site need a machine each
			l.Standby = 3
		}
		faults, actions = append(faults, "cut-sites", "cut-sites", "cut-sites"), append(actions, "promote-site", "promote-site", "promote-site")
	}
	s, special := Schedule{Seed: seed, Layout: l}, pick(r, rare...)
	fault := func() Step {
		step := Step{Do: pick(r, faults...), Target: pick(r, "leader", "leader", "master", "master", "replica", "any"), For: pick(r, 300, 1500, 4000, 8000, 15000), Pick: r.Uint64N(1000)}
		if special != "" && r.IntN(8) == 0 {
			step.Do, step.For, special = special, pick(r, 4000, 15000, 30000), ""
		} else if step.Do == "power-cut" && r.IntN(5) == 0 {
			step.Target = "all"
		} else if strings.HasPrefix(step.Do, "cut") {
			step.Links = pick(r, "both", "both", "in", "out") + " " + pick(r, "all", "all", "peer", "server")
		}
		return step
	}
	for range 4 + r.IntN(5) {
		steps := []Step{fault()}
		if r.IntN(2) == 0 {
			steps[0] = Step{Do: pick(r, actions...), Pick: r.Uint64N(1000)}
		} else if steps[0].Do == "cut-sites" && r.IntN(2) == 0 {
			steps[0].For = pick(r, 15000, 40000)
			steps = append(steps, Step{Wait: 2000 + r.IntN(6000), Do: "take-over"}, Step{Wait: r.IntN(15000), Do: "remedy", Pick: r.Uint64N(1000)})
		}
		if kinds := causes[steps[min(1, len(steps)-1)].Do]; kinds != nil && r.IntN(3) > 0 {
			triggered := fault()
			triggered.On = pick(r, kinds...)
			steps = slices.Insert(steps, 0, triggered)
		}
		steps[0].Wait = r.IntN(pick(r, 1000, 5000, 12000))
		s.Steps = append(s.Steps, steps...)
	}
	return s
}

func pick[T any](r *rand.Rand, options ...T) T { return options[r.IntN(len(options))] }

// triggerTimeout is how long a step waits for its transition before it is skipped.
const triggerTimeout = 15 * time.Second

// perform starts a step after its delay.
func (w *world) perform(step Step) {
	time.Sleep(time.Duration(step.Wait) * time.Millisecond)
	r, fired := rand.New(rand.NewPCG(step.Pick, 2)), make(chan struct{})
	if step.On != "" {
		w.do(func() { w.triggers[step.On] = fired })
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
			operation(w, r)
		} else {
			w.inject(step, r)
		}
	})
	time.Sleep(time.Microsecond) // the next step starts after this one
}

func (w *world) fire(kind string) {
	if fired := w.triggers[kind]; fired != nil {
		close(fired)
		delete(w.triggers, kind)
	}
}
