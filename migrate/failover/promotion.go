package failover

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"codis/migrate/fence"
	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/migrate/tasks"
	"codis/raftstore/topology"
	"codis/router/bytesize"
	"codis/router/resp"
)

// Result is the outcome of a promotion.
type Result struct {
	// Err is the reason why the promotion was aborted, or nil if it succeeded.
	Err error
	// Pause is how long the group's requests were paused.
	Pause time.Duration
	// Note is a message for the operator, such as a description of the lost writes. It may be empty.
	Note string
	// LostBytes is a lower bound on the acknowledged writes that were lost, in bytes of the replication stream. It is -1 if no
	// bound is known before the old master returns.
	LostBytes int64
}

// promotion executes the group's current promotion. A previous leader may have started it, so every step must be idempotent.
func (r *reconciler) promotion(ctx context.Context, _ action) error {
	s, group := r.c.store.State(), r.group
	g, ok := s.Groups[group]
	if !ok || g.Promotion == nil {
		return tasks.ErrStale
	}
	t := &promoting{run: r, s: s, g: g, Promotion: *g.Promotion, began: time.Now()}
	if age := time.Since(time.UnixMilli(t.At)); age > 0 {
		t.began = t.began.Add(-age)
	}
	t.from = g.Servers[indexOf(g, t.From)]
	t.durations.last = t.began
	t.durations.done("begin")
	defer t.close()
	patience := t.patience()
	limit, cancel := context.WithTimeout(ctx, barrierLimit(s)+patience+3*r.c.cfg.StepTimeout)
	defer cancel()
	result := Result{}
	var done topology.PromotionDone
	err := t.change(limit, patience)
	if err == nil {
		done, err = t.outcome(ctx)
	}
	if err == nil {
		result = Result{Pause: time.Since(t.began), Note: done.Remarks(), LostBytes: t.lost(done.Fork)}
		done.PauseMS = result.Pause.Milliseconds()
		r.remember(t.Epoch, result) // store the result before the commit wakes the waiters
		_, err = r.c.propose(ctx, topology.Command{Who: t.Who, Body: done})
		if err != nil {
			return fmt.Errorf("%s: complete promotion %d: %w", t.describe(), t.Epoch, err)
		}
		result.Pause = time.Since(t.began)
		t.durations.done("commit")
		level := slog.LevelInfo
		if t.Kind != topology.PromotionSwitchover {
			level = slog.LevelWarn // writes may have been lost
		}
		r.c.log.Log(ctx, level, "promoted a new master", "group", group, "epoch", t.Epoch, "kind", string(t.Kind), "from", t.From, "to", t.To,
			"held", result.Pause.Round(time.Millisecond), "steps", t.durations.String(), "note", result.Note)
		r.remember(t.Epoch, result)
		t.finish(ctx, done.Fork != nil)
		return nil
	}
	if ctx.Err() != nil || t.applied {
		return err // retried by this or the next leader, which aborts the promotion if the candidate is down by then
	}
	r.remember(t.Epoch, Result{Err: err})
	if _, abandoned := r.c.propose(ctx, topology.Command{Who: t.Who, Body: topology.PromotionAbandon{Group: group, Epoch: t.Epoch, Reason: err.Error()}}); abandoned != nil {
		return fmt.Errorf("%s: %w; aborting also failed: %w", t.describe(), err, abandoned)
	}
	return fmt.Errorf("%s: %w", t.describe(), err)
}

// remember stores a promotion's result for await.
func (r *reconciler) remember(epoch uint64, result Result) {
	r.update(func(st *groupState) { st.result, st.resultEpoch = result, epoch })
}

// barrierLimit returns a timeout that lets a barrier outlast the lease of a node that has failed to drain.
func barrierLimit(s *topology.State) time.Duration {
	return 2*s.Settings.Duration("lease") + s.Settings.Duration("backend-timeout") + time.Second
}

// promoting is the working state of a promotion.
type promoting struct {
	run *reconciler
	s   *topology.State
	g   topology.Group
	topology.Promotion
	from      topology.Server // the old master, as recorded
	began     time.Time
	durations durations

	unreachable []string // nodes without a lease
	candidate   *resp.Client
	early       *resp.Client // connection to a switchover's old master, dialed during the barrier
	old         *resp.Client // the same connection, once catchUp has taken it
	paused      bool
	applied     bool   // the candidate has applied this promotion
	before      member // the candidate before its promotion
	keys        int64  // its key count at that time
	raised      string // describes any change to the candidate's maxmemory, for Result.Note
}

