package failover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"codis/migrate/position"
	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/migrate/tasks"
	"codis/raftstore/topology"
)

// SiteCopy describes the best copy of a group's data at a site.
type SiteCopy struct {
	// Addr is empty if the site has no server of the group.
	Addr string
	// Lag is the age of the newest write that the copy is known to have, or negative if it has no usable data.
	Lag time.Duration
	// InSync is the number of the site's servers that replicate from the master now.
	InSync int
	// Why is the reason why the copy could not take over, or empty.
	Why string
}

// CopyAt returns the best copy of a group's data at a site, according to this node's probes. It is pure.
//
// The lag is the age of the copy's heartbeat, which needs no contact with the master. Until the servers of a former primary site are
// in sync, it counts from the promotion.
func CopyAt(s *topology.State, g topology.Group, site string, seen map[string]probe.Health, now time.Time) SiteCopy {
	if g.Site() == site {
		return SiteCopy{Addr: g.Master}
	}
	best, inSync := SiteCopy{Lag: -1, Why: "it has no server at this site"}, 0
	rule := criteriaFor(s, g, seen, outage{now: now})
	for _, server := range g.At(site) {
		h, c := seen[server.Addr], SiteCopy{Addr: server.Addr, Lag: -1}
		if topology.NormalizeLabel(h.Heartbeat.Origin) == s.Label(g.ID) && !h.Heartbeat.At.IsZero() {
			c.Lag = max(0, now.Sub(h.Heartbeat.At))
			if site != s.Sites.Primary && h.Heartbeat.Epoch < min(s.Sites.Forced, g.Promoted) { // the old site's leader kept writing heartbeats
				c.Lag = max(c.Lag, now.Sub(time.UnixMilli(s.Sites.ForcedAt)))
			}
		}
		switch {
		case h.State != probe.StateUp && h.State != probe.StateSyncing:
			c.Why = fmt.Sprintf("%s is %s", server.Addr, h.State)
		case c.Lag < 0:
			c.Why = server.Addr + " has not completed a synchronization"
		case h.Diverged(g):
			c.Why = server.Addr + " has diverged"
		case h.LinkUp && h.Follows == g.Master && h.RunID == server.RunID:
			inSync++
		}
		if best.Addr == "" || c.Why == "" && (best.Why != "" || rankProbed(h, rule).compare(rankProbed(seen[best.Addr], rule)) > 0) {
			best = c
		}
	}
	best.InSync = inSync
	return best
}

// cutOff reports whether a site other than the leader's has servers of the group, all of which are unreachable.
func (d *decision) cutOff(site string) bool {
	servers := d.g.At(site)
	return site != d.s.Nodes[d.o.leader].Site && len(servers) > 0 && !slices.ContainsFunc(servers, func(v topology.Server) bool { return d.o.seen[v.Addr].Failures == 0 })
}

// abandoned reports whether a forced promotion has left the group's master behind, and the new primary site can continue without it:
// a server there has the data, the group needs none, or slots can return to their source.
func (d *decision) abandoned() bool {
	if !d.s.Abandons(d.g) {
		return false
	}
	c := CopyAt(d.s, d.g, d.s.Sites.Primary, d.o.seen, d.o.now)
	revertible := d.master.State != probe.StateUp && d.s.Unconfirmed(d.g.ID) != nil
	return d.o.seen[c.Addr].State.Alive() && (c.Lag >= 0 || !slices.Contains(d.o.masters, d.g.Master) || revertible)
}

// handOver plans a switchover to the primary site, once that site has the leader and enough replicas to accept writes.
//
// So the voters move first, and with durability-replicas, the new local replicas are synchronized across the link before the
// switchover.
func (d *decision) handOver() {
	site := d.s.Sites.Primary
	if d.g.Site() == site || d.s.Nodes[d.o.leader].Site != site {
		return
	}
	switch c := CopyAt(d.s, d.g, site, d.o.seen, d.o.now); {
	case d.s.Abandons(d.g) && (c.Addr == "" || d.o.seen[c.Addr].State != probe.StateUnknown):
		d.add(action{step: stepAdopt})
	case c.InSync > d.s.Settings.Int("durability-replicas"):
		d.promote(action{step: stepHandOver, addr: c.Addr, reason: fmt.Sprintf("site %s is the primary site", site)})
	}
}

// adoptMaster lets a group without a usable replica at the new primary site serve from its old master, which has returned. The group
// then moves by a switchover.
func (r *reconciler) adoptMaster(ctx context.Context, _ action) error {
	return r.commit(ctx, topology.MasterAdopt{Group: r.group})
}

// maxHandOvers is how many groups switch over to the primary site concurrently. Each makes every node reconnect, and a burst of them
// would prolong all pauses.
const maxHandOvers = 4

// handOverGroup is switchOver within maxHandOvers. It does not wait for its turn, since that would block the group's failover.
func (r *reconciler) handOverGroup(ctx context.Context, a action) error {
	select {
	case r.c.handOvers <- struct{}{}:
		defer func() { <-r.c.handOvers }()
		return r.switchOver(ctx, a)
	default:
		return tasks.ErrStale
	}
}

// switchOver starts a switchover and executes it.
func (r *reconciler) switchOver(ctx context.Context, a action) error {
	s := r.c.store.State()
	g := s.Groups[r.group]
	if g.Epoch != a.epoch {
		return tasks.ErrStale
	}
	if err := r.ready(ctx, s, g, a.addr); err != nil {
		return err
	}
	if err := r.checkPromotion(ctx, s, g, Step{Addr: a.addr}); err != nil {
		return err
	}
	a.kind = topology.PromotionSwitchover
	return r.begin(ctx, a)
}

