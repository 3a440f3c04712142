package raftstore

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"codis/raftstore/lease"
	"codis/raftstore/topology"
)

// renewalWindow is how long a renewal waits for others, to share one entry of the
// log with them.
const renewalWindow = 20 * time.Millisecond

// leases is the leader's side of leases in one term: the ledger, the lock for it,
// and the log entries that renewals wait for.
type leases struct {
	store *Store
	// term is the number of the term. ctx ends with the term, or a little later.
	term uint64
	ctx  context.Context
	// changed wakes barriers when a node has been heard.
	changed broadcast

	// mu guards what follows.
	mu     sync.Mutex
	ledger *lease.Ledger
	open   *round // the round that renewals can still join; nil if there is none
	// reports are what members have reported in this term.
	reports reports
}

// errNoEntry is returned when the leader could not commit an entry in time.
var errNoEntry = errors.New("the leader timed out committing a log entry")

// round is one log entry, and the renewals that wait for it.
type round struct {
	done chan struct{}
	err  error // written before done is closed
}

// takeLeases lets this node grant leases. An entry that was written in its term must
// have been applied here before.
func (s *Store) takeLeases(ctx context.Context, term uint64) error {
	opening := s.fsm.past.Opening(s.now(), s.State())
	b := &leases{store: s, term: term, ctx: ctx, ledger: lease.Open(opening), reports: reports{}}
	if err := b.check(); err != nil {
		return err
	}
	s.leases.Store(b)
	return nil
}

// check returns ErrNotLeader when the term is over. Raft learns of a later term
// before it writes or commits an entry of it. So everything that was committed or
// applied here before a successful check is of this term or an earlier one.
func (b *leases) check() error {
	if b.store.raft.CurrentTerm() == b.term {
		return nil
	}
	return ErrNotLeader
}

// record notes that a node was heard, and what it said.
func (b *leases) record(r lease.Renewal) error {
	now, member := b.store.now(), b.store.State().Nodes[r.ID]
	b.mu.Lock()
	err := b.ledger.Record(now, r, member)
	if err == nil {
		b.reports.record(r)
	}
	b.mu.Unlock()
	if err == nil {
		b.changed.all()
	}
	return err
}

// renew grants a lease, or returns why it can't.
func (b *leases) renew(ctx context.Context, r lease.Renewal) (granted, error) {
	arrived := b.store.now()
	if err := b.record(r); err != nil {
		return granted{}, err
	}
	// If the renewal can be refused already, no entry is needed.
	if err := b.grant(arrived, 0, r); err != nil {
		return granted{}, err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, b.store.cfg.PeerTimeout, errNoEntry)
	defer cancel()
	if err := b.confirm(ctx); err != nil {
		return granted{}, err
	}
	// Read the state only now. This node has applied everything that was committed
	// before the entry, such as the removal of the node that asks, or a new lease
	// length.
	length := lease.TimesOf(b.store.State()).Length
	err := b.grant(arrived, length, r)
	return granted{Lease: length, Copied: b.copied(r), Adopted: b.adopted()}, err
}

// adopted returns the epoch of a table that every member has adopted; 0 when one of them
// has not been heard in this term.
func (b *leases) adopted() uint64 {
	members := b.store.State().Nodes
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.ledger.Adopted(members)
}

func (b *leases) grant(arrived int64, length time.Duration, r lease.Renewal) error {
	member := b.store.State().Nodes[r.ID]
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.ledger.Grant(arrived, length, r, member)
}

// refusesCopy says whether another process already speaks for the node that greets.
func (b *leases) refusesCopy(g greeting) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.ledger.RefusesCopy(b.store.now(), lease.Renewal{ID: g.Node.ID, Incarnation: g.Node.Incarnation, Starts: g.Starts, Run: g.Run})
}

// copied says whether a process with a copy of the node's directory was refused just now.
func (b *leases) copied(r lease.Renewal) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.ledger.Copied(b.store.now(), r.Holder())
}

// giveBack records that a process has stopped serving.
func (b *leases) giveBack(r lease.Renewal) error {
	if err := b.record(r); err != nil {
		return err
	}
	now := b.store.now()
	b.mu.Lock()
	b.ledger.GiveBack(now, r)
	b.reports.forget(r)
	b.mu.Unlock()
	b.changed.all()
	return nil
}

