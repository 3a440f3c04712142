package fleet

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"codis/admin/fleet/plan"
	"codis/migrate/failover"
	"codis/migrate/probe"
	"codis/raftstore/topology"
)

// track updates the layout to reflect finished trials, drains, jobs and restarts. It commits at most one change per call.
func (t *term) track(ctx context.Context, v View) error {
	l := v.State.Fleet.Layout
	if l.Trial.Server != "" && t.trial.TryLock() { // the config trial was left over by a previous leader
		defer t.trial.Unlock()
		l.Trial = topology.ConfigTrial{}
		return t.setLayout(ctx, l, "")
	}
	for id, drain := range l.Drains {
		if r, up := v.Reports[id]; v.removed(id) || up && !drain.All && r.Process != drain.Process {
			return t.setLayout(ctx, undrained(l, id), fmt.Sprintf("node %s was restarted or removed, which ends its drain", id))
		}
	}
	for _, j := range v.State.Jobs {
		switch current := l.Task.Running() && j.ID > l.Task.ID; {
		case j.Who != Author:
		case !current && (j.State == topology.JobRunning || j.State == topology.JobPaused):
			return t.commit(ctx, topology.Command{Body: topology.JobSetState{ID: j.ID, State: topology.JobCancelling}})
		case current && j.State.Finished() && j.State != topology.JobDone:
			return t.endTask(ctx, l, j.State, fmt.Sprintf("see CODIS.JOB %d", j.ID))
		}
	}
	if l.Task.Restarting != "" {
		return t.trackRestart(ctx, v)
	}
	return t.trackZones(ctx, v.State)
}

func undrained(l topology.Layout, node string) topology.Layout {
	l.Drains, l.Spread = maps.Clone(l.Drains), true
	delete(l.Drains, node)
	return l
}

// trackRestart advances one server's restart: nodes stop reading from the replica, its node replaces the process, and it
// resynchronizes.
func (t *term) trackRestart(ctx context.Context, v View) error {
	l := v.State.Fleet.Layout
	m, _ := v.State.Fleet.Server(l.Task.Restarting)
	_, up := v.Reports[m.Node]
	switch status := v.Status(m); {
	case m.Phase != topology.ServerMember || v.State.Groups[m.Group].Master == m.Addr || v.restartPostponed(m):
		l.Task.Restarting, l.Task.RunID = "", ""
	case status.Error != "":
		return t.endTask(ctx, l, topology.JobFailed, fmt.Sprintf("server %s on node %s: %s", m.Addr, m.Node, status.Error))
	case !up && (v.gone[m.ID] || v.orphaned(m)), v.stalled[m.ID]:
		return t.endTask(ctx, l, topology.JobFailed, fmt.Sprintf("server %s on node %s has not returned to sync", m.Addr, m.Node))
	case l.Task.RunID == "" && status.RunID != "":
		if _, err := t.cfg.Store.Barrier(ctx, l.Revision); err != nil {
			return err
		}
		l.Task.RunID = status.RunID
	case l.Task.RunID != "" && v.inSync(m) && v.Health[m.Addr].RunID != l.Task.RunID:
		l.Task.Pending = slices.DeleteFunc(slices.Clone(l.Task.Pending), func(id string) bool { return id == m.ID })
		l.Task.Restarting, l.Task.RunID = "", ""
	default:
		return nil
	}
	return t.setLayout(ctx, l, "")
}

// restartPostponed reports whether a server's requested restart has become unsafe because its group has lost redundancy, so that
// MayStop refuses it. The request must then be withdrawn, because no new server is created while it is pending.
func (v View) restartPostponed(m topology.ManagedServer) bool {
	ordered := v.State.Fleet.Task.RunID
	return ordered != "" && v.Status(m).RunID == ordered && v.needed(m, nil)
}

// trackZones sets each server's zone to that of its node.
func (t *term) trackZones(ctx context.Context, s *topology.State) error {
	for _, m := range s.Fleet.Servers {
		g, zone := s.Groups[m.Group], s.Nodes[m.Node].Zone
		if server := recordOf(g, m.Addr); m.Phase == topology.ServerMember && g.Promotion == nil && zone != "" && server.Zone != zone {
			server.Zone = zone
			return t.commit(ctx, topology.Command{ExpectGroupEpoch: g.Epoch, Body: topology.ServerUpdate{Group: g.ID, Server: server}})
		}
	}
	return nil
}

