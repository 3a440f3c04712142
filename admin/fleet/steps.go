package fleet

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"

	"codis/admin/fleet/plan"
	"codis/admin/fleet/supervisor"
	"codis/migrate/failover"
	"codis/migrate/redis"
	"codis/raftstore/topology"
)

// execute executes one step. Every step is safe to repeat or to interrupt.
func (t *term) execute(ctx context.Context, v View, c plan.Cluster, step plan.Step) error {
	s := v.State
	m, _ := s.Fleet.Server(step.Server)
	if (step.Action == plan.Restart || step.Action == plan.Detach) && forked(s, m) && v.Health[m.Addr].State.Alive() && !v.orphaned(m) {
		return postponed{errors.New("the former master has not been demoted yet")}
	}
	switch step.Action {
	case plan.Create:
		return t.create(ctx, v, topology.ManagedServer{Node: c.Machines[step.Machine].ID, Group: step.Group, Replaces: step.Server})
	case plan.AddGroup:
		if err := t.makeMaster(ctx, m); err != nil {
			return err
		}
		return t.ops.AddGroup(ctx, m)
	case plan.Attach:
		return t.attach(ctx, s, m)
	case plan.Promote:
		purpose := c.SwitchoverPurpose(step.Group)
		check := failover.Step{Action: failover.StepPromote, Addr: m.Addr, Durable: true, Optional: purpose == plan.Spreading}
		if err := failover.Assess(ctx, s, m.Group, check, v.Health).Refusal; err != nil {
			return postponed{err}
		}
		return t.ops.Promote(ctx, m, Author+" is "+purpose)
	case plan.Restart:
		l := s.Fleet.Layout
		l.Task.Restarting = m.ID // see trackRestart
		return t.setLayout(ctx, l, fmt.Sprintf("group %d: restarting server %s", m.Group, m.Addr))
	case plan.Detach:
		return t.detach(ctx, v, m)
	case plan.Rebalance:
		return t.rebalance(ctx, s)
	default:
		return t.deleteGroup(ctx, s, s.Groups[step.Group])
	}
}

// create gives a new server the lowest free port of its node.
func (t *term) create(ctx context.Context, v View, m topology.ManagedServer) error {
	s := t.cfg.Store.State()
	for port := v.Reports[m.Node].Port; ; port++ {
		m.Addr = net.JoinHostPort(hostOf(s.Nodes[m.Node].Addr), strconv.Itoa(port))
		if _, failed := t.failedStarts[m.Addr]; !failed && !s.UsesAddr(m.Addr) && !slices.Contains(v.Reports[m.Node].Occupied, m.Addr) {
			m.ID, m.Phase = fmt.Sprintf("%d-%s%s", port, strings.ToLower(rand.Text()[:8]), supervisor.IDSuffix(s, m.Group)), topology.ServerNew
			return t.commit(ctx, topology.Command{Body: topology.ManagedAdd{Server: m}})
		}
	}
}

// makeMaster gives the master role to a new server, which starts as a suspended replica.
func (t *term) makeMaster(ctx context.Context, m topology.ManagedServer) error {
	if err := t.cfg.Store.Confirm(ctx); err != nil {
		return err
	}
	return send(ctx, t.cfg.Store.State(), m, "REPLICAOF", "NO", "ONE")
}

// attach adds a server to its group in the topology. The failover controller then starts replication, with fencing against former
// leaders.
func (t *term) attach(ctx context.Context, s *topology.State, m topology.ManagedServer) error {
	if err := send(ctx, s, m, "PING"); err != nil {
		return err
	}
	g := s.Groups[m.Group]
	seen := redis.InspectAll(ctx, []redis.Target{redis.TargetFor(s, g.ID, m.Addr), redis.TargetFor(s, g.ID, g.Master)})
	if err := cmp.Or(seen[0].Err, seen[1].Err); err != nil {
		return err
	}
	databases, _ := s.Databases()
	if _, err := failover.CheckAttach(failover.Attach{Candidate: seen[0].Facts, Master: &seen[1].Facts, Databases: databases, Force: true}); err != nil {
		return err
	}
	return t.commit(ctx, topology.Command{ExpectGroupEpoch: g.Epoch, Body: topology.ServerAttach{Group: g.ID, Server: topology.Server{
		Addr: m.Addr, Zone: s.Nodes[m.Node].Zone, Version: seen[0].Version, Databases: seen[0].Databases,
	}}})
}

