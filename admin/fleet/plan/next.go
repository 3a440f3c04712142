package plan

import (
	"cmp"
	"fmt"
	"slices"
)

// Round is the result of Next. The cluster has converged if all fields are empty.
type Round struct {
	Steps []Step
	// Waiting describes temporary conditions that the planner is waiting on.
	Waiting []string
	// NoRoom lists the groups that need another server, for which no machine has room.
	NoRoom []int
}

// Converged reports whether nothing is left to do.
func (r Round) Converged() bool { return len(r.Steps)+len(r.Waiting)+len(r.NoRoom) == 0 }

// planner is the working state of Next.
type planner struct {
	Cluster
	Round
	// The used and masters slices hold the number of servers and the number of masters on each machine.
	used, masters []int
	// syncing is set while a full sync of a group with slots is in progress or planned.
	syncing bool
	// restarting is the ID of the group that a rolling restart is currently working on.
	restarting int
}

// next is Next for one site.
func next(c Cluster) Round {
	p := newPlanner(c)
	// Plan the groups with the fewest copies first, because only one full sync runs at a time.
	for _, urgent := range []bool{true, false} {
		for i := range c.Groups {
			if g := &c.Groups[i]; !g.Busy && urgent == (g.count(func(s Server) bool { return s.State == Ready }) == 1) {
				p.group(g)
			}
		}
	}
	for _, m := range c.Machines {
		if m.Stopping > 0 && m.Problem == "" {
			p.Waiting = append(p.Waiting, "node "+m.ID+" is stopping a server")
		}
	}
	for _, stage := range []func(){p.makeRoom, p.slots, p.spreadServers, p.spreadMasters} {
		if len(p.Steps)+len(p.Waiting) == 0 && !slices.ContainsFunc(c.Groups, func(g Group) bool { return g.Busy }) {
			stage()
		}
	}
	return p.Round
}

func newPlanner(c Cluster) *planner {
	p := &planner{Cluster: c, used: make([]int, len(c.Machines)), masters: make([]int, len(c.Machines))}
	for i, m := range c.Machines {
		p.used[i] = m.Stopping
	}
	for _, g := range c.Groups {
		for _, s := range g.Servers {
			p.syncing = p.syncing || s.State < Ready && !g.Empty && g.Problem == ""
			if p.restarting == 0 && outdated(s) {
				p.restarting = g.ID
			}
			if s.Machine == NoMachine {
				continue
			}
			p.used[s.Machine]++
			if s.ID == g.Master {
				p.masters[s.Machine]++
			}
		}
	}
	return p
}

func (p *planner) step(action Action, g *Group, s *Server) {
	p.Steps = append(p.Steps, Step{Action: action, Group: g.ID, Machine: s.Machine, Server: s.ID})
	if action == Promote || action == AddGroup {
		p.masters[s.Machine]++
	}
}

func (p *planner) drained(s Server) bool {
	return s.Machine != NoMachine && p.Machines[s.Machine].Drained
}

// size returns how many servers a group needs. It gets a temporary replica if a restart or reboot would otherwise leave
// it without a master, or with too few replicas to acknowledge writes.
func (p *planner) size(g *Group) int {
	size, essential := p.Replicas+1, p.Durability+1+g.count(func(s Server) bool { return staying(s) && p.drained(s) })
	if g.remote {
		size, essential = g.copies, 0
	}
	if g.Remove && (g.Empty || !g.remote) { // a job may be waiting for a remote copy
		size = min(size, g.count(staying))
	}
	if g.ID == p.restarting && !g.remote {
		essential++
	}
	return max(size, essential)
}

// group plans the next step of one group.
func (p *planner) group(g *Group) {
	if g.Problem != "" && (!g.remote || g.copies+len(g.Servers) > 0) {
		p.Waiting = append(p.Waiting, fmt.Sprintf("group %d: %s", g.ID, g.Problem))
		return
	}
	master := g.server(g.Master)
	mustMove := master != nil && (master.Leaving || p.drained(*master))
	missing := p.size(g) - g.count(staying)
	started := g.find(func(s Server) bool { return s.State == Started })
	lost := g.find(func(s Server) bool {
		return s.Machine == NoMachine && (s.State == Unavailable || s.ID != g.Master && p.cannotReplace(g))
	})
	// A former master may be unable to sync until it runs the new version too.
	unready := g.find(func(s Server) bool { return staying(s) && s.State != Ready && !(s.Outdated && s.State == Behind) })
	// A newer master would leave the older servers behind, so a temporary replica of their version takes over if there is room for one.
	candidate := p.successor(g, Ready)
	strands := mustMove && candidate != nil && g.Strands(candidate) != nil
	awaited := g.find(func(s Server) bool { return s.State < Ready && staying(s) && g.Older[s.Machine] })
	switch {
	case strands && awaited == nil && p.olderPlace(g) != NoMachine:
		if !p.syncing {
			p.create(g, p.olderPlace(g), "")
		}
	case mustMove && candidate != nil && !(strands && awaited != nil):
		p.step(Promote, g, candidate)
	case lost != nil:
		p.step(Detach, g, lost)
	case started != nil && g.Master != "":
		p.step(Attach, g, started)
	case missing > 0:
		p.grow(g, missing)
	case g.Master == "" && g.count(func(s Server) bool { return s.State == Starting }) == 0 && p.successor(g, Started) != nil:
		p.step(AddGroup, g, p.successor(g, Started))
	case unready != nil && g.remote && missing < 0 && unready.State != Starting: // spare the link its full sync
		// Keep a former master, whose lost writes are counted and saved when it rejoins.
		p.step(Detach, g, cmp.Or(g.find(func(s Server) bool { return staying(s) && s.State > Started && s.State != Ready && !s.Forked }), unready))
	case unready != nil:
		p.wait(g, unready)
	case g.ID == p.restarting:
		p.restart(g)
	default:
		p.shrink(g, -missing)
	}
}