func (t *promoting) describe() string {
	return fmt.Sprintf("%s of group %d from %s to %s", t.Kind, t.g.ID, t.From, t.To)
}

func (t *promoting) close() {
	t.resume()
	if t.old != nil {
		t.old.Close()
	}
	t.closeEarly()
}

// resume lifts the old master's write pause before it expires.
func (t *promoting) resume() {
	if t.paused {
		_ = t.old.Undo(context.Background(), []string{"CLIENT", "UNPAUSE"})
		t.paused = false
	}
}

func (t *promoting) target(addr string) redis.Target { return redis.TargetFor(t.s, t.g.ID, addr) }

// change makes the candidate the master.
func (t *promoting) change(ctx context.Context, patience time.Duration) error {
	if err := t.barrier(ctx); err != nil {
		return err
	}
	t.awaitOldMaster(ctx, patience)
	t.durations.done("barrier")
	ctx, cancel := context.WithTimeout(ctx, 2*t.run.c.cfg.StepTimeout)
	defer cancel()
	if t.candidate == nil {
		var err error
		if t.candidate, err = redis.Dial(ctx, t.target(t.To)); err != nil {
			return err
		}
	}
	if err := t.disconnectCandidate(ctx); err != nil {
		return err
	}
	if err := t.disconnectOthers(ctx); err != nil {
		return err
	}
	t.durations.done("close connections")
	if done, err := t.isDone(ctx); err != nil {
		return err
	} else if !done {
		if err := t.check(ctx); err != nil {
			return err
		}
		t.durations.done("offsets")
		if err := t.promote(ctx); err != nil {
			// The candidate may have applied the role change despite the error. Abort only if it has not.
			if t.candidate.Close(); errors.Is(err, errFenced) || errors.Is(err, errUnsent) || !t.hasApplied(ctx) {
				return fmt.Errorf("promote: %w", err)
			}
		}
	}
	t.applied = true
	t.durations.done("promote")
	return nil
}

// barrier waits until all nodes have drained. For a switchover it also dials both servers in the meantime, which shortens the
// pause.
func (t *promoting) barrier(ctx context.Context) error {
	var dials sync.WaitGroup
	var candidateErr error
	dialing, cancel := context.WithTimeout(ctx, t.run.c.cfg.StepTimeout)
	defer cancel()
	if t.Kind == topology.PromotionSwitchover {
		dials.Go(func() { t.candidate, candidateErr = redis.Dial(dialing, t.target(t.To)) })
		dials.Go(func() { t.early, _ = redis.Dial(dialing, t.target(t.From)) }) // catchUp dials again if this fails
	}
	began := time.Now()
	// If the link to another site fails now, abort before clients get errors. A promotion that is already late must finish.
	if limit := t.began.Add(t.s.Settings.Duration("hold-deadline") * 3 / 4); t.Kind == topology.PromotionSwitchover && len(t.s.SiteNames()) > 1 && began.Before(limit) {
		ctx, cancel = context.WithDeadline(ctx, limit)
		defer cancel()
	}
	unreachable, err := t.run.c.store.Barrier(ctx, t.Epoch)
	dials.Wait()
	if time.Since(began) >= minIdleTimeout && candidateErr == nil {
		t.closeEarly()
	}
	if err != nil {
		return fmt.Errorf("wait for all nodes: %w", err)
	}
	for _, node := range unreachable {
		t.unreachable = append(t.unreachable, node.ID)
	}
	return candidateErr
}

// minIdleTimeout is the shortest idle timeout that a server can be configured with.
const minIdleTimeout = time.Second

// closeEarly closes the connections that barrier has dialed. Later steps dial again.
func (t *promoting) closeEarly() {
	for _, c := range []**resp.Client{&t.candidate, &t.early} {
		if *c != nil {
			(*c).Close()
			*c = nil
		}
	}
}

// disconnectCandidate closes all node connections on the candidate. They are idle, because every node has drained. But if the
// candidate was the master earlier, writes that a node abandoned then may still be in flight.
func (t *promoting) disconnectCandidate(ctx context.Context) error {
	_, err := t.candidate.EndNamed(ctx, func(name string) bool { _, ours := fence.ParseOwner(name); return ours })
	if err != nil {
		return fmt.Errorf("close node connections: %w", redis.Explain(t.To, err))
	}
	return nil
}

