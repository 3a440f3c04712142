package raftstore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/tidwall/redcon"

	"codis/raftstore/lease"
	"codis/raftstore/topology"
)

// renewalWindow is how long the leader collects lease renewals so that they can share one round.
const renewalWindow = 20 * time.Millisecond

// leases grants leases for one term. It wraps the ledger with a lock and runs the rounds that renewals wait for.
type leases struct {
	leader *leadership
	// term is the Raft term. ctx is cancelled shortly after the term ends.
	term uint64
	ctx  context.Context
	// changed wakes barriers after each message from a node.
	changed broadcast
	// applied is a result of waitCommitted in this term, or 0.
	applied atomic.Uint64
	// probing is set while the entry of probe is in flight.
	probing atomic.Bool

	// mu guards the fields below.
	mu     sync.Mutex
	ledger *lease.Ledger
	open   *round // the round that renewals can still join; nil if there is none
	// reports holds the members' health reports from this term.
	reports reports
}

// errRoundTimeout is returned when the leader could not confirm its term in time.
var errRoundTimeout = errors.New("the leader timed out confirming its term")

// round is one confirmation of the leader's term, and the renewals that wait for it.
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

// check returns ErrNotLeader if the term is over. Raft adopts a new term before it writes or commits that term's entries, so after
// a successful check, everything applied so far belongs to this term or an earlier one.
func (b *leases) check() error {
	if b.leader.raft.CurrentTerm() == b.term {
		return nil
	}
	return ErrNotLeader
}

// errSuperseded is returned while the table has evidence of a successor.
var errSuperseded = errors.New("another site has taken over")

// record stores a node's message in the ledger and wakes barriers.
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

// renew grants a lease or returns the reason for refusing it.
func (b *leases) renew(ctx context.Context, r lease.Renewal) (granted, error) {
	arrived := b.leader.now()
	if err := b.record(r); err != nil {
		return granted{}, err
	}
	poke(b.leader.cfg.Reported)
	// Refuse early if possible, to avoid a round.
	if err := b.grant(arrived, 0, r); err != nil {
		return granted{}, err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, b.leader.cfg.PeerTimeout, errRoundTimeout)
	defer cancel()
	if err := b.confirm(ctx); err != nil {
		return granted{}, err
	}
	// Read the state only after the round, so that it includes any earlier removal of the requester or change of the
	// lease length.
	length := lease.TimesOf(b.leader.state()).Length
	err := b.grant(arrived, length, r)
	return granted{Lease: length, Copied: b.copied(r), Adopted: b.adopted(), Lapsed: b.lapsed()}, err
}

// adopted returns an epoch that every member has adopted, or 0 if some member has not reported in this term.
func (b *leases) adopted() uint64 {
	members := b.leader.state().Nodes
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.ledger.Adopted(members)
}

func (b *leases) grant(arrived int64, length time.Duration, r lease.Renewal) error {
	state := b.leader.state()
	if state.Sites.Successor != nil {
		return errSuperseded
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.ledger.Grant(arrived, length, r, state.Nodes[r.ID])
}

// refusesCopy reports whether the leader has already accepted another process with the same identity as the sender of g.
func (b *leases) refusesCopy(g greeting) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.ledger.RefusesCopy(b.leader.now(), lease.Renewal{ID: g.Node.ID, Incarnation: g.Node.Incarnation, Starts: g.Starts, Run: g.Run})
}

// copied reports whether a process with a copy of the node's directory was recently refused.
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

// confirm waits for a round that starts after the call. Success proves that no later leader had been elected when the call began, and
// that the table has every command that was committed by then.
func (b *leases) confirm(ctx context.Context) error {
	b.mu.Lock()
	r := b.open
	if r == nil {
		r = &round{done: make(chan struct{})}
		if !b.leader.spawn(func() { b.run(r) }) {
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

// run waits for the renewal window to close and then runs the round.
func (b *leases) run(r *round) {
	defer close(r.done)
	window := time.NewTimer(renewalWindow)
	defer window.Stop()
	select {
	case <-window.C:
	case <-b.ctx.Done():
	}
	// Close the round first: its heartbeats must be sent after all of its renewals have arrived.
	b.mu.Lock()
	b.open = nil
	b.mu.Unlock()
	r.err = b.readIndex()
}

// readIndex confirms the term and brings the table up to date, without waiting for a disk write.
func (b *leases) readIndex() error {
	if before := b.leader.cfg.seams.beforeRound; before != nil {
		if err := before(b.ctx); err != nil {
			return err
		}
	}
	// A leader that cannot commit at all could not record that another site has taken over.
	if err := b.leader.proposer.stuck(); err != nil {
		return err
	}
	b.probe()
	// A follower that has applied a removal or a shorter lease assumes that it affects all later renewals; see lease.Past.
	applied, err := b.leader.waitCommitted(b.ctx, b.applied.Load())
	if err != nil {
		return err
	}
	b.applied.Store(applied)
	return b.leader.confirmTerm(b.term)
}

// probe commits a no-op entry in the background, unless one is in flight. In an idle cluster, only these entries reveal slow, failed
// and repaired disks, and the lag of a standby site.
func (b *leases) probe() {
	if b.probing.CompareAndSwap(false, true) {
		b.leader.spawn(func() {
			defer b.probing.Store(false)
			_ = b.leader.proposer.commitEntry(b.ctx) // Status reports the causes of a failure
		})
	}
}

// nodes returns each member's lease status.
func (b *leases) nodes(state *topology.State) map[string]NodeLease {
	now := b.leader.now()
	b.mu.Lock()
	defer b.mu.Unlock()
	found := map[string]NodeLease{}
	for id, node := range state.Nodes {
		if a, known := b.ledger.Account(lease.HolderOf(node)); known {
			found[id] = NodeLease{
				Age: time.Duration(now - a.Heard), Acked: a.Acked, Left: time.Duration(max(0, a.Until-now)),
				Disk: a.Disk, Fenced: a.Fenced(now), Appended: b.leader.peers.contacts.appended(id),
			}
		}
	}
	return found
}

// MaxReport is the maximum size in bytes of the health report in a renewal.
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

// reports holds each holder's last health report, until the reporting process exits.
type reports map[lease.Holder]lastReport

type lastReport struct {
	text   []byte
	starts uint64
}

// record stores the report in a message, if any. Only renewals carry one.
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
	if verb == "RENEW" { // record the sender's disk error even without a ledger: that disk may be what keeps it from opening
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

// serveLease returns the RPC handler for RENEW, ACK or GIVEBACK.
func (ld *leadership) serveLease(verb string) func(context.Context, redcon.Conn, [][]byte) (any, error) {
	return func(ctx context.Context, conn redcon.Conn, args [][]byte) (any, error) {
		var r lease.Renewal
		if len(args) != 1 || json.Unmarshal(args[0], &r) != nil || callerOf(conn) != r.ID {
			return nil, errArguments
		}
		return ld.handleLease(ctx, verb, r)
	}
}
