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
	"codis/migrate/redis"
	"codis/migrate/tasks"
	"codis/raftstore/topology"
	"codis/router/bytesize"
	"codis/router/resp"
)

// Result is the outcome of a promotion.
type Result struct {
	// Err is why the promotion was given up; nil when it is done.
	Err error
	// Pause is how long the group's slots were on hold.
	Pause time.Duration
	// Note is what a person should know, such as what is lost; may be empty.
	Note string
	// LostBytes is how many bytes of acknowledged writes are lost at least, as far as
	// that is known before the old master comes back; -1 when it is not known.
	LostBytes int64
}

// promotion carries the promotion of a group through to its end. This leader may have begun
// it, or an earlier one, so every step may have been done already.
func (r *run) promotion(ctx context.Context, group int) error {
	s := r.c.store.State()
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
	limit, cancel := context.WithTimeout(ctx, barrierLimit(s)+3*r.c.cfg.StepTimeout)
	defer cancel()
	result := Result{}
	done, err := t.change(limit)
	if err == nil {
		result = Result{Pause: time.Since(t.began), Note: done.Note, LostBytes: t.lost(done.Fork)}
		done.PauseMS = result.Pause.Milliseconds()
		r.remember(t.Epoch, result) // before the commit, which may wake up those who wait for it
		_, err = r.c.propose(ctx, topology.Command{Who: t.Who, Body: done})
		if err != nil {
			return fmt.Errorf("%s: complete promotion %d: %w", t.describe(), t.Epoch, err)
		}
		result.Pause = time.Since(t.began)
		t.durations.done("commit")
		level := slog.LevelInfo
		if t.Kind != topology.PromotionSwitchover {
			level = slog.LevelWarn // something was lost, or may have been
		}
		r.c.log.Log(ctx, level, "promoted a new master", "group", group, "epoch", t.Epoch, "kind", string(t.Kind), "from", t.From, "to", t.To,
			"held", result.Pause.Round(time.Millisecond), "steps", t.durations.String(), "note", done.Note)
		r.remember(t.Epoch, result)
		t.after(ctx, done.Fork != nil)
		return nil
	}
	if ctx.Err() != nil || t.obeyed {
		return err // the next leader goes on, or this one: if the candidate is gone by then, the promotion is given up
	}
	r.remember(t.Epoch, Result{Err: err})
	if _, abandoned := r.c.propose(ctx, topology.Command{Who: t.Who, Body: topology.PromotionAbandon{Group: group, Epoch: t.Epoch, Reason: err.Error()}}); abandoned != nil {
		return fmt.Errorf("%s: %w; aborting also failed: %w", t.describe(), err, abandoned)
	}
	return fmt.Errorf("%s: %w", t.describe(), err)
}

// remember keeps a promotion's result for those who wait for it.
func (r *run) remember(epoch uint64, result Result) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.results) >= 64 {
		clear(r.results)
	}
	r.results[epoch] = result
}

// barrierLimit is long enough for a barrier that has to wait for a node's lease to
// end, after that node has failed to drain.
func barrierLimit(s *topology.State) time.Duration {
	return 2*s.Settings.Duration("lease") + s.Settings.Duration("backend-timeout") + time.Second
}

// promoting is the working state of a promotion.
type promoting struct {
	run *run
	s   *topology.State
	g   topology.Group
	topology.Promotion
	from      topology.Server // the old master, as recorded
	began     time.Time
	durations durations

	silent    []string // nodes without a lease
	candidate *resp.Client
	early     *resp.Client // to the old master of a switchover, made during the barrier
	old       *resp.Client // the same connection, from catchUp on
	paused    bool
	obeyed    bool   // the candidate has been promoted by this promotion
	before    member // the candidate before its promotion
	keys      int64  // how many keys it had then
	raised    string // what has become of its maxmemory, for the note
}

func (t *promoting) describe() string {
	return fmt.Sprintf("%s of group %d from %s to %s", t.Kind, t.g.ID, t.From, t.To)
}

func (t *promoting) close() {
	t.resume()
	if t.old != nil {
		t.old.Close()
	}
	t.hangUpEarly()
}