// disconnectOthers closes the connections of unreachable nodes on the group's other servers. Replicas get a short timeout, because
// clients are waiting and an unresponsive replica is queried again before it is used.
func (t *promoting) disconnectOthers(ctx context.Context) error {
	if len(t.unreachable) == 0 {
		return nil
	}
	var all sync.WaitGroup
	var closed atomic.Int64
	var atMaster error
	site := t.g.Servers[indexOf(t.g, t.To)].Site
	for _, server := range t.g.Servers {
		switch {
		case server.Addr == t.To || server.Addr == t.From && t.Kind.Abandons():
		case server.Addr == t.From:
			all.Go(func() { atMaster = t.disconnectAt(ctx, server.Addr, &closed) })
		case server.Site == site: // the link to another site may be down, and a remote replica is never promoted without another barrier
			all.Go(func() {
				ctx, cancel := context.WithTimeout(ctx, t.run.c.cfg.StepTimeout/4)
				defer cancel()
				_ = t.disconnectAt(ctx, server.Addr, &closed)
			})
		}
	}
	all.Wait()
	t.run.c.log.Warn("closed connections of unreachable nodes", "group", t.g.ID, "nodes", t.unreachable, "connections", closed.Load())
	return atMaster
}

// disconnectAt closes the connections of unreachable nodes on one server, and adds their number to closed.
func (t *promoting) disconnectAt(ctx context.Context, addr string, closed *atomic.Int64) error {
	n, err := redis.EndConnections(ctx, t.target(addr), t.unreachable)
	closed.Add(int64(n))
	return err
}

// isDone reports whether the candidate has already applied this promotion.
func (t *promoting) isDone(ctx context.Context) (bool, error) {
	f, err := redis.Ask(ctx, t.candidate)
	if err != nil {
		return false, err
	}
	redis.AskReserved(ctx, t.candidate, &f)
	t.before, t.keys = memberFrom(f, nil), f.ClientKeys()
	if f.Role != redis.RoleMaster {
		return false, nil
	}
	stored, err := t.epochAt(ctx, t.candidate)
	return stored == t.Epoch, err
}

// hasApplied checks on a new connection whether the candidate has applied this promotion.
func (t *promoting) hasApplied(ctx context.Context) bool {
	c, err := redis.Dial(ctx, t.target(t.To))
	if err != nil {
		return false
	}
	t.candidate = c
	stored, err := t.epochAt(ctx, c)
	return err == nil && stored == t.Epoch
}

// keptItsData reports whether the promoted candidate still has the stream and offset that were checked. It may have synchronized
// with a restarted master just before its promotion.
func (t *promoting) keptItsData(now redis.Facts) bool {
	if now.ReplID == t.before.ReplID { // it was already a master
		return now.ReplID2 == t.before.ReplID2
	}
	// A replica that has loaded an AOF reports offset 1, although its stream is empty.
	return now.ReplID2 == t.before.ReplID && (now.Offset2 >= t.before.Offset || t.before.NeverUp && t.before.Offset == 1)
}

// origin returns the stream and offset at which the candidate was promoted. It returns nil if the candidate was already a master,
// because it may have accepted writes since it left that stream.
func (t *promoting) origin(now redis.Facts) *topology.Origin {
	here := t.before.Role == redis.RoleReplica && now.ReplID2 == t.before.ReplID
	byLeaderBefore := t.before.ReplID == now.ReplID && now.ReplID2 == t.from.ReplID && !t.Force
	if t.Kind == topology.PromotionReplace || now.ReplID2 == "" || !here && !byLeaderBefore {
		return nil
	}
	return &topology.Origin{ReplID: now.ReplID2, Offset: now.Offset2}
}

// persistRole saves the candidate's new role in its config file before nodes use it. Otherwise, if it crashed and restarted from
// the old file, it would replicate from the old master and discard its writes. A server that has no config file or forbids CONFIG
// is promoted anyway; see decision.unpersisted.
func (t *promoting) persistRole(ctx context.Context) error {
	replies, err := t.run.awaitDisk(ctx, t.candidate, []string{"CONFIG", "REWRITE"})
	if err == nil && replies[0].Err() != nil {
		t.run.c.log.Warn("cannot persist the master's role", "group", t.g.ID, "server", t.To, "reason", replies[0].Err())
	}
	return err
}