// dispose advances the servers that are in no group toward their removal.
func (t *term) dispose(ctx context.Context, v View) (err error) {
	for _, m := range v.State.Fleet.Servers {
		_, up := v.Reports[m.Node]
		switch {
		case m.Phase == topology.ServerNew:
			err = cmp.Or(t.abandon(ctx, v, m), err)
		case m.Phase == topology.ServerDetached && (up || v.removed(m.Node)) && !v.attached(m): // an operator may have attached it as an external server
			f := t.start(ctx, task{Step: plan.Step{Group: m.Group, Server: m.ID}, chore: "retire"}, func(ctx context.Context) error { return t.retire(ctx, v, m) })
			err = cmp.Or(f.err, err)
		case m.Phase == topology.ServerRetired && (v.Status(m).Removed || v.removed(m.Node)):
			err = cmp.Or(t.advance(ctx, m, topology.ServerForgotten), err)
		}
	}
	return err
}

func (t *term) advance(ctx context.Context, m topology.ManagedServer, to topology.ServerPhase) error {
	return t.commit(ctx, topology.Command{Body: topology.ManagedAdvance{ID: m.ID, To: to, Keep: m.Keep}})
}

// abandon retires a new server that has failed to start, or is no longer wanted.
func (t *term) abandon(ctx context.Context, v View, m topology.ManagedServer) error {
	f := v.State.Fleet
	_, exists := v.State.Groups[m.Group]
	_, up := v.Reports[m.Node]
	_, drained := f.Drains[m.Node]
	wanted := f.Manages(m.Group) || !exists && slices.Contains(f.Task.Add, m.Group)
	failure := v.Status(m).Error
	for step, failed := range t.failed() {
		if step.Server == m.ID && step.chore == "" && !failed.first.IsZero() && failed.last.Sub(failed.first) > failAfter { // e.g. a firewall blocks the server's port
			failure = failed.err.Error()
		}
	}
	if failure == "" && wanted && (up && !drained || f.Task.Restoring()) { // a server that is being loaded outlives its node
		return nil
	}
	if err := t.advance(ctx, m, topology.ServerRetired); err != nil || failure == "" {
		return err
	}
	reason := fmt.Sprintf("server %s failed to start on node %s: %s", m.Addr, m.Node, failure)
	if f.Task.Restoring() {
		reason = fmt.Sprintf("server %s on node %s: %s", m.Addr, m.Node, failure)
	}
	t.failedStarts[m.Addr] = failedStart{node: m.Node, reason: reason, task: f.Task.ID, at: time.Now()}
	t.log.Warn("a new server failed", "reason", reason)
	if v.failsTask(v.siteOf(m)) {
		return t.endTask(ctx, f.Layout, topology.JobFailed, reason)
	}
	return nil
}

// retire marks a detached server to be stopped by its node. It decides only now whether the server's data is redundant, because the
// machine may have been down for a long time.
func (t *term) retire(ctx context.Context, v View, m topology.ManagedServer) error {
	s := v.State
	if g, exists := s.Groups[m.Group]; exists && !m.Keep && !v.orphaned(m) {
		if v.problem(g) != "" && (g.Promotion != nil || v.Health[g.Master].State != probe.StateDown) {
			return nil // wait until the group has a verified master
		}
		verdict := failover.Assess(ctx, s, g.ID, failover.Step{Action: failover.StepDeleteDirectory, Since: m.Detached}, v.Health)
		if m.Keep = verdict.Keep; verdict.Refusal != nil {
			return verdict.Refusal
		}
	}
	// Wait until no node reads from the server or counts it toward durability-replicas.
	if _, err := t.cfg.Store.Barrier(ctx, s.Epoch); err != nil {
		return err
	}
	if v.orphaned(m) {
		_ = send(ctx, s, m, "SHUTDOWN", "NOSAVE") // no node is left to stop the server; ignore the error, since a successful SHUTDOWN closes the connection
	}
	return t.advance(ctx, m, topology.ServerRetired)
}
