package failover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"codis/migrate/internal/safety"
	"codis/migrate/redis"
	"codis/migrate/tasks"
	"codis/raftstore/period"
	"codis/raftstore/topology"
	"codis/router/bytesize"
	"codis/router/resp"
)

// ErrNotLeading is returned when an operation that requires the leader is called on a follower.
var ErrNotLeading = errors.New("this node is not the leader")

// Promote is a request to make a replica the master of its group.
type Promote struct {
	Group int
	Addr  string
	// Force skips the eligibility checks and abandons the old master, even if it is reachable. Writes that the replica lacks are
	// lost.
	Force bool
	Who   string
	// Reason explains a switchover in the history. The default is that an operator requested it.
	Reason string
}

// Promote makes a replica the master of its group, and waits for the result. Without Force this is a switchover, which loses no
// acknowledged write. It must be called on the leader.
func (c *Controller) Promote(ctx context.Context, p Promote) (Result, error) {
	return c.retryIfStale(p.Group, func() (Result, error) { return c.promote(ctx, p) })
}

// retryIfStale repeats an operation that failed only because the group's server records changed in the meantime. That is common
// after a promotion, when the replicas' new replication ID is recorded.
func (c *Controller) retryIfStale(group int, do func() (Result, error)) (Result, error) {
	for {
		before := c.store.State().Groups[group]
		result, err := do()
		now := c.store.State().Groups[group]
		if !errors.Is(err, &topology.Error{Code: topology.CodeStale}) || now.Epoch == before.Epoch ||
			now.Promotion != nil || now.Promoted != before.Promoted || now.Master != before.Master {
			return result, err
		}
	}
}

// beginLimit is how long a newly elected leader may take to return from its previous Run and start a new one.
const beginLimit = 5 * time.Second

// leadingWith returns a group's reconciler and the current state, or an error if this node is not the leader or the group does not
// exist. It waits up to beginLimit, because requests can reach a new leader before Run has started.
func (c *Controller) leadingWith(ctx context.Context, group int) (*reconciler, *topology.State, error) {
	ctx, cancel := context.WithTimeout(ctx, beginLimit)
	defer cancel()
	for {
		c.mu.Lock()
		begun := c.begun
		c.mu.Unlock()
		select {
		case <-begun:
		case <-ctx.Done():
			return nil, nil, ErrNotLeading
		}
		s := c.store.State()
		if _, ok := s.Groups[group]; !ok {
			return nil, nil, &topology.Error{Code: topology.CodeNoGroup, Message: fmt.Sprintf("there is no group %d", group), Hint: "see CODIS.GROUPS"}
		}
		if r := c.reconcilerOf(group); r != nil {
			return r, s, nil
		}
	}
}

func (c *Controller) promote(ctx context.Context, p Promote) (Result, error) {
	r, s, err := c.leadingWith(ctx, p.Group)
	if err != nil {
		return Result{}, err
	}
	g := s.Groups[p.Group]
	kind, reason := topology.PromotionFailover, "requested by an operator, with FORCE"
	if !p.Force {
		kind, reason = topology.PromotionSwitchover, cmp.Or(p.Reason, "requested by an operator")
		if p.Addr != g.Master { // if the candidate is the master itself, PromotionBegin rejects it
			if err := r.ready(ctx, s, g, p.Addr); err != nil {
				return Result{}, err
			}
		}
	}
	if indexOf(g, p.Addr) >= 0 { // PromotionBegin rejects non-members
		if err := r.checkPromotion(ctx, s, g, Step{Addr: p.Addr, Force: p.Force}); err != nil {
			return Result{}, err
		}
	}
	from := g.Servers[indexOf(g, g.Master)]
	return r.await(ctx, topology.Command{Who: p.Who, ExpectGroupEpoch: g.Epoch, Body: topology.PromotionBegin{
		Group: g.ID, Kind: kind, From: from.Addr, FromRunID: from.RunID, To: p.Addr, Force: p.Force, Reason: reason,
	}})
}

// checkPromotion returns an error if the step's server must not become the master. It inspects only that server, because clients
// may be waiting.
func (r *reconciler) checkPromotion(ctx context.Context, s *topology.State, g topology.Group, step Step) error {
	step.Action = safety.Promote
	v := &survey{s: s, g: withServer(g, step.Addr)}
	v.inspect(ctx, step.Addr)
	return v.check(step).Refusal
}

// Replace is a request to substitute an empty or restored server for a lost master.
type Replace struct {
	Group int
	Addr  string
	Who   string
}

// Replace makes a server the master of a group. The server must have the master role, unless it is a new process at the old
// master's address. If the old master returns, a copy of its data is kept, and it becomes a replica.
func (c *Controller) Replace(ctx context.Context, p Replace) (Result, error) {
	return c.retryIfStale(p.Group, func() (Result, error) { return c.replace(ctx, p) })
}

