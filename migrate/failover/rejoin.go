package failover

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"codis/migrate/internal/safety"
	"codis/migrate/position"
	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/migrate/tasks"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// A server that is not connected to its master is overwritten as soon as it connects. So it gets neither REPLICAOF nor the
// restart guard's password before this check (SAFETY F10, F11):
//
//	disconnected ──the master has all of its writes───────────────────────────► connects
//	     ├────────it may have others──► a copy is kept─────────────────────────► connects
//	     │                              └─no room──► small, measured loss──────► connects
//	     │                                           otherwise: resync-blocked
//	     └────────foreign-data, replica-incompatible

// Overwrite describes a server whose data is about to be replaced.
type Overwrite struct {
	Group  int
	Server redis.Target
	// ManagedID is empty unless the server is a managed server with a complete AOF.
	ManagedID string
	// Tail is the end of that AOF, and MasterID the ID of the group's master. If Tail is not nil and the master's AOF contains it, the
	// server has no other writes.
	Tail     *position.Tail
	MasterID string
	// Keys is the number of client keys, and Bytes their size in memory.
	Keys, Bytes int64
	Reason      string
	// Prepare must be called before a snapshot is requested from the server.
	Prepare func(context.Context) error
}

// keepTimeout bounds saving a copy of a server's data before it is overwritten.
const keepTimeout = time.Hour

// rejoin tracks a server process until it is replicating from the current master process.
type rejoin struct {
	runID  string
	master process
	at     time.Time
	// cleared reports that the server's data has been backed up or may be discarded. Until then, the server must not connect to its
	// master.
	cleared bool
	// kept reports that the server's data has been backed up, although it cannot be overwritten yet.
	kept bool
	// alarm is nil unless an operator must act.
	alarm *Alarm
}

// held reports whether a server's current process must not connect to its master.
func (j rejoin) held(g topology.Group, runID string) bool {
	return j.runID == runID && j.master == masterProcess(g) && !j.cleared
}

func (r *reconciler) setRejoin(g topology.Group, c dataCopy, j rejoin) {
	j.runID, j.master, j.at = c.runID, masterProcess(g), time.Now()
	r.updateServer(c.addr, func(s *serverState) { s.rejoin = j })
}

func (r *reconciler) endRejoin(addr string) {
	r.updateServer(addr, func(s *serverState) { s.rejoin = rejoin{} })
}

func (r *reconciler) rejoinOf(g topology.Group, c dataCopy) rejoin {
	if j := r.server(c.addr).rejoin; j.runID == c.runID && j.master == masterProcess(g) {
		return j
	}
	return rejoin{}
}

// checkResync inspects a server and its master.
func (r *reconciler) checkResync(ctx context.Context, v *survey, step Step) Assessment {
	v.seen = r.c.cfg.Watcher.Snapshot()
	v.inspect(ctx, v.g.Master, step.Addr)
	v.readFormats(ctx)
	return v.check(step)
}

// mayConnect reports whether a disconnected replica may be given the credentials for its master. If not, makeFollow handles the
// replica.
func (r *reconciler) mayConnect(ctx context.Context, s *topology.State, g topology.Group, h probe.Health) bool {
	if g.Servers[indexOf(g, h.Addr)].RunID == "" && h.MasterAddr == g.Master {
		return true // CheckAttach has accepted the replica, and its first synchronization is in progress
	}
	v := &survey{s: s, g: g}
	verdict := r.checkResync(ctx, v, Step{Action: safety.Resync, Addr: h.Addr})
	c := v.copies[h.Addr]
	j := r.rejoinOf(g, c)
	switch {
	case errors.Is(verdict.Refusal, safety.ErrUnverified) || c.foreign == nil && !c.readable():
		return false
	case c.mirrors(v.copies[g.Master]), j.cleared && !errors.Is(verdict.Refusal, safety.ErrIncompatible):
		return true
	case verdict.Refusal == nil && !verdict.Keep:
		r.endRejoin(c.addr)
		return true
	}
	r.setRejoin(g, c, rejoin{alarm: j.alarm, kept: j.kept})
	return false
}

