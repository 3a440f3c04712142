package raftstore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/tidwall/redcon"

	"codis/raftstore/lease"
	"codis/raftstore/topology"
)

// renewalWindow is how long a renewal waits for others, to share one entry of the
// log with them.
const renewalWindow = 20 * time.Millisecond

// leases is the leader's side of leases in one term: the ledger, the lock for it,
// and the log entries that renewals wait for.
type leases struct {
	leader *leadership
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

// openLedger starts granting leases. An entry of this term must have been applied first.
func (ld *leadership) openLedger(ctx context.Context, term uint64) error {
	opening := ld.fsm.past.Opening(ld.now(), ld.state())
	b := &leases{leader: ld, term: term, ctx: ctx, ledger: lease.Open(opening), reports: reports{}}
	if err := b.check(); err != nil {
		return err
	}
	ld.leases.Store(b)
	return nil
}

// check returns ErrNotLeader when the term is over. Raft learns of a later term
// before it writes or commits an entry of it. So everything that was committed or
// applied here before a successful check is of this term or an earlier one.
func (b *leases) check() error {
	if b.leader.raft.CurrentTerm() == b.term {
		return nil
	}
	return ErrNotLeader
}

// record notes that a node was heard, and what it said.
func (b *leases) record(r lease.Renewal) error {
	now, member := b.leader.now(), b.leader.state().Nodes[r.ID]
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
	arrived := b.leader.now()
	if err := b.record(r); err != nil {
		return granted{}, err
	}
	// If the renewal can be refused already, no entry is needed.
	if err := b.grant(arrived, 0, r); err != nil {
		return granted{}, err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, b.leader.cfg.PeerTimeout, errNoEntry)
	defer cancel()
	if err := b.confirm(ctx); err != nil {
		return granted{}, err
	}
	// Read the state only now. This node has applied everything that was committed
	// before the entry, such as the removal of the node that asks, or a new lease
	// length.
	length := lease.TimesOf(b.leader.state()).Length
	err := b.grant(arrived, length, r)
	return granted{Lease: length, Copied: b.copied(r), Adopted: b.adopted()}, err
}

// adopted returns an epoch that every member has adopted, or 0 if one has not reported in this term.
func (b *leases) adopted() uint64 {
	members := b.leader.state().Nodes
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.ledger.Adopted(members)
}

func (b *leases) grant(arrived int64, length time.Duration, r lease.Renewal) error {
	member := b.leader.state().Nodes[r.ID]
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.ledger.Grant(arrived, length, r, member)
}

// refusesCopy reports whether another process is already accepted as the greeting node.
func (b *leases) refusesCopy(g greeting) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.ledger.RefusesCopy(b.leader.now(), lease.Renewal{ID: g.Node.ID, Incarnation: g.Node.Incarnation, Starts: g.Starts, Run: g.Run})
}

// copied says whether a process with a copy of the node's directory was refused just now.
func (b *leases) copied(r lease.Renewal) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.ledger.Copied(b.leader.now(), r.Holder())
}

// giveBack records that a process has stopped serving.
func (b *leases) giveBack(r lease.Renewal) error {
	if err := b.record(r); err != nil {
		return err
	}
	now := b.leader.now()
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
		if !b.leader.spawn(func() { b.write(r) }) {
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
	r.err = b.leader.proposer.commitEntry(b.ctx)
}

// nodes returns what Status says about the lease of each member.
func (b *leases) nodes(state *topology.State) map[string]NodeLease {
	now := b.leader.now()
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

func (ld *leadership) reports() map[string][]byte {
	leases := ld.leases.Load()
	if leases == nil {
		return nil
	}
	members := ld.state().Nodes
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

// handleLease handles RENEW, ACK and GIVEBACK on the leader.
func (ld *leadership) handleLease(ctx context.Context, verb string, r lease.Renewal) (granted, error) {
	if verb == "RENEW" { // even before this node grants leases: that may have to wait for this very disk
		ld.peers.contacts.noteDisk(r)
	}
	leases := ld.leases.Load()
	if leases == nil {
		return granted{}, ErrNotLeader
	}
	switch verb {
	case "RENEW":
		return leases.renew(ctx, r)
	case "ACK":
		return granted{}, leases.record(r)
	case "GIVEBACK":
		return granted{}, leases.giveBack(r)
	}
	return granted{}, errArguments
}

// serveLease returns the handler for one of the messages about leases.
func (ld *leadership) serveLease(verb string) func(context.Context, redcon.Conn, [][]byte) (any, error) {
	return func(ctx context.Context, conn redcon.Conn, args [][]byte) (any, error) {
		var r lease.Renewal
		if len(args) != 1 || json.Unmarshal(args[0], &r) != nil || callerOf(conn) != r.ID {
			return nil, errArguments
		}
		return ld.handleLease(ctx, verb, r)
	}
}