func (c *Controller) replace(ctx context.Context, p Replace) (Result, error) {
	r, s, err := c.leadingWith(ctx, p.Group)
	if err != nil {
		return Result{}, err
	}
	g := s.Groups[p.Group]
	facts, err := redis.Inspect(ctx, redis.TargetFor(s, g.ID, p.Addr))
	if err != nil {
		return Result{}, err
	}
	if facts.Role != redis.RoleMaster && p.Addr != g.Master {
		return Result{}, &redis.Error{Addr: p.Addr, Kind: redis.ErrNotMaster, Text: "it is a replica of " + facts.MasterAddr,
			Hint: fmt.Sprintf("use CODIS.GROUP PROMOTE %d %s FORCE for a replica in the group, or make it a master with REPLICAOF NO ONE", g.ID, p.Addr)}
	}
	from := g.Servers[indexOf(g, g.Master)]
	if facts.RunID == from.RunID {
		return Result{}, &topology.Error{Code: topology.CodeBusy, Message: fmt.Sprintf("server %s is already the master of group %d and is reachable", p.Addr, g.ID)}
	}
	if _, _, member := s.FindServer(p.Addr); !member || indexOf(g, p.Addr) >= 0 { // PromotionBegin refuses a server of another group
		if err := r.checkPromotion(ctx, s, g, Step{Addr: p.Addr, Force: true}); err != nil {
			return Result{}, err
		}
	}
	return r.await(ctx, topology.Command{Who: p.Who, ExpectGroupEpoch: g.Epoch, Body: topology.PromotionBegin{
		Group: g.ID, Kind: topology.PromotionReplace, From: from.Addr, FromRunID: from.RunID, To: p.Addr, Reason: "requested by an operator, with FORCE",
		Server: &topology.Server{Addr: p.Addr, Version: facts.Version, RunID: facts.RunID, ReplID: facts.ReplID},
	}})
}

// A switchover starts once the replica lags by at most maxSwitchoverLag bytes, and fails if that takes longer than readyTimeout.
const (
	readyTimeout     = 10 * time.Second
	maxSwitchoverLag = 1 << 20
)

// ready waits until a switchover would pause clients only briefly: the leases of unreachable nodes have expired, and the replica's
// lag is small.
func (r *reconciler) ready(ctx context.Context, s *topology.State, g topology.Group, addr string) error {
	ctx, cancel := context.WithTimeout(ctx, barrierLimit(s)+readyTimeout)
	defer cancel()
	if indexOf(g, addr) < 0 {
		return &topology.Error{Code: topology.CodeNoServer, Message: fmt.Sprintf("group %d has no server %s", g.ID, addr), Hint: "see CODIS.GROUPS"}
	}
	for {
		master := queryMember(ctx, redis.TargetFor(s, g.ID, g.Master))
		if master.err != nil {
			return fmt.Errorf("the master is unreachable: %w; CODIS.GROUP PROMOTE %d %s FORCE replaces it and discards its unreplicated writes", master.err, g.ID, addr)
		}
		candidate := queryMember(ctx, redis.TargetFor(s, g.ID, addr))
		seen := r.c.cfg.Watcher.Snapshot()
		rule := criteriaFor(s, g, seen, outage{now: time.Now()})
		rule.replID, rule.origin = master.ReplID, nil
		unfit := cmp.Or(checkClocksOf(master, candidate, seen[g.Master]), candidate.checkEligible(rule))
		behind := master.Offset - candidate.Offset
		switch {
		case unfit == nil && candidate.overLimit() && (master.limit == 0 || candidate.limit < master.limit):
			return fmt.Errorf("server %s uses %s, more than its maxmemory of %s, while its master has %s: run CONFIG SET maxmemory on it first; FORCE promotes it with the master's limit",
				addr, bytesize.Format(candidate.memory), bytesize.Format(candidate.limit), limitText(master.limit))
		case unfit == nil && behind <= maxSwitchoverLag:
			return r.awaitNodes(ctx, s)
		case unfit != nil && !errors.As(unfit, new(transientError)):
			return fmt.Errorf("server %s cannot be promoted: %w", addr, unfit)
		}
		if period.Sleep(ctx, 50*time.Millisecond) != nil { // poll, because Redis sends no notification
			if unfit != nil {
				return fmt.Errorf("server %s cannot be promoted: %w", addr, unfit)
			}
			return fmt.Errorf("server %s is %d bytes behind its master and is not catching up; retry when the write load is lower", addr, behind)
		}
	}
}

// awaitNodes waits until every node has applied the state or lost its lease.
func (r *reconciler) awaitNodes(ctx context.Context, s *topology.State) error {
	if _, err := r.c.store.Barrier(ctx, s.Epoch); err != nil {
		return fmt.Errorf("wait for all nodes: %w", err)
	}
	return nil
}