// errHeld is returned when a server keeps its data until an operator acts.
var errHeld = errors.New("it is not overwritten")

// resyncRequest is an operator's request to overwrite a server.
type resyncRequest struct{ force bool }

// admit returns nil if a server may be overwritten. It first keeps a copy of the server's data if necessary.
func (r *reconciler) admit(ctx context.Context, v *survey, a action, conn *resp.Client) error {
	step := Step{Action: safety.Resync, Addr: a.addr, Full: a.step == stepRepair, Force: a.request != nil}
	verdict := r.checkResync(ctx, v, step)
	g, c := v.g, v.copies[a.addr]
	switch {
	case errors.Is(verdict.Refusal, safety.ErrUnverified): // the master has changed since the last probe, so this server may have the newest copy
		r.c.cfg.Watcher.Look(g.Master)
		return errors.Join(tasks.ErrStale, verdict.Refusal)
	case errors.Is(verdict.Refusal, safety.ErrIncompatible):
		j := rejoin{alarm: incompatibleAlarm(v, verdict, a.addr), kept: r.rejoinOf(g, c).kept}
		if r.setRejoin(g, c, j); verdict.Keep && !j.kept && r.c.cfg.Keep != nil { // back up its data, because an operator may replace the server rather than upgrade it
			j.kept = r.keep(ctx, v, a, conn, keepReason(verdict.Lost[0], g.Master)) == nil
			r.setRejoin(g, c, j)
		}
		return fmt.Errorf("%w: %w", errHeld, verdict.Refusal)
	case errors.Is(verdict.Refusal, safety.ErrForeign):
		if r.rejoinOf(g, c).cleared {
			return nil // an operator has requested it
		}
		r.setRejoin(g, c, rejoin{}) // decision.identify raises the alarm
		return fmt.Errorf("%w: %w", errHeld, verdict.Refusal)
	case verdict.Refusal != nil:
		return verdict.Refusal
	case !verdict.Keep:
		r.endRejoin(a.addr)
		return nil
	case g.Rollback != nil && g.Remote(a.addr) && a.request == nil && !r.rejoinOf(g, c).cleared:
		r.setRejoin(g, c, rejoin{alarm: rolledBackAlarm(g, verdict, a.addr)})
		return errHeld
	case r.c.cfg.Keep == nil || r.rejoinOf(g, c).cleared:
		r.setRejoin(g, c, rejoin{cleared: true})
		return nil
	}
	r.setRejoin(g, c, rejoin{alarm: r.rejoinOf(g, c).alarm})
	reason := keepReason(verdict.Lost[0], g.Master)
	err := r.keep(ctx, v, a, conn, reason)
	switch dispensable := a.request == nil && verdict.Dispensable || a.request != nil && a.request.force; {
	case err == nil:
	case ctx.Err() != nil || errors.Is(err, tasks.ErrStale):
		return err
	case dispensable:
		r.c.note(ctx, g.ID, slog.LevelWarn, fmt.Sprintf("%s is overwritten without a kept copy (%v), although %s", a.addr, err, reason))
	default:
		alarm := Alarm{Code: "resync-blocked", Server: a.addr,
			Text:   fmt.Sprintf("%s does not rejoin as a replica, because %s, and no copy of its data can be kept (%v)", a.addr, reason, err),
			Advice: "free disk space, raise kept-copy-max-bytes, or allow PSYNC"}.
			WithEvidence(copyLines(verdict, g.Master, a.addr)...).WithChoice("if you accept losing the data that only it has", forceCommand("RESYNC", g.ID, a.addr))
		r.setRejoin(g, c, rejoin{alarm: &alarm})
		return fmt.Errorf("%w: no copy of its data can be kept: %w", errHeld, err)
	}
	r.setRejoin(g, c, rejoin{cleared: true})
	return nil
}

