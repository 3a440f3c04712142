package plan

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

func newCluster(capacities ...int) Cluster {
	c := Cluster{Replicas: 1, SpreadServers: true, SpreadMasters: true}
	c.addMachines(capacities...)
	return c
}

func (c *Cluster) addMachines(capacities ...int) {
	for _, capacity := range capacities {
		id := fmt.Sprint("n", len(c.Machines))
		c.Machines = append(c.Machines, Machine{ID: id, Host: id, Zone: fmt.Sprint("z", len(c.Machines)%3), Capacity: capacity})
	}
}

func (c *Cluster) scale(groups int) {
	for len(c.Groups) < groups {
		c.Groups = append(c.Groups, Group{ID: len(c.Groups) + 1, Empty: true})
	}
	for i := range c.Groups {
		c.Groups[i].Remove = i >= groups
	}
	c.Rebalance = true
}

func (c *Cluster) each(do func(*Group, *Server)) {
	for i := range c.Groups {
		for j := range c.Groups[i].Servers {
			do(&c.Groups[i], &c.Groups[i].Servers[j])
		}
	}
}

// converge executes the plan as a real cluster would: starts and syncs take time, and rounds are cut short by leader
// changes. It checks the safety rules at every step, and reports whether the layout fits.
func converge(tb testing.TB, c *Cluster, random *rand.Rand) bool {
	tb.Helper()
	for range 20000 {
		round := Next(*c)
		if len(round.Steps)+len(round.Waiting) == 0 {
			return round.Converged()
		}
		for _, step := range round.Steps {
			if random.IntN(20) == 0 {
				break
			}
			if problem := unsafe(*c, step); problem != "" {
				tb.Fatalf("%s: %s in %+v", c.Describe(step), problem, *c)
			}
			id := fmt.Sprint(random.Uint64())
			c.apply(step, id)
			c.each(func(_ *Group, s *Server) {
				if s.ID == id {
					s.State = Starting
				} else if s.ID == step.Server && (step.Action == Attach || step.Action == Restart) {
					s.State = Syncing
				}
			})
		}
		c.each(func(_ *Group, s *Server) {
			if (s.State == Starting || s.State == Syncing) && random.IntN(2) == 0 {
				s.State++
			}
		})
	}
	tb.Fatalf("no convergence: %+v in %+v", Next(*c), *c)
	return false
}

// unsafe returns the rule that a step breaks.
func unsafe(c Cluster, step Step) string {
	at := slices.IndexFunc(c.Groups, func(g Group) bool { return g.ID == step.Group })
	if at < 0 {
		return ""
	}
	g, used, syncs := &c.Groups[at], 0, 0
	c.each(func(g *Group, s *Server) {
		if s.Machine == step.Machine {
			used++
		}
		if s.State == Syncing && !g.Empty {
			syncs++
		}
	})
	s, stops := g.server(step.Server), step.Action == Detach || step.Action == Restart
	others := g.count(func(o Server) bool { return o.ID != step.Server && o.State == Ready })
	switch {
	case step.Action == Create && (g.on(step.Machine) || used >= c.Machines[step.Machine].Capacity || !c.Machines[step.Machine].usable()):
		return "the machine cannot take it"
	case (step.Action == Attach || step.Action == Restart) && !g.Empty && syncs > 0:
		return "a second full sync"
	case step.Action == Promote && (s.State != Ready || s.Leaving):
		return "the candidate is unfit"
	case stops && s.ID == g.Master:
		return "it is the master"
	case stops && s.State == Ready && others <= c.Durability:
		return "too few copies remain"
	case step.Action == Detach && s.Machine != NoMachine && !g.Remove && others <= c.Replicas:
		return "its replacement is not in sync"
	case step.Action == DeleteGroup && !g.Empty, step.Action == AddGroup && g.Master != "":
		return "the group has data"
	}
	return ""
}

// fits decides independently whether a placement exists: a machine can hold one server per group.
func fits(c Cluster) bool {
	places := 0
	for _, m := range c.Machines {
		if m.usable() {
			places += min(m.Capacity, len(c.Groups))
		}
	}
	return places >= len(c.Groups)*(c.Replicas+1)
}

