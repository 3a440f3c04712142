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
	"codis/raftstore/topology"
	"codis/router/bytesize"
	"codis/router/resp"
)

// ErrNotLeading is returned when a promotion is asked for at a node that does not lead.
var ErrNotLeading = errors.New("this node is not the leader")

// Promote names the replica that is to be the master of a group.
type Promote struct {
	Group int
	Addr  string
	// Force accepts the replica as it is. The old master is given up, even if it
	// answers, and what the replica lacks is lost.
	Force bool
	Who   string
	// Reason explains a switchover in the history. The default is that an operator requested it.
	Reason string
}

// Promote makes a replica the master of its group. It returns when that is done, or
// with the reason why it can't be done. Without Force nothing is lost: the replica
// gets everything that was acknowledged before the old master stops. Only the leader
// can do this.
func (c *Controller) Promote(ctx context.Context, p Promote) (Result, error) {
	return c.unlessRecorded(p.Group, func() (Result, error) { return c.promote(ctx, p) })
}

// unlessRecorded repeats an operation on a group that was refused only because the
// records of the group's servers had changed meanwhile. That happens after a change
// of the master: the new one has a new history, and its replicas have it a moment
// later.
func (c *Controller) unlessRecorded(group int, do func() (Result, error)) (Result, error) {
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

// leadingWith returns the work under way on this leader, and the state, which has
// the group.
func (c *Controller) leadingWith(ctx context.Context, group int) (*run, *topology.State, error) {
	r, err := c.lead(ctx)
	if err != nil {
		return nil, nil, err
	}
	s := c.store.State()
	if _, ok := s.Groups[group]; !ok {
		return nil, nil, &topology.Error{Code: topology.CodeNoGroup, Message: fmt.Sprintf("there is no group %d", group), Hint: "see CODIS.GROUPS"}
	}
	return r, s, nil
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
		if p.Addr != g.Master { // which PromotionBegin refuses, whether it answers or not
			if err := r.ready(ctx, s, g, p.Addr); err != nil {
				return Result{}, err
			}
		}
	}
	if indexOf(g, p.Addr) >= 0 { // PromotionBegin refuses any other address
		if err := r.checkPromotion(ctx, s, g, Step{Addr: p.Addr, Force: p.Force}); err != nil {
			return Result{}, err
		}
	}
	from := g.Servers[indexOf(g, g.Master)]
	return r.await(ctx, topology.Command{Who: p.Who, ExpectGroupEpoch: g.Epoch, Body: topology.PromotionBegin{
		Group: g.ID, Kind: kind, From: from.Addr, FromRunID: from.RunID, To: p.Addr, Force: p.Force, Reason: reason,
	}})
}

// checkPromotion returns why a step's server must not become the master. It inspects only that server, because clients
// may be waiting.
func (r *run) checkPromotion(ctx context.Context, s *topology.State, g topology.Group, step Step) error {
	step.Action = safety.Promote
	v := &survey{s: s, g: withServer(g, step.Addr)}
	v.inspect(ctx, step.Addr)
	return v.check(step).Refusal
}

// Replace names an empty or restored server that takes the place of a lost master.
type Replace struct {
	Group int
	Addr  string
	Who   string
}