func keepReason(c safety.Copy, master string) string {
	switch {
	case c.Foreign != nil:
		return "it had " + c.Foreign.Whose
	case c.Fork.Measured && !c.Fork.Incomparable:
		return fmt.Sprintf("it was the master and had %d writes that %s lacks", c.Fork.Writes, master)
	case c.Fork.Forced:
		return fmt.Sprintf("it was the master before a forced promotion and may have had writes that %s lacks", master)
	case c.Fork.Exists:
		return fmt.Sprintf("it was the master and may have had writes that %s lacks", master)
	}
	return fmt.Sprintf("it may have had writes that %s lacks", master)
}

func copyLines(a Assessment, addrs ...string) (lines []string) {
	for _, c := range a.Copies {
		for _, addr := range addrs {
			if c.Addr == addr {
				lines = append(lines, c.String())
			}
		}
	}
	return lines
}

func incompatibleAlarm(v *survey, verdict Assessment, addr string) *Alarm {
	master := v.copies[v.g.Master]
	a := Alarm{Code: "replica-incompatible", Server: addr,
		Text:   fmt.Sprintf("%s (%s) cannot load the data of its master %s (%s), so it keeps its own and does not replicate", addr, v.copies[addr].release, master.addr, master.release),
		Advice: "upgrade it to its master's version"}.WithEvidence(copyLines(verdict, master.addr, addr)...)
	if m, managed := managedAt(v.s, addr); managed {
		a.Advice = fmt.Sprintf("install %s on node %s", master.release, m.Node)
		a = a.WithChoice("once that version is installed on every node", []string{"CODIS.SERVER", "RESTART"})
	}
	return &a
}

// keep stores a copy of a server's data, and records that in the history.
//
// A managed server's copy consists of hard links to its AOF. If its node is unreachable or lacks room, the leader fetches a snapshot
// with PSYNC. Writes that need the server for durability-replicas wait meanwhile.
func (r *reconciler) keep(ctx context.Context, v *survey, a action, conn *resp.Client, reason string) error {
	c := v.copies[a.addr]
	o := Overwrite{Group: r.group, Server: redis.TargetFor(v.s, r.group, a.addr), Keys: c.at.Keys, Bytes: c.dataset, Reason: reason}
	resumes := a.step != stepRepair && v.copyOf(v.g.Servers[indexOf(v.g, a.addr)]).Resumes // after a partial resync, the server keeps appending to its AOF
	if m, managed := managedAt(v.s, a.addr); managed && m.RunsWith(c.configFile) && c.at.AOF != nil && c.notDurable == nil && !resumes {
		o.ManagedID = m.ID
		incomparable := slices.ContainsFunc(v.g.Forks, func(f topology.Fork) bool { return v.forkOf(f.Addr).Incomparable })
		if master, managed := managedAt(v.s, v.g.Master); managed && c.foreign == nil && !incomparable {
			o.Tail, o.MasterID = c.at.Tail, master.ID
		}
	}
	o.Prepare = func(ctx context.Context) error {
		if c.Role != redis.RoleReplica || c.LinkUp {
			return nil
		}
		// A replica without a link refuses PSYNC. The pause keeps the server from evicting keys as a master.
		_ = r.pauseWrites(ctx, conn) // the pause expires, or makeFollow lifts it
		return r.send(ctx, conn, roleChange{epoch: a.epoch, standalone: true, confirm: r.unchanged(a)})
	}
	location, err := r.c.cfg.Keep(ctx, o)
	if err == nil && location != "" {
		r.c.note(ctx, r.group, slog.LevelWarn, fmt.Sprintf("the %d keys of %s were kept in %s, because %s", c.at.Keys, a.addr, location, reason))
	}
	v.contained = err == nil && location == "" && o.Tail != nil
	return err
}

// rebootTime is a lower bound for the time that a machine needs to reboot. If a server is back sooner, only its process has restarted, so
// the page cache has preserved the unsynced end of its AOF.
const rebootTime = 5 * time.Second

// hasCompleteAOF reports whether a former master has restarted with everything that it had appended to its AOF.
func (c dataCopy) hasCompleteAOF(f topology.Fork, h probe.Health, now time.Time) bool {
	run, seen := h.Run(f.RunID)
	return seen && c.at.Tail != nil && !c.at.Damaged() && now.Sub(run.At)-c.uptime < rebootTime
}