func TestRandomHistoriesAreSafeAndConverge(t *testing.T) {
	t.Parallel()
	completed := 0
	for seed := range uint64(1500) {
		random := rand.New(rand.NewPCG(seed, 1))
		c := newCluster()
		for range 2 + random.IntN(6) {
			c.addMachines(1 + random.IntN(6))
		}
		c.Durability = random.IntN(2)
		c.scale(1 + random.IntN(6))
		for temporary := false; random.IntN(12) > 0; temporary = disturb(&c, random) {
			if !converge(t, &c, random) {
				if fits(c) && !temporary {
					t.Fatalf("seed %d: a possible layout was refused: %+v", seed, c)
				}
				break
			}
			completed++
			p := newPlanner(c)
			c.each(func(g *Group, s *Server) {
				master := g.server(g.Master)
				if s.State != Ready || s.Leaving || s.Outdated || g.Remove || p.drained(*master) || !temporary && len(g.Servers) != c.Replicas+1 ||
					!p.drained(*s) && p.masters[master.Machine] > p.masters[s.Machine]+1 {
					t.Fatalf("seed %d: group %d is unfinished or unbalanced: %+v", seed, g.ID, c)
				}
			})
		}
	}
	if completed < 3000 {
		t.Errorf("only %d changes fit", completed)
	}
}

// disturb makes a random request or failure, and reports whether it may need temporary replicas.
func disturb(c *Cluster, random *rand.Rand) bool {
	for i := range c.Machines {
		c.Machines[i].Drained = false
	}
	machine := random.IntN(len(c.Machines))
	switch event := random.IntN(8); event {
	case 0:
		c.addMachines(1 + random.IntN(6))
	case 1, 2:
		c.Replicas = c.Durability + random.IntN(3)
		c.scale(1 + random.IntN(8))
	case 3:
		c.each(func(_ *Group, s *Server) { s.Outdated = true })
		return true
	case 4, 5:
		c.Machines[machine].Drained = true
		c.each(func(_ *Group, s *Server) { s.Leaving = event == 5 && s.Machine == machine })
		return event == 4
	default: // the machine dies or is wiped, and its groups fail over
		c.each(func(g *Group, s *Server) {
			if s.Machine != machine || c.Replicas == 0 {
				return
			}
			g.Master = g.find(func(o Server) bool { return o.ID != s.ID }).ID
			if s.State, s.Leaving = Unavailable, true; event == 6 {
				s.Machine = NoMachine
			} else {
				c.Machines[machine].Problem = "unreachable"
			}
		})
	}
	return false
}

// TestArbitraryStates combines random failures and requests. The planner must not panic, loop, or report convergence too early.
func TestArbitraryStates(t *testing.T) {
	t.Parallel()
	for seed := range uint64(20000) {
		random := rand.New(rand.NewPCG(seed, 2))
		rarely := func() bool { return random.IntN(6) == 0 }
		c := newCluster(random.IntN(5), random.IntN(5), random.IntN(5), random.IntN(5), random.IntN(5))
		c.Replicas, c.Durability, c.Machines[0].Drained, c.Machines[1].Drained = random.IntN(3), random.IntN(2), rarely(), rarely()
		unfinished := false
		for id := range 1 + random.IntN(3) {
			g := Group{ID: id + 1, Master: "0", Empty: rarely(), Remove: rarely(), Unfit: map[int]bool{2: rarely()}}
			if rarely() {
				g.Master = "external"
			}
			for i, machine := range random.Perm(6)[:1+random.IntN(4)] {
				s := Server{ID: fmt.Sprint(i), Machine: machine - 1, State: Ready, Leaving: machine == 0 || rarely(), Outdated: rarely(), Newer: rarely()}
				if i > 0 && rarely() {
					s.State = State(random.IntN(6))
				}
				g.Servers, unfinished = append(g.Servers, s), unfinished || s.State != Ready || s.Leaving || s.Outdated
			}
			c.Groups = append(c.Groups, g)
		}
		if _, err := Simulate(c); err != nil && !strings.HasPrefix(err.Error(), "no room") || unfinished && Next(c).Converged() {
			t.Fatalf("seed %d: %v in %+v", seed, err, c)
		}
	}
}