// resume ends the pause of the old master. The pause would also end by itself.
func (t *promoting) resume() {
	if t.paused {
		_ = t.old.Undo(context.Background(), []string{"CLIENT", "UNPAUSE"})
		t.paused = false
	}
}

func (t *promoting) target(addr string) redis.Target { return redis.TargetFor(t.s, t.g.ID, addr) }

// change makes the candidate the master. It returns the command that has to be
// committed then.
func (t *promoting) change(ctx context.Context) (topology.PromotionDone, error) {
	none := topology.PromotionDone{}
	if err := t.barrier(ctx); err != nil {
		return none, err
	}
	t.durations.done("barrier")
	ctx, cancel := context.WithTimeout(ctx, 2*t.run.c.cfg.StepTimeout)
	defer cancel()
	if t.candidate == nil {
		var err error
		if t.candidate, err = redis.Dial(ctx, t.target(t.To)); err != nil {
			return none, err
		}
	}
	if err := t.hangUpCandidate(ctx); err != nil {
		return none, err
	}
	if err := t.hangUpAll(ctx); err != nil {
		return none, err
	}
	t.durations.done("close connections")
	if there, err := t.isDone(ctx); err != nil {
		return none, err
	} else if !there {
		if err := t.check(ctx); err != nil {
			return none, err
		}
		t.durations.done("offsets")
		if err := t.promote(ctx); err != nil {
			// The candidate may have obeyed all the same. The promotion is only given up if it
			// has not.
			if t.candidate.Close(); errors.Is(err, errFenced) || errors.Is(err, errUnsent) || !t.hasObeyed(ctx) {
				return none, fmt.Errorf("promote: %w", err)
			}
		}
	}
	t.obeyed = true
	t.durations.done("promote")
	defer t.durations.done("persist its role")
	return t.outcome(ctx)
}

// barrier waits until all nodes have drained. Clients wait for each step of a
// switchover, so it also connects to both servers meanwhile.
func (t *promoting) barrier(ctx context.Context) error {
	var dials sync.WaitGroup
	var candidateErr error
	dialing, cancel := context.WithTimeout(ctx, t.run.c.cfg.StepTimeout)
	defer cancel()
	if t.Kind == topology.PromotionSwitchover {
		dials.Go(func() { t.candidate, candidateErr = redis.Dial(dialing, t.target(t.To)) })
		dials.Go(func() { t.early, _ = redis.Dial(dialing, t.target(t.From)) }) // catchUp tries again
	}
	began := time.Now()
	silent, err := t.run.c.store.Barrier(ctx, t.Epoch)
	dials.Wait()
	if time.Since(began) >= keptIdle && candidateErr == nil {
		t.hangUpEarly()
	}
	if err != nil {
		return fmt.Errorf("wait for all nodes: %w", err)
	}
	for _, node := range silent {
		t.silent = append(t.silent, node.ID)
	}
	return candidateErr
}

// keptIdle is how long a server certainly keeps an idle connection, even with the
// shortest timeout that can be set.
const keptIdle = time.Second

// hangUpEarly closes the connections that barrier has made. They are made again
// where they are needed.
func (t *promoting) hangUpEarly() {
	for _, c := range []**resp.Client{&t.candidate, &t.early} {
		if *c != nil {
			(*c).Close()
			*c = nil
		}
	}
}

// hangUpCandidate ends all connections of nodes at the candidate. They are idle,
// since every node has drained. But the candidate may have been the master before.
// What a node, or an earlier process of it, sent then and gave up may still be on
// its way there.
func (t *promoting) hangUpCandidate(ctx context.Context) error {
	_, err := t.candidate.EndNamed(ctx, func(name string) bool { _, ours := fence.ParseOwner(name); return ours })
	if err != nil {
		return fmt.Errorf("close node connections: %w", redis.Explain(t.To, err))
	}
	return nil
}