// makeFollow makes a server a replica of its group's master. A former master's lost writes are counted first.
func (r *reconciler) makeFollow(ctx context.Context, a action) error {
	ctx, cancel := context.WithTimeout(ctx, keepTimeout)
	defer cancel()
	s, c, err := r.open(ctx, a)
	if err != nil {
		return err
	}
	defer c.Close()
	g := s.Groups[r.group]
	v := &survey{s: s, g: g}
	v.inspect(ctx, a.addr)
	before := v.copies[a.addr]
	if before.foreign == nil && !before.readable() {
		return before.unreadable()
	}
	if before.foreign != nil {
		a.fork = nil // the former master may still return
	}
	if a.fork != nil {
		defer r.pauseWrites(ctx, c)()
		now, err := redis.Ask(ctx, c)
		if err != nil {
			return err
		}
		v.measured = measure(ctx, redis.TargetFor(s, g.ID, a.addr), formerMaster{g.ID, *a.fork, now})
	}
	held := r.admit(ctx, v, a, c)
	lossUnknown := v.measured != nil && v.measured.LostBytes < 0
	noSignOfLoss := lossUnknown && v.contained && a.fork.Seen <= a.fork.Offset
	if noSignOfLoss && before.hasCompleteAOF(*a.fork, r.c.cfg.Watcher.Snapshot()[a.addr], time.Now()) {
		v.measured.Note = topology.NoLossFound
	}
	// The divergence point stays in the state until the data is backed up, so that the next leader knows about it.
	if v.measured != nil && (held == nil || errors.Is(held, safety.ErrIncompatible)) {
		if err := r.commitLoss(ctx, *v.measured); err != nil {
			return err
		}
	}
	if held != nil {
		if errors.Is(held, errHeld) && exposed(before.Replication) {
			r.suspend(ctx, a)
		}
		return held
	}
	if err := r.follow(ctx, s, a, v.copies[a.addr]); err != nil {
		return err
	}
	r.c.log.Info("reconfigured a server as a replica", "group", g.ID, "server", a.addr, "master", g.Master, "reason", a.reason)
	r.c.cfg.Watcher.Look(a.addr)
	if a.fork == nil && !before.awaitsLeader(s, g) {
		r.noteOnce(ctx, a.addr, slog.LevelWarn, fmt.Sprintf("server %s reconfigured as a replica of %s: %s", a.addr, g.Master, a.reason))
	}
	return nil
}

// repoint moves a replica to a master that has just been promoted, if it needs no kept copy. Durable writes are waiting for it, so
// it awaits no probe and prepares concurrently. makeFollow handles a replica that it leaves alone.
func (r *reconciler) repoint(ctx context.Context, s *topology.State, g topology.Group, h probe.Health) {
	ctx, cancel := context.WithTimeout(ctx, r.c.cfg.StepTimeout)
	defer cancel()
	var prepare sync.WaitGroup
	var admitted bool
	var login topology.Credentials
	prepare.Go(func() { admitted = r.mayConnect(ctx, s, g, h) })
	prepare.Go(func() { login = r.login(ctx, s, g) })
	runID := ""
	c, err := redis.Dial(ctx, redis.TargetFor(s, g.ID, h.Addr))
	if err == nil {
		defer c.Close()
		runID, err = redis.AskRunID(ctx, c)
	}
	if prepare.Wait(); err != nil || !admitted || runID != h.RunID || runID == masterProcess(g).runID {
		return
	}
	if r.replicateFrom(ctx, c, g.ID, redis.TargetFor(s, g.ID, g.Master), login, g.Epoch) == nil {
		r.c.log.Info("reconfigured a server as a replica", "group", g.ID, "server", h.Addr, "master", g.Master, "reason", "durable writes need it")
	}
}

// awaitsLeader reports whether a server is merely waiting for the leader's permission to replicate. Managed servers always start
// with replication suspended.
func (c dataCopy) awaitsLeader(s *topology.State, g topology.Group) bool {
	return c.MasterAddr == nowhere && s.Fleet.Manages(g.ID)
}