func TestFullClustersSpreadZonesAndMasters(t *testing.T) {
	t.Parallel()
	for machines := 3; machines <= 12; machines += 3 {
		for copies := 2; copies <= 3; copies++ {
			c := newCluster(slices.Repeat([]int{2 * copies}, machines)...)
			c.Replicas = copies - 1
			c.scale(2 * machines)
			steps, err := Simulate(c)
			if err != nil {
				t.Fatal(err)
			}
			for i, step := range steps {
				c.apply(step, fmt.Sprint("planned-", i))
			}
			p := newPlanner(c)
			c.each(func(g *Group, s *Server) {
				if p.overlap(g, s.Machine, s.ID) > 0 || p.masters[s.Machine] != 2 {
					t.Fatalf("%d machines: group %+v, masters %v", machines, *g, p.masters)
				}
			})
		}
	}
}

func TestGroupWithoutConfirmedMasterIsLeftAlone(t *testing.T) {
	t.Parallel()
	c := newCluster(2, 2, 2)
	c.Groups = []Group{{ID: 1, Master: "a", Problem: "down", Servers: []Server{
		{ID: "a", Machine: NoMachine, State: Unavailable, Leaving: true}, {ID: "b", Machine: 1, State: Unavailable, Leaving: true},
	}}}
	if round := Next(c); len(round.Steps) > 0 || round.Converged() {
		t.Errorf("got %+v, want it to wait", round)
	}
}

func describeAll(t *testing.T, c Cluster) string {
	t.Helper()
	steps, err := Simulate(c)
	if err != nil {
		t.Fatal(err)
	}
	var lines []string
	for _, step := range steps {
		lines = append(lines, strings.TrimPrefix(c.Describe(step), "group 1: "))
	}
	return strings.Join(lines, "; ")
}

func TestDrainPassesOverANewerReplica(t *testing.T) {
	c := newCluster(1, 1, 1, 1)
	c.SpreadServers, c.Machines[0].Drained = false, true
	c.Groups = []Group{{ID: 1, Master: "m", Older: map[int]bool{0: true, 3: true},
		Servers: []Server{{ID: "m", State: Ready}, {ID: "r", Machine: 1, State: Ready, Newer: true}}}}
	if got := describeAll(t, c); !strings.HasPrefix(got, "start a server on node n3; attach the replica on node n3; switch over to the replica on node n3; remove the replica on node n0") {
		t.Errorf("got %s", got)
	}
	c.Groups[0].Older = nil // the drained node has the new version too
	if got := describeAll(t, c); got != "switch over to the replica on node n1" {
		t.Errorf("got %s", got)
	}
}

func TestSickMachineIsTheLastChoice(t *testing.T) {
	c := newCluster(2, 2, 2)
	c.Machines[0].Sick = true
	c.scale(2)
	if got := describeAll(t, c); strings.Contains(got, "n0") {
		t.Errorf("got %s", got)
	}
	c.scale(3)
	if got := describeAll(t, c); !strings.Contains(got, "start a server on node n0") || strings.Contains(got, "master on node n0") {
		t.Errorf("got %s", got)
	}
}

func TestRefusalNamesTheShortage(t *testing.T) {
	t.Parallel()
	c := newCluster(9, 9)
	c.Machines[1].Problem = "unreachable"
	c.scale(3)
	_, err := Simulate(c)
	for _, want := range []string{"no room for 3 ", "needs 2 on different nodes", "node n1: unreachable", "add a node"} {
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

// BenchmarkSimulate plans all steps to 200 groups of three servers on 50 nodes.
func BenchmarkSimulate(b *testing.B) {
	for _, from := range []struct{ nodes, groups int }{{0, 0}, {25, 100}, {40, 200}} {
		b.Run(fmt.Sprintf("from %d nodes and %d groups", from.nodes, from.groups), func(b *testing.B) {
			c := newCluster(slices.Repeat([]int{16}, from.nodes)...)
			c.Replicas = 2
			c.scale(from.groups)
			converge(b, &c, rand.New(rand.NewPCG(1, 1)))
			c.addMachines(slices.Repeat([]int{16}, 50-from.nodes)...)
			c.scale(200)
			for b.Loop() {
				if _, err := Simulate(c); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
