package raftstore

import (
	"context"
	"iter"
	"maps"
	"slices"
	"sync"

	"codis/raftstore/lease"
)

// AskLeaseholders is AskNodes for queries that a client waits for. It also skips the nodes that are Lapsed.
func (s *Store) AskLeaseholders(ctx context.Context, query ...string) iter.Seq[[]byte] {
	return s.queryNodes(ctx, s.peers.call, s.Lapsed(), query)
}

// Lapsed returns the IDs of the nodes that had no lease at this node's last renewal, and have not called this node recently.
func (s *Store) Lapsed() []string { return s.peers.lapsed.list() }

// lapsedNodes is a node's copy of the leader's list of members without a lease. The list is up to one renewal old, so a call from a
// node overrides it: otherwise queries would miss a node that has just started.
type lapsedNodes struct {
	mu  sync.Mutex
	ids []string
	// called holds the time of each node's last call, for recent calls only.
	called map[string]int64
}

// set replaces the list, and forgets the calls before the given time.
func (l *lapsedNodes) set(ids []string, before int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ids = ids
	maps.DeleteFunc(l.called, func(_ string, at int64) bool { return at < before })
}

func (l *lapsedNodes) noteCall(id string, now int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.called == nil {
		l.called = map[string]int64{}
	}
	l.called[id] = now
}

func (l *lapsedNodes) list() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(l.ids), func(id string) bool { _, recent := l.called[id]; return recent })
}

// lapsed returns the members whose lease has expired by their own clock. A new ledger assumes that all have a lease, so the previous
// leader's list applies to the members that have not reported in this term.
func (b *leases) lapsed() (ids []string) {
	state, inherited := b.leader.state(), b.leader.peers.lapsed.list()
	horizon := b.leader.now() + 2*int64(lease.Margin(lease.TimesOf(state).Length))
	b.mu.Lock()
	defer b.mu.Unlock()
	for id, node := range state.Nodes {
		a, known := b.ledger.Account(lease.HolderOf(node))
		if reported := a.Format != 0; known && a.Until <= horizon || !reported && slices.Contains(inherited, id) {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}