// hangUpAll ends the connections of silent nodes at all other servers that matter
// from now on. It does not wait long for a replica that does not answer, since
// clients are waiting. Whatever such a replica does counts only after it has been
// asked again.
func (t *promoting) hangUpAll(ctx context.Context) error {
	if len(t.silent) == 0 {
		return nil
	}
	var all sync.WaitGroup
	var ended atomic.Int64
	var atMaster error
	for _, server := range t.g.Servers {
		switch {
		case server.Addr == t.To || server.Addr == t.From && t.Kind.Abandons():
		case server.Addr == t.From:
			all.Go(func() { atMaster = t.hangUpAt(ctx, server.Addr, &ended) })
		default:
			all.Go(func() {
				ctx, cancel := context.WithTimeout(ctx, t.run.c.cfg.StepTimeout/4)
				defer cancel()
				_ = t.hangUpAt(ctx, server.Addr, &ended)
			})
		}
	}
	all.Wait()
	t.run.c.log.Warn("closed connections of unreachable nodes", "group", t.g.ID, "nodes", t.silent, "connections", ended.Load())
	return atMaster
}

// hangUpAt ends connections of silent nodes at one server, and counts them.
func (t *promoting) hangUpAt(ctx context.Context, addr string, ended *atomic.Int64) error {
	n, err := redis.EndConnections(ctx, t.target(addr), t.silent)
	ended.Add(int64(n))
	return err
}

// isDone says whether this promotion has promoted the candidate already.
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
	there, err := t.epochAt(ctx, t.candidate)
	return there == t.Epoch, err
}

// hasObeyed asks the candidate on a new connection whether it has been promoted.
func (t *promoting) hasObeyed(ctx context.Context) bool {
	c, err := redis.Dial(ctx, t.target(t.To))
	if err != nil {
		return false
	}
	t.candidate = c
	there, err := t.epochAt(ctx, c)
	return err == nil && there == t.Epoch
}

// isWhatItWas says whether the promoted candidate still has the history that it had
// when it was checked, and at least as much of it. It may have copied another
// process just before the promotion.
func (t *promoting) isWhatItWas(now redis.Facts) bool {
	if now.ReplID == t.before.ReplID { // it was a master
		return now.ReplID2 == t.before.ReplID2
	}
	return now.ReplID2 == t.before.ReplID && now.Offset2 >= t.before.Offset
}

// origin returns the history that the candidate was promoted in. It returns nil if
// the candidate was a master before this promotion: it may have left that history long
// ago, and have written since.
func (t *promoting) origin(now redis.Facts) *topology.Origin {
	here := t.before.Role == redis.RoleReplica && now.ReplID2 == t.before.ReplID
	byLeaderBefore := t.before.ReplID == now.ReplID && now.ReplID2 == t.from.ReplID && !t.Force
	if t.Kind == topology.PromotionReplace || now.ReplID2 == "" || !here && !byLeaderBefore {
		return nil
	}
	return &topology.Origin{ReplID: now.ReplID2, Offset: now.Offset2}
}

// keepRole has the promoted candidate write its role into its configuration file. Nodes
// use the new master only after that. Otherwise a master that is killed now, and
// started from its old file, would follow the old master and drop what had been written
// to it. A server without a file, or one that forbids CONFIG, is promoted all the same;
// see decision.unpersisted.
func (t *promoting) keepRole(ctx context.Context) error {
	_, err := t.candidate.Do(ctx, "CONFIG", "REWRITE")
	if se := (*resp.ServerError)(nil); errors.As(err, &se) {
		t.run.c.log.Warn("cannot persist the master's role", "group", t.g.ID, "server", t.To, "reason", err)
		return nil
	}
	return err
}

