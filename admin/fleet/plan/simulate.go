package plan

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
)

// maxSteps bounds the work of one simulation.
const maxSteps = 50_000

// Simulate returns all steps until the cluster has converged, assuming that each succeeds and that unavailable servers return. If
// the layout does not fit, the error describes the shortage. It does not modify c.
func Simulate(c Cluster) ([]Step, error) {
	c = c.recovered()
	return c.converge()
}

// Outcome returns the cluster after the steps of Simulate. It does not modify c.
func Outcome(c Cluster) (Cluster, error) {
	c = c.recovered()
	_, err := c.converge()
	return c, err
}

// converge applies and returns all steps.
func (c *Cluster) converge() ([]Step, error) {
	var steps []Step
	for len(steps) < maxSteps {
		round := Next(*c)
		if len(round.Steps) == 0 && c.handOver() {
			continue
		}
		if len(round.Steps) == 0 && len(round.NoRoom) > 0 {
			return steps, errors.New(c.Shortage(round.NoRoom))
		}
		if len(round.Steps) == 0 {
			return steps, nil
		}
		for _, step := range round.Steps {
			c.apply(step, "planned-"+strconv.Itoa(len(steps)))
			steps = append(steps, step)
		}
	}
	return nil, fmt.Errorf("the change takes more than %d steps; make it in smaller parts", maxSteps)
}

// recovered returns a copy of the cluster in which all transient conditions have passed.
func (c Cluster) recovered() Cluster {
	c.Machines, c.Groups = slices.Clone(c.Machines), slices.Clone(c.Groups)
	for i := range c.Machines {
		c.Machines[i].Stopping = 0
	}
	for i := range c.Groups {
		g := &c.Groups[i]
		g.Problem, g.Servers = "", slices.Clone(g.Servers)
		for j, s := range g.Servers {
			if s.State <= Started {
				g.Servers[j].State = Started
			} else if staying(s) || s.ID == g.Master || s.State == Syncing {
				g.Servers[j].State = Ready
			}
		}
	}
	return c
}

// apply completes a step. id names the server that it creates, if any.
func (c *Cluster) apply(step Step, id string) {
	if step.Action == Rebalance {
		c.Rebalance = false
		for i := range c.Groups {
			c.Groups[i].Empty = c.Groups[i].Remove
		}
		return
	}
	at := slices.IndexFunc(c.Groups, func(g Group) bool { return g.ID == step.Group })
	if at < 0 {
		c.External = c.External[1:]
		return
	}
	g := &c.Groups[at]
	switch s := g.server(step.Server); step.Action {
	case Create:
		if s != nil {
			s.Leaving = true
		}
		g.Servers = append(g.Servers, Server{ID: id, Site: c.Machines[step.Machine].Site, Machine: step.Machine, State: Started})
	case AddGroup, Promote:
		g.Master, s.State = s.ID, Ready
	case Attach, Restart:
		s.State, s.Outdated = Ready, false
	case Detach:
		g.Servers = slices.DeleteFunc(g.Servers, func(s Server) bool { return s.ID == step.Server })
	case DeleteGroup:
		c.Groups = slices.Delete(c.Groups, at, at+1)
	}
}

// shortage is Shortage for one site.
func (c Cluster) shortage(groups []int) string {
	p, missing := newPlanner(c), 0
	var first *Group
	for i := range slices.Backward(c.Groups) {
		if g := &c.Groups[i]; slices.Contains(groups, g.ID) {
			first, missing = g, missing+p.size(g)-g.count(staying)
		}
	}
	nodes, capacity, excluded := 0, 0, ""
	for i, m := range c.Machines {
		switch {
		case m.Problem != "":
			excluded += fmt.Sprintf("; node %s: %s", m.ID, m.Problem)
		case m.Drained:
			excluded += fmt.Sprintf("; node %s is drained", m.ID)
		case first.Unfit[i] && m.Capacity > 0:
			excluded += fmt.Sprintf("; the executable of node %s cannot read the group's data", m.ID)
		case m.Capacity > 0:
			nodes, capacity = nodes+1, capacity+m.Capacity
		}
	}
	drained := first.count(func(s Server) bool { return staying(s) && p.drained(s) && !first.remote })
	need, fix := fmt.Sprintf("group %d needs %d on different nodes", first.ID, p.size(first)), "add a node with --servers"
	if drained > 0 {
		need = fmt.Sprintf("group %d needs %d on nodes that are not drained", first.ID, p.size(first)-drained)
	}
	if nodes >= p.size(first)-drained {
		fix += ", or raise --servers on existing nodes"
	}
	if p.size(first) > c.Replicas+1 && !first.remote {
		need += ", including a temporary replica to keep accepting writes"
		if c.Durability > 0 {
			fix += ", or lower durability-replicas"
		}
	}
	return fmt.Sprintf("no room for %d of the required servers: %s (usable nodes: %d, total capacity: %d%s); %s", missing, need, nodes, capacity, excluded, fix)
}