// takeOverGroup promotes the newest copy at the primary site after a forced promotion. If that copy still replicates from the old
// master, it first tries a switchover, which loses nothing.
func (r *reconciler) takeOverGroup(ctx context.Context, a action) error {
	s := r.c.store.State()
	g := s.Groups[r.group]
	if g.Epoch != a.epoch || !s.Abandons(g) {
		return tasks.ErrStale
	}
	v := &survey{s: s, g: g, seen: map[string]probe.Health{g.Master: {Failures: 1}}} // do not wait long for the old master
	addrs := []string{g.Master}
	for _, server := range g.At(s.Sites.Primary) {
		addrs = append(addrs, server.Addr)
	}
	v.inspect(ctx, addrs...)
	best, err := newestCopy(v, addrs[1:])
	if unreadable := func(addr string) bool { return !v.copies[addr].readable() }; err != nil && unreadable(g.Master) && !slices.ContainsFunc(addrs[1:], unreadable) {
		return cmp.Or(r.revertMissing(ctx, s, position.Lineage{}), tasks.ErrStale) // that may leave the group without slots
	} else if err != nil {
		return err
	}
	a.addr, a.reason = best.addr, fmt.Sprintf("site %s was promoted by force", s.Sites.Primary)
	if best.mirrors(v.copies[g.Master]) && r.state().failure == "" {
		return r.handOverGroup(ctx, a)
	}
	if err := v.check(Step{Action: StepPromote, Addr: a.addr, Force: true}).Refusal; err != nil {
		return err
	}
	if best.Syncing { // end the transfer, which would otherwise last until repl-timeout
		if err := r.stopTransfer(ctx, a); err != nil {
			return err
		}
	}
	if err := r.revertMissing(ctx, s, v.copyOf(g.Servers[indexOf(g, a.addr)]).Lineage); err != nil {
		return err
	}
	a.kind, a.force = topology.PromotionFailover, true
	return r.begin(ctx, a)
}

// revertMissing reverts the unconfirmed switches to the group whose keys a copy lacks.
func (r *reconciler) revertMissing(ctx context.Context, s *topology.State, copy position.Lineage) error {
	for _, revert := range s.Unconfirmed(r.group) {
		if b, _ := s.Jobs[revert.Job].Batch(revert.Epoch); !copy.Has(position.Point(*b.Unconfirmed)) {
			if err := r.commit(ctx, revert); err != nil {
				return err
			}
		}
	}
	return nil
}

// newestCopy returns the inspected server with the most recent data. A server without the group's label qualifies only if the group has
// no slots.
func newestCopy(v *survey, addrs []string) (dataCopy, error) {
	var copies []dataCopy
	for _, addr := range addrs {
		c := v.copies[addr]
		if c.readable() && (c.label == v.s.Label(v.g.ID) || !slices.Contains(masters(v.s), v.g.Master)) {
			copies = append(copies, c)
		}
	}
	if copies == nil {
		return dataCopy{}, errors.New("no server at the primary site has its data")
	}
	rule := criteriaFor(v.s, v.g, nil, outage{now: time.Now()})
	return slices.MaxFunc(copies, func(a, b dataCopy) int { return a.rank(rule).compare(b.rank(rule)) }), nil
}

func (r *reconciler) stopTransfer(ctx context.Context, a action) error {
	ctx, cancel := context.WithTimeout(ctx, r.c.cfg.StepTimeout)
	defer cancel()
	_, c, err := r.open(ctx, a)
	if err != nil {
		return err
	}
	defer c.Close()
	return r.send(ctx, c, roleChange{epoch: a.epoch, follow: &redis.Target{Addr: nowhere}, confirm: r.unchanged(a)})
}

// FindSuccessor returns evidence that another site has taken over, or nil if there is none or the state has it already. A script could
// forge the reserved keys of a master at the primary site, so those do not count. It is pure.
func FindSuccessor(s *topology.State, seen map[string]probe.Health) *topology.Supersede {
	for _, g := range s.Groups {
		if evidence := successorIn(s, g, seen); evidence != nil {
			return evidence
		}
	}
	return nil
}

func successorIn(s *topology.State, g topology.Group, seen map[string]probe.Health) *topology.Supersede {
	if s.Sites.Primary == "" || s.Sites.Successor != nil || s.Format < topology.FencingFormat {
		return nil
	}
	for _, server := range g.Servers {
		h := seen[server.Addr]
		if (g.Remote(server.Addr) || server.Site != s.Sites.Primary) && h.Role == redis.RoleMaster && s.IsSuccessorEpoch(h.Promotion.Epoch) && topology.NormalizeLabel(h.Promotion.Label) == s.Label(g.ID) {
			return &topology.Supersede{Server: server.Addr, Epoch: h.Promotion.Epoch}
		}
	}
	return nil
}

// recentProbe is the maximum age of a probe that proves that no other site has taken over. A takeover takes longer than this.
const recentProbe = 3 * time.Second

// mayHaveSuccessor reports whether another site could have taken over unnoticed: the last probe of one of the group's remote servers
// succeeded, but is older than recentProbe. That happens after this node was suspended.
func (d *decision) mayHaveSuccessor() bool {
	return slices.ContainsFunc(d.g.Servers, func(v topology.Server) bool {
		h := d.o.seen[v.Addr]
		return d.g.Remote(v.Addr) && h.State == probe.StateUp && h.Failures == 0 && d.o.now.Sub(h.At) > recentProbe
	})
}