// cannotReplace reports whether a group must give up the running replica of a removed node: no machine has room for another one,
// and writes do not need it.
func (p *planner) cannotReplace(g *Group) bool {
	ready := g.count(func(s Server) bool { return s.Machine != NoMachine && s.State == Ready })
	return g.count(func(s Server) bool { return s.State < Ready }) == 0 && (g.remote || ready > p.Durability) && p.place(g) == NoMachine
}

func (p *planner) wait(g *Group, s *Server) {
	state := s.State
	if state == Started { // report it as starting: it is waiting for the other servers of its new group
		state = Starting
	}
	p.Waiting = append(p.Waiting, fmt.Sprintf("group %d: the server on %s is %s", g.ID, p.name(s.Machine), state))
}

// successor returns the best promotion candidate among the group's servers in the given state, or nil if there is none.
func (p *planner) successor(g *Group, state State) (best *Server) {
	cost := func(s Server) []int {
		return []int{one(p.Machines[s.Machine].Sick), one(s.Newer), p.masters[s.Machine]}
	}
	for i, s := range g.Servers {
		if s.ID == g.Master || s.State != state || s.Leaving || p.drained(s) {
			continue
		}
		if best == nil || slices.Compare(cost(s), cost(*best)) < 0 {
			best = &g.Servers[i]
		}
	}
	return best
}

// grow adds the missing servers to a group. A group without slots gets them all at once. Otherwise only one server is added at a
// time in the whole cluster.
func (p *planner) grow(g *Group, missing int) {
	if !g.Empty {
		if s := g.find(func(s Server) bool { return s.State < Ready }); s != nil {
			p.wait(g, s)
		}
		if p.syncing {
			return // another full sync is in progress, and the round already reports it
		}
		missing = 1
	}
	grown := *g
	for range missing {
		machine := p.place(&grown)
		if machine == NoMachine {
			p.NoRoom = append(p.NoRoom, g.ID)
			return
		}
		p.create(g, machine, "")
		grown.Servers = append(slices.Clip(grown.Servers), Server{Machine: machine})
	}
}

func (p *planner) create(g *Group, machine int, replaces string) {
	p.step(Create, g, &Server{ID: replaces, Machine: machine})
	p.used[machine]++
	p.syncing = p.syncing || !g.Empty
}

// restart restarts the replicas of a complete group, and then demotes its master so that it can be restarted too.
func (p *planner) restart(g *Group) {
	next := g.find(func(s Server) bool { return outdated(s) && s.State == Behind })
	if next == nil {
		next = g.find(func(s Server) bool { return outdated(s) && s.ID != g.Master })
	}
	switch {
	case p.syncing:
		p.Waiting = append(p.Waiting, fmt.Sprintf("group %d: waiting for another full sync", g.ID))
	case next != nil:
		p.step(Restart, g, next)
		p.syncing = true
	default:
		// planner.size ensures that a candidate exists. Choose the oldest server, which is never the temporary replica.
		p.step(Promote, g, g.find(func(s Server) bool { return s.ID != g.Master && staying(s) && !p.drained(s) }))
	}
}

// shrink removes a leaving or surplus replica from a complete group.
func (p *planner) shrink(g *Group, surplus int) {
	if s := g.find(func(s Server) bool { return staying(s) && s.State != Ready }); s != nil {
		p.wait(g, s)
		return
	}
	worst := g.find(func(s Server) bool { return s.Leaving && s.ID != g.Master })
	if worst == nil && surplus > 0 {
		cost := func(s Server) []int {
			return []int{one(p.drained(s)), p.overlap(g, s.Machine, s.ID), p.load(s.Machine, 0)}
		}
		for i, s := range g.Servers {
			if s.ID != g.Master && (worst == nil || slices.Compare(cost(s), cost(*worst)) >= 0) {
				worst = &g.Servers[i]
			}
		}
	}
	if worst != nil {
		p.step(Detach, g, worst)
	}
}

// slots distributes the slots once the new groups are complete, and then deletes the emptied groups. Deleting them may free
// capacity that the remaining groups need.
func (p *planner) slots() {
	if p.remote || slices.ContainsFunc(p.Groups, func(g Group) bool { return g.Empty && !g.Remove && slices.Contains(p.NoRoom, g.ID) }) {
		return
	}
	if p.Rebalance {
		p.Steps = append(p.Steps, Step{Action: Rebalance})
		return
	}
	for _, id := range p.External {
		p.Steps = append(p.Steps, Step{Action: DeleteGroup, Group: id})
	}
	for _, g := range p.Groups {
		if g.Remove {
			p.Steps = append(p.Steps, Step{Action: DeleteGroup, Group: g.ID})
		}
	}
}