// outcome asks the promoted candidate what it is now, and returns the command that
// ends the promotion.
func (t *promoting) outcome(ctx context.Context) (topology.PromotionDone, error) {
	err := t.keepRole(ctx)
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
	if t.Kind != topology.PromotionReplace && !t.Force && !t.isWhatItWas(f) {
		t.obeyed = false // it must not be tried again: the promotion is given up
		return topology.PromotionDone{}, fmt.Errorf("server %s: it lost data during the promotion: it was at offset %d of %s, but was promoted at %d of %s",
			t.To, t.before.Offset, short(t.before.ReplID), f.Offset2, short(f.ReplID2))
	}
	done := topology.PromotionDone{Group: t.g.ID, Epoch: t.Epoch,
		Server: topology.Server{Addr: t.To, Version: f.Version, RunID: f.RunID, ReplID: f.ReplID}}
	if t.s.Format >= 5 {
		done.Server.Databases = t.run.c.cfg.Watcher.Snapshot()[t.To].Databases
	}
	done.Origin = t.origin(f)
	done.Fork, done.Note = t.fork(ctx, f)
	done.Note = strings.TrimPrefix(done.Note+t.raised+t.olderReplicas(f), "; ")
	if t.Kind == topology.PromotionReplace || t.Force {
		done.Note += t.functions(ctx)
	}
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

// functions gives the function libraries of the other groups to a master that does
// not have the old one's history. While the group is on hold, clients load none. If
// this fails, the note says so: it is no reason to go without a master.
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

// promote orders the candidate to be the master. If another cluster's epoch is in
// the way, only a promotion that a person asked for may overrule it: it may be the epoch
// of a cluster that was recovered from this one.
func (t *promoting) promote(ctx context.Context) error {
	o := order{epoch: t.Epoch, limit: t.room()}
	err := o.run(ctx, t.candidate)
	var f *fenced
	if !errors.As(err, &f) || !t.run.beyond(ctx, f.there) {
		return err
	}
	if t.Force || t.Kind == topology.PromotionReplace {
		t.run.c.log.Warn("overriding another cluster's epoch", "group", t.g.ID, "server", t.To, "epoch", f.there)
		o.overrule = f.there
		return o.run(ctx, t.candidate)
	}
	return fmt.Errorf("%w; that epoch was set by another cluster, to which %s belonged: stop that cluster's nodes, then run CODIS.FSCK REPAIR if the group's master is reachable, or CODIS.GROUP PROMOTE %d %s FORCE if not", err, t.To, t.g.ID, t.To)
}

// room returns the limit that the candidate's memory gets, if its own is below what it holds and what its master may hold.
// As a replica it ignores its limit. As the master it would delete keys at once, or refuse writes.
func (t *promoting) room() *int64 {
	seen := t.run.c.cfg.Watcher.Snapshot()
	candidate, master := seen[t.To].Capabilities, seen[t.From].Capabilities
	if t.Kind == topology.PromotionReplace || !t.before.full() || master.Version != "" && !smaller(candidate.Settings, master.Settings) ||
		!candidate.Known || candidate.Lacks(redis.UseConfig) != "" {
		return nil
	}
	t.raised = fmt.Sprintf("; its maxmemory was %s, and is now %s like the old master's, because it uses %s", bytesize.Format(t.before.limit), limitText(master.MaxMemory), bytesize.Format(t.before.memory))
	return &master.MaxMemory
}

// epochAt reads the group's key.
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

// after does what can wait until clients are served again. parted says that the old master
// has written on.
func (t *promoting) after(ctx context.Context, parted bool) {
	ctx, cancel := context.WithTimeout(ctx, 2*t.run.c.cfg.StepTimeout)
	defer cancel()
	if t.Kind == topology.PromotionSwitchover && t.old != nil && !parted {
		// Do this at once: as long as nothing else is in its stream, the old master can
		// go on from where it is. Later it would have to copy everything. If something is,
		// makeFollow first counts the writes in it, which only a master tells.
		err := t.run.order(ctx, t.old, t.g.ID, t.target(t.To), t.login(ctx), t.Epoch)
		t.resume()
		if err != nil {
			t.run.c.log.Warn("cannot demote the old master yet", "group", t.g.ID, "server", t.From, "error", err)
		}
	}
	var addrs []string
	for _, server := range t.g.Servers {
		addrs = append(addrs, server.Addr)
	}
	t.run.c.cfg.Watcher.Look(addrs...)
}

// login returns the credentials for replicas of the new master.
func (t *promoting) login(ctx context.Context) topology.Credentials {
	s := t.run.c.store.State()
	if g, ok := s.Groups[t.g.ID]; ok && g.Promoted == t.Epoch && g.Master == t.To {
		return t.run.login(ctx, s, g)
	}
	return t.target(t.To).Auth
}

// durations are how long the steps of a promotion took, in their order. They show what made a
// pause too long.
type durations struct {
	last time.Time
	text []string
}

// done adds a step, with the time since the last call.
func (l *durations) done(step string) {
	now := time.Now()
	l.text = append(l.text, step+" "+now.Sub(l.last).Round(100*time.Microsecond).String())
	l.last = now
}

func (l *durations) String() string { return strings.Join(l.text, ", ") }