// outcome inspects the promoted candidate, and returns the command that completes the promotion.
func (t *promoting) outcome(ctx context.Context) (topology.PromotionDone, error) {
	defer t.durations.done("persist its role")
	err := t.persistRole(ctx)
	ctx, cancel := context.WithTimeout(ctx, 2*t.run.c.cfg.StepTimeout)
	defer cancel()
	var f redis.Facts
	if err == nil {
		f, err = redis.Ask(ctx, t.candidate)
	}
	if err != nil {
		return topology.PromotionDone{}, fmt.Errorf("inspect the promoted server: %w", redis.Explain(t.To, err))
	}
	if f.Role != redis.RoleMaster {
		return topology.PromotionDone{}, fmt.Errorf("server %s: it was promoted, but reports being a replica of %s", t.To, f.MasterAddr)
	}
	if t.Kind != topology.PromotionReplace && !t.Force && !t.keptItsData(f) {
		t.applied = false // abort instead of retrying
		return topology.PromotionDone{}, fmt.Errorf("server %s: it lost data during the promotion: it was at offset %d of %s, but was promoted at %d of %s",
			t.To, t.before.Offset, shortID(t.before.ReplID), f.Offset2, shortID(f.ReplID2))
	}
	done := topology.PromotionDone{Group: t.g.ID, Epoch: t.Epoch,
		Server: topology.Server{Addr: t.To, Version: f.Version, RunID: f.RunID, ReplID: f.ReplID}}
	if t.s.Format >= 5 {
		done.Server.Databases = t.run.c.cfg.Watcher.Snapshot()[t.To].Databases
	}
	done.Origin = t.origin(f)
	done.Fork, done.Note = t.fork(ctx, f)
	if done.Fork != nil && t.s.Format >= topology.EventFormat {
		done.Estimate, done.Note = done.Note, ""
	}
	done.Note += t.raised + t.olderReplicas(f)
	if t.Kind == topology.PromotionReplace || t.Force {
		done.Note += t.functions(ctx)
	}
	done.Note = strings.TrimPrefix(done.Note, "; ")
	return done, nil
}

// olderReplicas warns about servers that may reject the new master's commands.
func (t *promoting) olderReplicas(master redis.Facts) (note string) {
	seen := t.run.c.cfg.Watcher.Snapshot()
	for _, server := range t.g.Servers {
		if h := seen[server.Addr]; server.Addr != t.To && h.Version != "" && h.OlderThan(master.Capabilities) {
			note += fmt.Sprintf("; warning: %s is older than the new master and may diverge, upgrade it", server.Addr)
		}
	}
	return note
}

// functions copies the other groups' function libraries to a master that may lack them, and returns a message for the operator.
// Clients cannot load functions while the group is paused. A failure is not fatal, because the group needs a master regardless.
func (t *promoting) functions(ctx context.Context) string {
	seen := t.run.c.cfg.Watcher.Snapshot()
	sources := slices.DeleteFunc(functionSources(t.s, t.g.ID), func(source functionSource) bool { return !seen[source.master.Addr].State.Alive() })
	given, err := giveFunctions(ctx, t.target(t.To), sources)
	switch text := given.String(); {
	case err != nil:
		return fmt.Sprintf("; function libraries of other groups could not be loaded (%v): repeat FUNCTION LOAD REPLACE", err)
	case text != "":
		return "; " + text
	}
	return ""
}

// promote sends the role change to the candidate. Only a forced promotion overrides another cluster's epoch, because that cluster
// may have been recovered from this one and still be running.
func (t *promoting) promote(ctx context.Context) error {
	o := roleChange{epoch: t.Epoch, limit: t.raisedLimit()}
	err := o.run(ctx, t.candidate)
	var f *fenced
	if !errors.As(err, &f) {
		return err
	}
	tampered := t.run.isTampered(ctx, t.candidate, f.stored)
	if !tampered && !t.run.isForeignEpoch(ctx, f.stored) {
		return err
	}
	if tampered || t.Force || t.Kind == topology.PromotionReplace {
		t.run.c.log.Warn("overriding an epoch that this cluster did not write", "group", t.g.ID, "server", t.To, "epoch", f.stored)
		o.overrule = f.stored
		return o.run(ctx, t.candidate)
	}
	return fmt.Errorf("%w; that epoch was set by another cluster, to which %s belonged: stop that cluster's nodes, then run CODIS.FSCK REPAIR if the group's master is reachable, or CODIS.GROUP PROMOTE %d %s FORCE if not", err, t.To, t.g.ID, t.To)
}