// follow sends REPLICAOF to the process that admit has approved. It reconnects first, because the backup may have taken a long
// time.
func (r *reconciler) follow(ctx context.Context, s *topology.State, a action, approved dataCopy) error {
	ctx, cancel := context.WithTimeout(ctx, 2*r.c.cfg.StepTimeout)
	defer cancel()
	_, c, err := r.open(ctx, a)
	if err != nil {
		return err
	}
	defer c.Close()
	g := s.Groups[r.group]
	master := redis.TargetFor(s, g.ID, g.Master)
	now, err := redis.AskRunID(ctx, c)
	source := queryMember(ctx, master)
	if err != nil || now != approved.runID || source.runID != masterProcess(g).runID {
		return errors.Join(tasks.ErrStale, err)
	}
	if approved.LinkUp && approved.MasterAddr == g.Master && approved.ReplID != source.ReplID { // REPLICAOF would keep the link to the wrong server
		if _, err := c.Do(ctx, "CLIENT", "KILL", "TYPE", "master"); err != nil {
			return redis.Explain(a.addr, err)
		}
	}
	other := groupOfLabel(s, approved.label)
	// The server may have applied an abandoned promotion, so use the group's epoch, which is higher than that of any such
	// promotion.
	if a.login == nil {
		a.login = new(r.login(ctx, s, g))
	}
	err = r.replicateFrom(ctx, c, g.ID, master, *a.login, g.Epoch)
	if f := (*fenced)(nil); errors.As(err, &f) && g.Remote(a.addr) && s.IsSuccessorEpoch(f.stored) && !r.isTampered(ctx, c, f.stored) {
		return fmt.Errorf("server %s belongs to a site that has taken over: %w", a.addr, err)
	} else if errors.As(err, &f) && (other != 0 && other != g.ID || a.request != nil && r.isForeignEpoch(ctx, f.stored) || r.isTampered(ctx, c, f.stored)) {
		err = r.replicateFrom(ctx, c, g.ID, master, *a.login, f.stored)
	} else if errors.As(err, &f) && r.isForeignEpoch(ctx, f.stored) {
		r.noteOnce(ctx, a.addr, slog.LevelWarn, fmt.Sprintf(
			"server %s cannot become a replica of %s: its epoch %d was set by another cluster; to replace its data, run CODIS.GROUP RESYNC %d %s", a.addr, g.Master, f.stored, g.ID, a.addr))
	}
	if err == nil {
		_, _ = c.Do(ctx, "CLIENT", "UNPAUSE") // a pause would delay replicated writes; if this fails, the pause expires anyway
	}
	return err
}

// Resync names a server that an operator wants to replicate from its group's master.
type Resync struct {
	Group int
	Addr  string
	// Force overwrites the server's data even if it cannot be backed up or belongs to another group.
	Force bool
}

// Resync makes a server a replica even if the controller would not overwrite it automatically. It backs up the server's data first.
// It must be called on the leader.
func (c *Controller) Resync(ctx context.Context, p Resync) error {
	r, s, err := c.leadingWith(ctx, p.Group)
	if err != nil {
		return err
	}
	g := s.Groups[p.Group]
	switch {
	case indexOf(g, p.Addr) < 0:
		return &topology.Error{Code: topology.CodeNoServer, Message: fmt.Sprintf("group %d has no server %s", g.ID, p.Addr), Hint: "see CODIS.GROUPS"}
	case p.Addr == g.Master:
		return &topology.Error{Code: topology.CodeBadArg, Message: fmt.Sprintf("server %s is the master of group %d", p.Addr, g.ID), Hint: "specify a replica"}
	}
	if f := inspectCopy(ctx, s, g, p.Addr).foreign; f != nil && f.Group != 0 && !p.Force {
		return &topology.Error{Code: topology.CodeBusy, Message: fmt.Sprintf("server %s has %s", p.Addr, f.Whose), Hint: "start it at its own address, or use FORCE if that group does not need it"}
	}
	return r.makeFollow(ctx, action{step: stepFollow, epoch: g.Epoch, addr: p.Addr, fork: forkOf(g, p.Addr), reason: "an operator requested it", request: &resyncRequest{force: p.Force}})
}