// await commits the start of a promotion, which Run then executes, and waits for its result.
func (r *reconciler) await(ctx context.Context, begin topology.Command) (Result, error) {
	changed, unsubscribe := r.c.store.Subscribe()
	defer unsubscribe()
	group := r.group
	epoch, err := r.c.propose(ctx, begin)
	if err != nil {
		return Result{}, err
	}
	for {
		g, ok := r.c.store.State().Groups[group]
		if !ok || g.Promotion == nil || g.Promotion.Epoch != epoch {
			break
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return Result{}, fmt.Errorf("promotion %d of group %d continues in the background: %w", epoch, group, context.Cause(ctx))
		}
	}
	return r.resultOf(epoch)
}

func (r *reconciler) resultOf(epoch uint64) (Result, error) {
	g := r.c.store.State().Groups[r.group]
	st := r.state()
	result := st.result
	if st.resultEpoch != epoch { // another leader finished the promotion
		result = Result{}
		if g.Promoted != epoch {
			result.Err = errors.New("it was aborted, see CODIS.HISTORY")
		}
	}
	if g.Promoted == epoch {
		return result, nil
	}
	return Result{}, fmt.Errorf("the promotion was aborted, %s is still the master: %w", g.Master, result.Err)
}

// begin starts and executes an automatic promotion. It queries the servers again, because probe results may be a second old.
func (r *reconciler) begin(ctx context.Context, a action) error {
	s := r.c.store.State()
	g, ok := s.Groups[r.group]
	if !ok || g.Epoch != a.epoch {
		return tasks.ErrStale
	}
	to := a.addr
	if a.kind == topology.PromotionFailover && !a.force {
		rule := criteriaFor(s, g, r.c.cfg.Watcher.Snapshot(), outage{now: time.Now()})
		best, ok := choose(g, r.queryMembers(ctx, s, g), rule)
		if !ok {
			return fmt.Errorf("no replica can be promoted: %s", best)
		}
		to = best.addr
		if err := r.checkPromotion(ctx, s, g, Step{Addr: to}); err != nil {
			return err
		}
		// Check the migration's fence keys now, so that clients are not paused for a promotion that cannot succeed.
		if err := r.checkFencesAt(ctx, s, g, to); err != nil {
			return err
		}
	}
	from := g.Servers[indexOf(g, g.Master)]
	_, err := r.c.propose(ctx, topology.Command{ExpectGroupEpoch: g.Epoch, Body: topology.PromotionBegin{
		Group: g.ID, Kind: a.kind, From: from.Addr, FromRunID: from.RunID, To: to, Force: a.force, Reason: a.reason,
	}})
	if err != nil {
		return stale(err)
	}
	return r.promotion(ctx, a)
}

func (r *reconciler) checkFencesAt(ctx context.Context, s *topology.State, g topology.Group, addr string) error {
	ctx, cancel := context.WithTimeout(ctx, r.c.cfg.StepTimeout)
	defer cancel()
	c, err := redis.Dial(ctx, redis.TargetFor(s, g.ID, addr))
	if err != nil {
		return err
	}
	defer c.Close()
	return r.checkFencesOn(ctx, c, s, g.ID)
}

// checkFencesOn is checkFences with a user-facing error. It also works on a replica whose master is down.
func (r *reconciler) checkFencesOn(ctx context.Context, c *resp.Client, s *topology.State, group int) error {
	return explainFences(group, c.Addr(), withoutMaster(ctx, c, func() error { return checkFences(ctx, c, s, group) }))
}

// explainFences adds a remedy to an error from checkFences. err may be nil.
func explainFences(group int, addr string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("the data on server %s predates the migration in progress: %w; CODIS.GROUP PROMOTE %d %s FORCE promotes it anyway", addr, err, group, addr)
}

// queryMembers queries a group's local replicas concurrently. A server that is known to be down gets a shorter timeout, because clients
// are waiting.
func (r *reconciler) queryMembers(ctx context.Context, s *topology.State, g topology.Group) []member {
	ctx, cancel := context.WithTimeout(ctx, r.c.cfg.StepTimeout)
	defer cancel()
	shortly, cancelShortly := context.WithTimeout(ctx, r.c.cfg.StepTimeout/4)
	defer cancelShortly()
	seen, g := r.c.cfg.Watcher.Snapshot(), g.Local()
	members := make([]member, len(g.Servers))
	var all sync.WaitGroup
	for i, server := range g.Servers {
		if server.Addr == g.Master {
			members[i] = member{addr: server.Addr}
			continue
		}
		ctx := ctx
		if !seen[server.Addr].State.Alive() {
			ctx = shortly
		}
		all.Go(func() { members[i] = queryMember(ctx, redis.TargetFor(s, g.ID, server.Addr)) })
	}
	all.Wait()
	return members
}

// queryMember returns the current role and replication state of a server.
func queryMember(ctx context.Context, t redis.Target) member {
	c, err := redis.Dial(ctx, t)
	if err != nil {
		return member{addr: t.Addr, err: err}
	}
	defer c.Close()
	f, err := redis.Ask(ctx, c)
	return memberFrom(f, err)
}
