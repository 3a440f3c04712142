package plan

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
)

// twoSites returns a converged cluster with four machines at each of the sites east and west.
func twoSites(t *testing.T, groups, durability int) Cluster {
	c := newCluster(slices.Repeat([]int{8}, 8)...)
	for i := range c.Machines {
		c.Machines[i].Site = []string{"east", "west"}[i/4]
	}
	c.Primary, c.Standby, c.Durability = "east", "west", durability
	c.scaleAtPrimary(groups)
	return outcome(t, c)
}

// outcome is Outcome with server IDs that the next simulation does not use again.
func outcome(t *testing.T, c Cluster) Cluster {
	c, err := Outcome(c)
	if err != nil {
		t.Fatal(err)
	}
	c.each(func(_ *Group, s *Server) { s.ID += "'" })
	for i := range c.Groups {
		c.Groups[i].Master += "'"
	}
	return c
}

func (c *Cluster) scaleAtPrimary(groups int) {
	c.scale(groups)
	for i, g := range c.Groups {
		if g.Site == "" {
			c.Groups[i].Site = c.Primary
		}
	}
}

func TestRandomHistoriesKeepOneReplicaAtTheStandby(t *testing.T) {
	t.Parallel()
	for seed := range uint64(200) {
		random := rand.New(rand.NewPCG(seed, 3))
		c := twoSites(t, 1+random.IntN(4), random.IntN(2))
		for range 8 {
			other := map[string]string{"east": "west", "west": "east"}[c.Primary]
			machine := random.IntN(8)
			switch random.IntN(6) {
			case 0:
				c.scaleAtPrimary(1 + random.IntN(6))
			case 1:
				c.Primary, c.Standby = other, c.Primary
			case 2:
				c.Standby = []string{"", other}[random.IntN(2)]
			case 3:
				c.each(func(_ *Group, s *Server) { s.Outdated = true })
			default:
				c.Machines[machine].Drained = true
				c.each(func(_ *Group, s *Server) { s.Leaving = s.Machine == machine })
			}
			steps, err := Simulate(c)
			if err != nil {
				t.Fatalf("seed %d: %v", seed, err)
			}
			restartedPrimary := false
			for _, step := range steps {
				atPrimary := c.SiteOf(step) == c.Primary
				if !atPrimary && (step.Action == Promote || step.Action == AddGroup || step.Action == Restart && restartedPrimary) {
					t.Fatalf("seed %d: %s", seed, c.Describe(step))
				}
				restartedPrimary = restartedPrimary || atPrimary && step.Action == Restart
			}
			c = outcome(t, c)
			c.Machines[machine].Drained = false
			for _, g := range c.Groups {
				at := func(site string) int {
					return g.count(func(s Server) bool { return s.Site == site && !s.Outdated && !s.Leaving })
				}
				want := 2 + min(1, len(c.Standby))
				if g.server(g.Master).Site != c.Primary || at(c.Primary) != 2 || at(c.Standby) != want-2 || len(g.Servers) != want {
					t.Fatalf("seed %d: primary %s, standby %q: %+v", seed, c.Primary, c.Standby, g)
				}
			}
		}
	}
}

func TestStandbyNeverDelaysThePrimary(t *testing.T) {
	for _, state := range []State{Starting, Syncing, Behind, Unavailable} {
		for _, away := range []bool{false, true} {
			t.Run(fmt.Sprint(state, " away=", away), func(t *testing.T) {
				c := twoSites(t, 2, 0)
				c.Away = map[string]bool{"west": away}
				c.each(func(_ *Group, s *Server) {
					if s.Site == "west" {
						s.State = state
					}
				})
				if round := Next(c); len(round.Steps) > 0 || round.Converged() != away {
					t.Fatalf("got %+v", round)
				}
				g := &c.Groups[0]
				g.Servers = slices.DeleteFunc(g.Servers, func(s Server) bool { return s.Site == "east" && s.ID != g.Master })
				if steps := Next(c).Steps; len(steps) != 1 || steps[0].Action != Create || c.SiteOf(steps[0]) != "east" {
					t.Fatalf("got %+v, want a new replica at the primary site", steps)
				}
			})
		}
	}
}

func TestShortageNamesTheSite(t *testing.T) {
	c := twoSites(t, 2, 0)
	for i := range c.Machines[4:] {
		c.Machines[4+i].Capacity = 1
	}
	c.scaleAtPrimary(5)
	const want = "site west has no room for 1 of the required servers: group 5 needs 1 on different nodes (usable nodes: 4, total capacity: 4); add a node with --servers, or raise --servers on existing nodes"
	if _, err := Simulate(c); fmt.Sprint(err) != want {
		t.Errorf("got %v, want %s", err, want)
	}
}

func TestGroupIsDeletedOnceAfterItsSlotsHaveMoved(t *testing.T) {
	c := twoSites(t, 3, 0)
	c.scaleAtPrimary(2)
	if steps := Next(c).Steps; len(steps) != 1 || steps[0].Action != Rebalance {
		t.Errorf("got %+v, want only the rebalance", steps)
	}
	c.Rebalance = false
	if steps := Next(c).Steps; len(steps) != 1 || steps[0].Action != DeleteGroup {
		t.Errorf("got %+v, want one deletion", steps)
	}
}

func TestReturnedSiteKeepsItsFormerMaster(t *testing.T) {
	c := twoSites(t, 1, 0)
	g := &c.Groups[0]
	at := slices.IndexFunc(g.Servers, func(s Server) bool { return s.Site == "west" })
	g.Servers[at].State, g.Servers[at].Forked = Behind, true
	g.Servers = append(g.Servers, Server{ID: "replica", Site: "west", Machine: 4 + (g.Servers[at].Machine+1)%4, State: Behind})
	if steps := Next(c).Steps; len(steps) != 1 || steps[0].Action != Detach || steps[0].Server != "replica" {
		t.Errorf("got %+v, want the former replica to be detached", steps)
	}
}