func (t *term) detach(ctx context.Context, v View, m topology.ManagedServer) error {
	s, g := v.State, v.State.Groups[m.Group]
	replicas := min(max(s.Fleet.Replicas, int(s.Settings.Int("durability-replicas"))), len(g.Local().Servers)-2)
	if v.orphaned(m) && v.Condition(m) == plan.Unavailable || g.Remote(m.Addr) {
		replicas = 0 // the server could not take over in a failover, so detaching it costs no redundancy
	} else if v.removed(m.Node) {
		replicas = s.Settings.Int("durability-replicas")
	}
	verdict := failover.Assess(ctx, s, g.ID, failover.Step{Action: failover.StepDetach, Addr: m.Addr, Replicas: replicas, Durable: true}, v.Health)
	if verdict.Refusal != nil {
		return postponed{verdict.Refusal}
	}
	return t.commit(ctx, topology.Command{ExpectGroupEpoch: g.Epoch, Body: topology.ManagedAdvance{ID: m.ID, To: topology.ServerDetached, Keep: verdict.Keep}})
}

// forked reports whether a server is a former master that may have writes that were not replicated.
func forked(s *topology.State, m topology.ManagedServer) bool {
	return slices.ContainsFunc(s.Groups[m.Group].Forks, func(f topology.Fork) bool { return f.Addr == m.Addr })
}

func (t *term) rebalance(ctx context.Context, s *topology.State) error {
	for _, id := range slices.Sorted(maps.Keys(s.Jobs)) {
		if j := s.Jobs[id]; !j.State.Finished() {
			text := fmt.Sprintf("job %d is %s, %d of %d slots done: %s", id, j.State, j.Progress.SlotsDone, j.Progress.SlotsTotal, j.Reason)
			return postponed{errors.New(strings.TrimSuffix(text, ": "))}
		}
	}
	if balanced, err := t.ops.Rebalance(ctx, s.Fleet.Task); err != nil || !balanced {
		return err
	}
	l := s.Fleet.Layout
	l.Task.Rebalance = false
	return t.setLayout(ctx, l, "")
}

// deleteGroup deletes a group. It keeps the servers' directories if they still hold keys, such as orphaned keys, which no migration
// moves.
func (t *term) deleteGroup(ctx context.Context, s *topology.State, g topology.Group) error {
	command := topology.Command{ExpectGroupEpoch: g.Epoch, Body: topology.GroupDel{ID: g.ID}}
	if !s.Fleet.Manages(g.ID) {
		err := t.commit(ctx, command)
		for _, server := range g.Servers {
			if err == nil && server.Addr != g.Master {
				_ = failover.Release(ctx, redis.TargetFor(s, g.ID, server.Addr)) // best effort: the group has no data left
			}
		}
		return err
	}
	verdict := failover.Assess(ctx, s, g.ID, failover.Step{Action: failover.StepDeleteGroup}, nil)
	if verdict.Refusal != nil {
		return verdict.Refusal
	}
	if !verdict.Keep {
		command.Body = topology.ManagedGroupDel{GroupDel: topology.GroupDel{ID: g.ID}}
	}
	return t.commit(ctx, command)
}

// recreate takes the next step in giving a lost group a new, empty master. Normal reconciliation then restores its replicas.
func (t *term) recreate(ctx context.Context, v View, c plan.Cluster) error {
	f := v.State.Fleet
	group := f.Task.Add[0]
	switch g, err := v.State.Groups[group], v.checkLost(group); {
	case g.Promotion != nil:
		return nil
	case g.Promoted > f.Task.ID:
		return t.endTask(ctx, f.Layout, topology.JobDone, "")
	case err != nil:
		return t.endTask(ctx, f.Layout, topology.JobFailed, err.Error())
	}
	at := slices.IndexFunc(f.Servers, func(m topology.ManagedServer) bool { return m.Group == group && m.Phase == topology.ServerNew })
	if at < 0 {
		machine := c.Place()
		if machine == plan.NoMachine {
			return errors.New("no node has room for the new master; add a node with --servers")
		}
		return t.create(ctx, v, topology.ManagedServer{Node: c.Machines[machine].ID, Group: group})
	}
	if v.Condition(f.Servers[at]) != plan.Started {
		return nil
	}
	if err := t.makeMaster(ctx, f.Servers[at]); err != nil {
		return err
	}
	return t.ops.Replace(ctx, f.Servers[at])
}
