package plan

import "slices"

func (m *Machine) usable() bool { return m.Problem == "" && !m.Drained && m.Capacity > 0 }

// accepts reports whether a machine could run a server of a group if it had room.
func (p *planner) accepts(machine int, g *Group) bool {
	return p.Machines[machine].usable() && !g.on(machine) && !g.Unfit[machine]
}

func (p *planner) room(machine int) int { return p.Machines[machine].Capacity - p.used[machine] }

// load returns the used share of a machine's capacity, in millionths, after adding servers.
func (p *planner) load(machine, added int) int {
	return (p.used[machine] + added) * 1e6 / max(1, p.Machines[machine].Capacity)
}

// overlap scores the failure domains that a machine shares with a group's servers, ignoring the server whose ID is given. A shared
// host outweighs any number of shared zones.
func (p *planner) overlap(g *Group, machine int, except string) (score int) {
	m := &p.Machines[machine]
	for _, s := range g.Servers {
		if s.Leaving || except != "" && s.ID == except {
			continue
		}
		other := &p.Machines[s.Machine]
		if other.Host == m.Host {
			score += 100
		}
		if other.Zone == m.Zone && m.Zone != "" {
			score++
		}
	}
	return score
}

// Place returns the best machine for the first server of a group, or NoMachine.
func (c Cluster) Place() int { return newPlanner(c.at(c.Primary)).place(&Group{}) }

// place returns the best machine for another server of a group, or NoMachine. Among equally loaded machines it prefers the zone and
// host with the most free capacity, so that the remaining capacity is not concentrated in one zone or host.
func (p *planner) place(g *Group) int {
	zones, hosts := map[string]int{}, map[string]int{}
	for i, m := range p.Machines {
		if m.usable() {
			zones[m.Zone] += p.room(i)
			hosts[m.Host] += p.room(i)
		}
	}
	best, least := NoMachine, [5]int{}
	for i, m := range p.Machines {
		if p.room(i) <= 0 || !p.accepts(i, g) {
			continue
		}
		cost := [5]int{one(m.Sick), p.overlap(g, i, ""), p.load(i, 0), -zones[m.Zone], -hosts[m.Host]}
		if best == NoMachine || slices.Compare(cost[:], least[:]) < 0 {
			best, least = i, cost
		}
	}
	return best
}

func one(yes bool) int {
	if yes {
		return 1
	}
	return 0
}

// olderPlace returns a machine for a replica that is no newer than the group's master, or NoMachine.
func (p *planner) olderPlace(g *Group) int {
	older := *g
	older.Unfit = map[int]bool{}
	for i := range p.Machines {
		older.Unfit[i] = g.Unfit[i] || !g.Older[i]
	}
	return p.place(&older)
}

// Strands returns a server that could not replicate from s, not even after a restart, or nil.
func (g *Group) Strands(s *Server) *Server {
	return g.find(func(o Server) bool { return s.Newer && o.ID != s.ID && staying(o) && g.Older[o.Machine] })
}

// makeRoom handles a group that already has a server on every machine with free capacity. It searches breadth-first for a chain of
// server relocations that frees capacity on another machine, and plans the first one.
func (p *planner) makeRoom() {
	var queue []int
	seen := make([]bool, len(p.Machines))
	// visit queues the machines that accept a group, and returns the first that has room.
	visit := func(g *Group) int {
		for m := range p.Machines {
			if !seen[m] && p.accepts(m, g) {
				if p.room(m) > 0 {
					return m
				}
				seen[m], queue = true, append(queue, m)
			}
		}
		return NoMachine
	}
	for i := range p.Groups {
		if slices.Contains(p.NoRoom, p.Groups[i].ID) {
			visit(&p.Groups[i])
		}
	}
	for ; len(queue) > 0; queue = queue[1:] {
		for i := range p.Groups {
			g := &p.Groups[i]
			if s := g.find(func(s Server) bool { return s.Machine == queue[0] && staying(s) }); s != nil && visit(g) != NoMachine {
				p.create(g, p.place(g), s.ID)
				return
			}
		}
	}
}

// spreadServers moves one server out of a shared host or zone, or else from the fullest machine to an emptier one.
func (p *planner) spreadServers() {
	if !p.SpreadServers || len(p.NoRoom) > 0 {
		return
	}
	var best Step
	var most [3]int
	loads := make([]int, len(p.Machines))
	for m := range loads {
		loads[m] = p.load(m, 1)
	}
	for i := range p.Groups {
		g := &p.Groups[i]
		for _, s := range g.Servers {
			if p.drained(s) || s.Leaving {
				continue
			}
			overlap, load, preference := p.overlap(g, s.Machine, s.ID), p.load(s.Machine, -1), 2
			if s.ID == g.Master {
				preference = 1
			}
			for m := range p.Machines {
				if overlap == 0 && (most[0] > 0 || load-loads[m] < most[1]) || p.room(m) <= 0 || !p.accepts(m, g) || p.Machines[m].Sick {
					continue
				}
				if gain := [3]int{overlap - p.overlap(g, m, s.ID), load - loads[m], preference}; slices.Compare(gain[:], most[:]) > 0 {
					best, most = Step{Action: Create, Group: g.ID, Machine: m, Server: s.ID}, gain
				}
			}
		}
	}
	if best.Group != 0 {
		p.Steps = append(p.Steps, best)
	}
}

// spreadMasters plans a chain of switchovers that shifts one master from a machine to another machine with at least two fewer
// masters.
func (p *planner) spreadMasters() {
	if !p.SpreadMasters || len(p.NoRoom) > 0 {
		return
	}
	switchovers := make([][]Step, len(p.Machines)) // by the machine of the current master
	for _, g := range p.Groups {
		master := g.server(g.Master)
		for _, s := range g.Servers {
			if master != nil && s.ID != g.Master && !s.Newer && p.Machines[s.Machine].usable() && !p.Machines[s.Machine].Sick {
				switchovers[master.Machine] = append(switchovers[master.Machine], Step{Action: Promote, Group: g.ID, Machine: s.Machine, Server: s.ID})
			}
		}
	}
	for from := range p.Machines {
		chains := map[int][]Step{from: nil}
		for queue := []int{from}; len(queue) > 0; queue = queue[1:] {
			if p.masters[queue[0]]+2 <= p.masters[from] {
				p.Steps = chains[queue[0]]
				return
			}
			for _, step := range switchovers[queue[0]] {
				if _, seen := chains[step.Machine]; !seen {
					chains[step.Machine], queue = append(slices.Clip(chains[queue[0]]), step), append(queue, step.Machine)
				}
			}
		}
	}
}