// confirm waits for a log entry that is written after the call and in this term. It
// returns when that entry is committed and all entries before it are applied here.
// So no other leader had committed an entry of a later term when the call began.
func (b *leases) confirm(ctx context.Context) error {
	b.mu.Lock()
	r := b.open
	if r == nil {
		r = &round{done: make(chan struct{})}
		if !b.store.spawn(func() { b.write(r) }) {
			b.mu.Unlock()
			return ErrClosed
		}
		b.open = r
	}
	b.mu.Unlock()
	select {
	case <-r.done:
		if r.err != nil {
			return fmt.Errorf("%w: %w", ErrNotLeader, r.err)
		}
		return b.check()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// write waits until the window has closed, writes the entry, and waits for it.
func (b *leases) write(r *round) {
	defer close(r.done)
	window := time.NewTimer(renewalWindow)
	defer window.Stop()
	select {
	case <-window.C:
	case <-b.ctx.Done():
	}
	// From here on no renewal can join the round: the entry must be written after
	// every renewal in it has arrived.
	b.mu.Lock()
	b.open = nil
	b.mu.Unlock()
	r.err = b.store.commitEntry(b.ctx)
}

// commitEntry writes an empty entry, and returns when it is committed and all
// entries before it are applied here.
func (s *Store) commitEntry(ctx context.Context) error {
	if before := s.cfg.seams.beforeEntry; before != nil {
		if err := before(ctx); err != nil {
			return err
		}
	}
	if err := s.stuck(); err != nil {
		return err
	}
	began := time.Now()
	err := s.await(ctx, s.waiting.watch(s.raft.Barrier(s.cfg.PeerTimeout)))
	if err == nil {
		s.commits.lease.Observe(time.Since(began).Seconds())
	}
	return err
}

// nodes returns what Status says about the lease of each member.
func (b *leases) nodes(state *topology.State) map[string]NodeLease {
	now := b.store.now()
	b.mu.Lock()
	defer b.mu.Unlock()
	found := map[string]NodeLease{}
	for id, node := range state.Nodes {
		if a, known := b.ledger.Account(lease.HolderOf(node)); known {
			found[id] = NodeLease{
				Age: time.Duration(now - a.Heard), Acked: a.Acked, Left: time.Duration(max(0, a.Until-now)),
				Disk: a.Disk, Fenced: a.Fenced(now),
			}
		}
	}
	return found
}

// MaxReport bounds what one renewal may carry of a node's observations, in bytes.
const MaxReport = 64 << 10

// Reports returns the last result of Config.Report that each member has sent in this
// term, by node ID; nil when this node does not lead. A report counts even if the
// renewal that carried it was refused. Status.Nodes tells how old a report is, and
// whether its sender may still serve. Reports must not be modified.
func (s *Store) Reports() map[string][]byte {
	leases := s.leases.Load()
	if leases == nil {
		return nil
	}
	members := s.State().Nodes
	leases.mu.Lock()
	defer leases.mu.Unlock()
	found := map[string][]byte{}
	for who, last := range leases.reports {
		if lease.HolderOf(members[who.ID]) == who {
			found[who.ID] = last.text
		}
	}
	return found
}

// RenewNow renews this node's lease and sends its report at once. It is for
// observations that the leader should not learn a second later. It does not block.
func (s *Store) RenewNow() { poke(s.renewNow) }

// report is what this node sends with a renewal.
func (s *Store) report() []byte {
	if s.cfg.Report == nil {
		return nil
	}
	data := s.cfg.Report()
	if len(data) > MaxReport {
		s.log.Error("the health report is too large to send", "bytes", len(data), "limit", MaxReport)
		return nil
	}
	return data
}

// reports are the last reports, by data directory. A report is dropped when its
// process ends.
type reports map[lease.Holder]lastReport

type lastReport struct {
	text   []byte
	starts uint64
}

// record keeps the report in a message of a member. Only renewals carry one.
func (b reports) record(r lease.Renewal) {
	switch {
	case len(r.Report) > MaxReport:
	case len(r.Report) > 0:
		b[r.Holder()] = lastReport{r.Report, r.Starts}
	case b[r.Holder()].starts < r.Starts:
		delete(b, r.Holder())
	}
}

// forget drops the report of a process that has stopped serving.
func (b reports) forget(r lease.Renewal) {
	if b[r.Holder()].starts <= r.Starts {
		delete(b, r.Holder())
	}
}
