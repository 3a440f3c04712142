package failover

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"codis/migrate/internal/safety"
	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/migrate/tasks"
	"codis/raftstore/topology"
)

// recoverEvery is how often the copies of a group are compared while it waits for a server or an operator.
const recoverEvery = 250 * time.Millisecond

// hasRestarted reports whether the process at a server's address differs from the recorded one.
func hasRestarted(h probe.Health, recorded topology.Server) bool {
	return recorded.RunID != "" && h.RunID != "" && h.RunID != recorded.RunID && h.State.Alive() && h.State != probe.StateDenied
}

// waiting is the alarm that explains why a restarted master process is not used yet.
type waiting struct {
	runID string
	alarm Alarm
}

// recoverGroup compares the copies of a group whose master has restarted, and makes the newest one the master.
func (r *reconciler) recoverGroup(ctx context.Context, a action) error {
	s := r.c.store.State()
	g, ok := s.Groups[r.group]
	if !ok || g.Epoch != a.epoch {
		return tasks.ErrStale
	}
	e := r.gather(ctx, s, g)
	master, recorded := e.master(), g.Servers[indexOf(g, g.Master)]
	if master.runID == recorded.RunID {
		return nil // the probe was out of date
	}
	if master.readable() && exposed(master.Replication) { // otherwise it could sync from a former master before it is promoted
		r.suspend(ctx, a)
		e = r.gather(ctx, s, g)
	}
	v := e.judge()
	if v.winner == "" && r.findIdentical(ctx, e) {
		v = e.judge()
	}
	if v.winner == "" {
		r.setWaiting(waiting{runID: e.seen[g.Master].RunID, alarm: e.alarm(v)})
		for _, c := range e.copies {
			if (c.readable() || c.foreign != nil) && exposed(c.Replication) {
				r.suspend(ctx, action{epoch: g.Epoch, addr: c.addr})
			}
		}
		return nil
	}
	err := r.resume(ctx, e, v)
	if err != nil {
		r.setWaiting(waiting{runID: master.runID, alarm: e.alarm(verdict{code: "master-restarted",
			why: fmt.Sprintf("its master %s has restarted, and %s cannot take over: %v", g.Master, v.winner, err)})})
	}
	return stale(err)
}

func (r *reconciler) setWaiting(w waiting) { r.update(func(st *groupState) { st.waiting = w }) }

// resume brings the group back into service with the verdict's winner as its master.
func (r *reconciler) resume(ctx context.Context, e evidence, v verdict) error {
	g, master := e.g, e.master()
	if err := e.survey().check(Step{Action: safety.Promote, Addr: v.winner}).Refusal; err != nil {
		return err
	}
	if err := r.reportRollback(ctx, e, v.rollback); err != nil {
		return err
	}
	server := g.Servers[indexOf(g, g.Master)]
	begin := topology.PromotionBegin{Group: g.ID, Kind: topology.PromotionFailover, From: g.Master, FromRunID: server.RunID, To: v.winner, Reason: v.why}
	switch {
	case v.winner != g.Master:
		if err := r.checkFencesAt(ctx, e.s, g, v.winner); err != nil {
			return err
		}
	case v.rollback != "" || master.Role == redis.RoleReplica:
		begin.Kind = topology.PromotionReplace
	default:
		server.RunID, server.ReplID, server.Version = master.runID, master.ReplID, master.version
		if h := e.seen[g.Master]; e.s.Format >= 5 && h.Known {
			server.Databases = h.Databases
		}
		return r.record(ctx, action{epoch: g.Epoch, server: server, reason: v.why})
	}
	_, err := r.await(ctx, topology.Command{ExpectGroupEpoch: g.Epoch, Body: begin})
	return err
}

// reportRollback raises the alert before the group is served again, so that a leader change cannot lose it.
func (r *reconciler) reportRollback(ctx context.Context, e evidence, text string) error {
	command := topology.Command{ExpectGroupEpoch: e.g.Epoch, Body: topology.GroupRollback{Group: e.g.ID, Evidence: text}}
	switch {
	case text == "" || e.g.Rollback != nil && e.g.Rollback.Evidence == text:
		return nil
	case e.s.Admit(command) != nil:
		r.c.note(ctx, e.g.ID, slog.LevelError, "data was rolled back: "+text)
		return nil
	}
	r.c.log.Error("data was rolled back", "group", e.g.ID, "evidence", text)
	_, err := r.c.propose(ctx, command)
	return err
}

// nowhere is the master address given to a suspended replica; nothing listens on port 0. Unlike REPLICAOF NO ONE, this keeps the
// server from expiring and evicting keys.
const nowhere = "127.0.0.1:0"

// exposed reports whether a server is trying to connect to a master, which would overwrite its data.
func exposed(r redis.Replication) bool {
	return r.Role == redis.RoleReplica && !r.LinkUp && r.MasterAddr != nowhere
}

// protect suspends restarted replicas while the master is unreachable. They may have lost the restart guard, and the master may
// return with less data.
func (d *decision) protect() {
	if d.master.Failures == 0 || d.g.Promotion != nil {
		return
	}
	for _, server := range d.g.Servers {
		if h := d.o.seen[server.Addr]; hasRestarted(h, server) && h.State != probe.StateLoading && exposed(h.Replication) {
			d.add(action{step: stepSuspend, addr: server.Addr})
		}
	}
}

// suspend stops a server from replicating, unless the restart guard already blocks it. Replication is resumed by
// decision.maintainReplica once the group has a master. A failure is only logged, because the next round retries.
func (r *reconciler) suspend(ctx context.Context, a action) error {
	ctx, cancel := context.WithTimeout(ctx, r.c.cfg.StepTimeout)
	defer cancel()
	_, c, err := r.open(ctx, a)
	if err != nil {
		return nil
	}
	defer c.Close()
	if user, err := c.Do(ctx, "CONFIG", "GET", "masteruser"); err == nil && len(user.Array) == 2 && user.Array[1].Text() == guardUser {
		return nil
	}
	if err := r.send(ctx, c, roleChange{epoch: a.epoch, follow: &redis.Target{Addr: nowhere}, confirm: r.unchanged(a)}); err != nil {
		r.c.log.Debug("cannot suspend replication", "group", r.group, "server", a.addr, "error", err)
		return nil
	}
	r.c.log.Warn("replication is suspended until the newest copy is known", "group", r.group, "server", a.addr)
	r.c.cfg.Watcher.Look(a.addr)
	return nil
}

// unchanged returns a function that checks that this node is still the leader and that the group's epoch is still the action's.
func (r *reconciler) unchanged(a action) func(context.Context) error {
	return func(ctx context.Context) error {
		if err := r.c.store.Confirm(ctx); err != nil {
			return err
		}
		if r.c.store.State().Groups[r.group].Epoch != a.epoch {
			return tasks.ErrStale
		}
		return nil
	}
}