// Replace makes a server the master of a group. The server must be a master, and no
// replica of the group. Only a new process at the old master's address may have any
// role. If the old master returns, a copy of its data is kept, and it becomes a replica.
func (c *Controller) Replace(ctx context.Context, p Replace) (Result, error) {
	return c.unlessRecorded(p.Group, func() (Result, error) { return c.replace(ctx, p) })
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

// beginLimit is how long a newly elected node may take to begin its work, or to end
// the work of its previous term.
const beginLimit = 5 * time.Second

// lead returns the work under way. It waits a little for it, because a leader is
// asked as soon as it is known.
func (c *Controller) lead(ctx context.Context) (*run, error) {
	ctx, cancel := context.WithTimeout(ctx, beginLimit)
	defer cancel()
	for {
		c.mu.Lock()
		begun := c.begun
		c.mu.Unlock()
		select {
		case <-begun:
		case <-ctx.Done():
			return nil, ErrNotLeading
		}
		if r, err := c.leading(); err == nil {
			return r, nil
		}
	}
}

func (c *Controller) leading() (*run, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.run == nil {
		return nil, ErrNotLeading
	}
	return c.run, nil
}

// readyFor is how long a replica may take to come near its master before a
// switchover begins. nearly is how near it has to be, in bytes.
const (
	readyFor = 10 * time.Second
	nearly   = 1 << 20
)

// ready waits until a switchover would be short: silent nodes have lost their
// leases, and the replica is near its master.
func (r *run) ready(ctx context.Context, s *topology.State, g topology.Group, addr string) error {
	ctx, cancel := context.WithTimeout(ctx, barrierLimit(s)+readyFor)
	defer cancel()
	if indexOf(g, addr) < 0 {
		return &topology.Error{Code: topology.CodeNoServer, Message: fmt.Sprintf("group %d has no server %s", g.ID, addr), Hint: "see CODIS.GROUPS"}
	}
	for {
		master := askMember(ctx, redis.TargetFor(s, g.ID, g.Master))
		if master.err != nil {
			return fmt.Errorf("the master is unreachable: %w; CODIS.GROUP PROMOTE %d %s FORCE replaces it and discards its unreplicated writes", master.err, g.ID, addr)
		}
		candidate := askMember(ctx, redis.TargetFor(s, g.ID, addr))
		rule := ruleOf(s, g, r.c.cfg.Watcher.Snapshot(), since{now: time.Now()})
		rule.replID, rule.origin = master.ReplID, nil
		unfit := candidate.fit(rule)
		behind := master.Offset - candidate.Offset
		switch {
		case unfit == nil && candidate.full() && (master.limit == 0 || candidate.limit < master.limit):
			return fmt.Errorf("server %s uses %s, more than its maxmemory of %s, while its master has %s: run CONFIG SET maxmemory on it first; FORCE promotes it with the master's limit",
				addr, bytesize.Format(candidate.memory), bytesize.Format(candidate.limit), limitText(master.limit))
		case unfit == nil && behind <= nearly:
			return r.withAll(ctx, s)
		case unfit != nil && !errors.As(unfit, new(notYet)):
			return fmt.Errorf("server %s cannot be promoted: %w", addr, unfit)
		}
		select {
		case <-time.After(50 * time.Millisecond): // servers send no notice
		case <-ctx.Done():
			if unfit != nil {
				return fmt.Errorf("server %s cannot be promoted: %w", addr, unfit)
			}
			return fmt.Errorf("server %s is %d bytes behind its master and is not catching up; retry when the write load is lower", addr, behind)
		}
	}
}

// withAll returns when every node follows the table, or has no lease.
func (r *run) withAll(ctx context.Context, s *topology.State) error {
	if _, err := r.c.store.Barrier(ctx, s.Epoch); err != nil {
		return fmt.Errorf("wait for all nodes: %w", err)
	}
	return nil
}

// await begins a promotion and waits for its end. Run carries it out.
func (r *run) await(ctx context.Context, begin topology.Command) (Result, error) {
	changed, unsubscribe := r.c.store.Subscribe()
	defer unsubscribe()
	group := begin.Body.(topology.PromotionBegin).Group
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
	return r.resultOf(group, epoch)
}

func (r *run) resultOf(group int, epoch uint64) (Result, error) {
	g := r.c.store.State().Groups[group]
	r.mu.Lock()
	result, ok := r.results[epoch]
	r.mu.Unlock()
	if !ok { // another leader has ended the promotion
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

// begin begins a promotion that no person asked for, and carries it through. It asks the
// servers once more, since what the Prober knows may be a second old.
func (r *run) begin(ctx context.Context, a action) error {
	s := r.c.store.State()
	g, ok := s.Groups[a.group]
	if !ok || g.Epoch != a.epoch {
		return tasks.ErrStale
	}
	to := a.addr
	if a.kind == topology.PromotionFailover {
		rule := ruleOf(s, g, r.c.cfg.Watcher.Snapshot(), since{now: time.Now()})
		best, ok := choose(g, r.askMembers(ctx, s, g), rule)
		if !ok {
			return fmt.Errorf("no replica can be promoted: %s", best)
		}
		to = best.addr
		if err := r.checkPromotion(ctx, s, g, Step{Addr: to}); err != nil {
			return err
		}
		// Check this before anybody has to wait for a promotion that can't succeed.
		if err := r.checkFencesAt(ctx, s, g, to); err != nil {
			return err
		}
	}
	from := g.Servers[indexOf(g, g.Master)]
	_, err := r.c.propose(ctx, topology.Command{ExpectGroupEpoch: g.Epoch, Body: topology.PromotionBegin{
		Group: g.ID, Kind: a.kind, From: from.Addr, FromRunID: from.RunID, To: to, Reason: a.reason,
	}})
	if err != nil {
		return stale(err)
	}
	return r.promotion(ctx, g.ID)
}

func (r *run) checkFencesAt(ctx context.Context, s *topology.State, g topology.Group, addr string) error {
	ctx, cancel := context.WithTimeout(ctx, r.c.cfg.StepTimeout)
	defer cancel()
	c, err := redis.Dial(ctx, redis.TargetFor(s, g.ID, addr))
	if err != nil {
		return err
	}
	defer c.Close()
	return r.checkFencesOn(ctx, c, s, g.ID)
}

// checkFencesOn is checkFences with an error for people, also for a replica without its master.
func (r *run) checkFencesOn(ctx context.Context, c *resp.Client, s *topology.State, group int) error {
	return tooOld(group, c.Addr(), withoutMaster(ctx, c, func() error { return checkFences(ctx, c, s, group) }))
}

// tooOld explains an error of checkFences; err may be nil.
func tooOld(group int, addr string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("the data on server %s predates the migration in progress: %w; CODIS.GROUP PROMOTE %d %s FORCE promotes it anyway", addr, err, group, addr)
}

// askMembers asks all servers of a group but its master, at the same time. A server
// that is down gets less time than the others, since clients are waiting.
func (r *run) askMembers(ctx context.Context, s *topology.State, g topology.Group) []member {
	ctx, cancel := context.WithTimeout(ctx, r.c.cfg.StepTimeout)
	defer cancel()
	shortly, cancelShortly := context.WithTimeout(ctx, r.c.cfg.StepTimeout/4)
	defer cancelShortly()
	seen := r.c.cfg.Watcher.Snapshot()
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
		all.Go(func() { members[i] = askMember(ctx, redis.TargetFor(s, g.ID, server.Addr)) })
	}
	all.Wait()
	return members
}

// askMember asks one server what it is.
func askMember(ctx context.Context, t redis.Target) member {
	c, err := redis.Dial(ctx, t)
	if err != nil {
		return member{addr: t.Addr, err: err}
	}
	defer c.Close()
	f, err := redis.Ask(ctx, c)
	return memberFrom(f, err)
}