// raisedLimit returns the old master's maxmemory if the candidate exceeds its own lower limit, and otherwise nil. A replica does
// not enforce the limit, but once promoted it would evict keys or reject writes.
func (t *promoting) raisedLimit() *int64 {
	seen := t.run.c.cfg.Watcher.Snapshot()
	candidate, master := seen[t.To].Capabilities, seen[t.From].Capabilities
	if t.Kind == topology.PromotionReplace || !t.before.overLimit() || master.Version != "" && !hasLowerLimit(candidate.Settings, master.Settings) ||
		!candidate.Known || candidate.Lacks(redis.UseConfig) != "" {
		return nil
	}
	t.raised = fmt.Sprintf("; its maxmemory was %s, and is now %s like the old master's, because it uses %s", bytesize.Format(t.before.limit), limitText(master.MaxMemory), bytesize.Format(t.before.memory))
	return &master.MaxMemory
}

// epochAt returns the epoch in a server's group key.
func (t *promoting) epochAt(ctx context.Context, c *resp.Client) (uint64, error) {
	r, err := c.Do(ctx, "GET", fence.GroupKey)
	if se := (*resp.ServerError)(nil); err != nil && !errors.As(err, &se) {
		return 0, redis.Explain(c.Addr(), err)
	}
	epoch, err := redis.ReadEpoch(r)
	if err != nil {
		return 0, redis.Explain(c.Addr(), err)
	}
	return epoch, nil
}

// finish runs the steps that need not delay clients. diverged reports whether the old master accepted writes that the new one
// lacks.
func (t *promoting) finish(ctx context.Context, diverged bool) {
	ctx, cancel := context.WithTimeout(ctx, 2*t.run.c.cfg.StepTimeout)
	defer cancel()
	var replicas sync.WaitGroup
	s, seen := t.run.c.store.State(), t.run.c.cfg.Watcher.Snapshot()
	if g := s.Groups[t.g.ID]; g.Promoted == t.Epoch && t.From != t.To && s.Settings.Int("durability-replicas") > 0 {
		for _, server := range g.Local().Servers {
			if h := seen[server.Addr]; server.Addr != t.From && server.Addr != t.To && h.State == probe.StateUp && h.MasterAddr == t.From && forkOf(g, h.Addr) == nil {
				replicas.Go(func() { t.run.repoint(ctx, s, g, h) })
			}
		}
	}
	if t.Kind == topology.PromotionSwitchover && t.old != nil && !diverged {
		// Demote the old master immediately: as long as its stream has not grown, a partial resynchronization is enough. A diverged
		// master is left to makeFollow, which needs the master role to count the lost writes.
		err := t.demote(ctx)
		t.resume()
		if err != nil {
			t.run.c.log.Warn("cannot demote the old master yet", "group", t.g.ID, "server", t.From, "error", err)
		}
	}
	replicas.Wait()
	var addrs []string
	for _, server := range t.g.Servers {
		addrs = append(addrs, server.Addr)
	}
	t.run.c.cfg.Watcher.Look(addrs...)
}

// demote makes the old master a replica. At another site it is only suspended, because its synchronization may be a full one, for
// which connectRemote awaits a turn.
func (t *promoting) demote(ctx context.Context) error {
	g := t.run.c.store.State().Groups[t.g.ID]
	if g.Remote(t.From) && g.Promoted == t.Epoch {
		return t.run.send(ctx, t.old, roleChange{epoch: t.Epoch, follow: &redis.Target{Addr: nowhere}, confirm: t.run.unchanged(action{epoch: g.Epoch})})
	}
	return t.run.replicateFrom(ctx, t.old, t.g.ID, t.target(t.To), t.login(ctx), t.Epoch)
}

// login returns the credentials for replicas of the new master.
func (t *promoting) login(ctx context.Context) topology.Credentials {
	s := t.run.c.store.State()
	if g, ok := s.Groups[t.g.ID]; ok && g.Promoted == t.Epoch && g.Master == t.To {
		return t.run.login(ctx, s, g)
	}
	return t.target(t.To).Auth
}

// durations records how long each step of a promotion took, to diagnose long pauses.
type durations struct {
	last time.Time
	text []string
}

// done records a step with the time since the previous call.
func (l *durations) done(step string) {
	now := time.Now()
	l.text = append(l.text, step+" "+now.Sub(l.last).Round(100*time.Microsecond).String())
	l.last = now
}

func (l *durations) String() string { return strings.Join(l.text, ", ") }
