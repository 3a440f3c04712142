package sim

import (
	"slices"
	"time"

	"codis/raftstore/topology"
)

// stallLimit is how long the faults of a minority may keep the other nodes from making progress.
const stallLimit = 20 * time.Second

// healthySince reports whether no fault has affected a node, the network or a majority of the voters since a time.
func (w *world) healthySince(m *machine, since time.Time) bool {
	healthy := slices.DeleteFunc(slices.Clone(w.originals), func(m *machine) bool { return !w.isHealthyMember(m, since) || !w.state.Nodes[m.id].Voter })
	return w.ctx.Err() == nil && w.network.calmSince(since) && w.isHealthyMember(m, since) && 2*len(healthy) > w.state.Voters()
}

// isHealthyMember excludes a node that has had no lease since its start, because it may have a retired secret.
func (w *world) isHealthyMember(m *machine, since time.Time) bool {
	x, member := m.proxy(), w.state.Nodes[m.id]
	if x == nil || !m.nodeFaults.calmSince(since) || m.node.leased.IsZero() || m.node.leased.After(since) {
		return false
	}
	own := x.cfg.State()
	return own.ClusterID == w.state.ClusterID && member.ID != "" && own.Nodes[m.id].Incarnation == member.Incarnation
}

// checkLease checks that a healthy node does not stay without a lease. leasedAt is when it last had one.
func (w *world) checkLease(m *machine, x *proxy, leasedAt *time.Time) {
	if x.UsersConfirmed() {
		if *leasedAt = time.Now(); m.proxy() == x && m.node.leased.IsZero() {
			m.node.leased = time.Now()
		}
	} else if since := time.Now().Add(-stallLimit); leasedAt.Before(since) && w.healthySince(m, since) {
		w.violate("no lease", "node %s has had none for %v, although it and a majority are healthy", m.name, stallLimit)
	}
}

// awaitLeases checks that all nodes but the victim of a fault have a lease once the limit has passed.
func (w *world) awaitLeases(victim *machine, limit time.Duration) {
	w.active.Go(func() {
		time.Sleep(limit)
		for _, m := range w.originals {
			if x := locked(w, m.proxy); m != victim && (x == nil || !x.UsersConfirmed()) {
				w.violate("outage", "node %s has no lease %v after the fault of %s", m.name, limit, victim.name)
			}
		}
	})
}

// awaitPromotion checks that a promotion ends in time if its candidate and the leader are healthy.
func (w *world) awaitPromotion(g topology.Group) {
	began, leader := time.Now(), w.leader
	time.AfterFunc(stallLimit, func() {
		w.do(func() {
			p := w.state.Groups[g.ID].Promotion
			if p != nil && p.Epoch == g.Promotion.Epoch && leader == w.leader && w.healthySince(leader, began) && w.servers[p.To].m.faults.calmSince(began) {
				w.violate("slow promotion", "group %d still waits for promotion %d after %v", g.ID, p.Epoch, stallLimit)
			}
		})
	})
}

// checkRelieved checks that a machine whose disk has been full since a time has no managed master with a healthy replica.
func (w *world) checkRelieved(m *machine, since time.Time) {
	calm := since.Add(-2 * time.Minute) // an earlier fault may have left the replica unfit
	if w.External || time.Since(since) < stallLimit || !m.full.Load() || slices.ContainsFunc(w.originals, func(o *machine) bool {
		return !o.nodeFaults.calmSince(calm) || o != m && !o.faults.calmSince(calm) || !w.network.calmSince(calm)
	}) {
		return
	}
	for _, g := range w.state.Groups {
		members := w.members(g.Local())
		synced := func(s *server) bool {
			_, linked := s.Role()
			return s.m != m && !linked.IsZero() && linked.Before(since)
		}
		if w.servers[g.Master].m == m && g.Promotion == nil && m.faults.active == 1 && m.faults.ended.Before(calm) && slices.ContainsFunc(members, synced) {
			w.violate("sick master", "the master of group %d has had a full disk for %v", g.ID, time.Since(since))
		}
	}
}
