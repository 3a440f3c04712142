package raftstore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/tidwall/redcon"

	"codis/raftstore/lease"
	"codis/raftstore/peer"
)

// granted is the answer to a renewal.
type granted struct {
	// Lease is how long the lease lasts, counted from when the renewal was sent. The
	// node subtracts its margin.
	Lease time.Duration `json:"lease"`
	// Copied says that another process with a copy of the node's directory has asked
	// too, and was refused.
	Copied bool `json:"twin,omitempty"`
	// Adopted is the epoch of a table that every member has adopted; see past.adopted.
	Adopted uint64 `json:"adopted,omitempty"`
}

// now is Boottime, or the clock of a test.
func (s *Store) now() int64 {
	if s.cfg.seams.now != nil {
		return s.cfg.seams.now()
	}
	return Boottime()
}

func (s *Store) renewal() lease.Renewal {
	disk := ""
	if err := s.DiskError(); err != nil {
		disk = err.Error()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return lease.Renewal{
		ID: s.self.ID, Incarnation: s.self.Incarnation, Starts: s.identity.Starts, Run: s.run,
		Acked: s.lease.Acked(), Applied: s.State().Epoch, Format: int(s.format()), Disk: disk,
	}
}

// keepLease is a goroutine. It renews this node's lease regularly, and at once when
// the leader changes. It logs when the lease is lost and when there is one again.
func (s *Store) keepLease() {
	defer s.lease.End()
	held := false
	for {
		changed := s.leaderChanged.next()
		sent := s.now()
		times := lease.TimesOf(s.State())
		err := s.renewOnce(changed, sent, times)
		if s.ctx.Err() != nil {
			return
		}
		if has := s.LeaseUntil() > s.now(); has != held {
			held = has
			s.logLease(held, err)
		}
		next := sent + int64(untilRenewal(time.Now().Add(time.Duration(sent-s.now())), times.Renew))
		if err != nil {
			// Try again soon, but not more often than an entry can be committed.
			next = s.now() + int64(min(times.Renew, s.cfg.RetryMin))
		}
		if until := s.LeaseUntil(); held && until < next {
			next = until
		}
		select {
		case <-time.After(max(time.Millisecond, time.Duration(next-s.now()))):
		case <-changed:
		case <-s.renewNow:
		case <-s.ctx.Done():
			return
		}
	}
}

// untilRenewal returns how long after a renewal the next one is due. Nodes renew at the same moments, as their clocks have
// them, and share an entry of the log, which each of their disks writes. If the clocks differ, there are more entries.
func untilRenewal(sent time.Time, every time.Duration) time.Duration {
	return sent.Add(every).Truncate(every).Sub(sent)
}

func (s *Store) logLease(held bool, err error) {
	s.presenceChanged.all()
	if held {
		s.log.Info("acquired a lease; this node can serve requests")
	} else {
		s.log.Warn("this node has lost its lease", "error", err)
	}
}

// renewOnce asks the current leader for a lease.
func (s *Store) renewOnce(leaderChanged <-chan struct{}, sent int64, times lease.Times) error {
	if !s.seen.Load() {
		return lease.ErrNotMember
	}
	ctx, cancel := s.whileLed(leaderChanged, max(times.Renew, times.Length/3))
	defer cancel()
	var answer granted
	err := s.messageLeader(ctx, "RENEW", &answer)
	if errors.Is(err, lease.ErrCopy) || isCode(err, codeCopy) {
		s.refusedAsCopy(err)
	}
	if err != nil {
		return err
	}
	if told := s.copied.Swap(answer.Copied); answer.Copied && !told {
		s.log.Error("another process was started with a copy of this node's directory; it was refused a lease", "id", s.self.ID, "directory", s.cfg.Dir)
	}
	s.lease.Extend(sent, answer.Lease)
	s.fsm.past.Adopted(answer.Adopted)
	return nil
}

// whileLed returns a context that also ends when the leader changes: an answer of
// the old leader is not worth waiting for.
func (s *Store) whileLed(leaderChanged <-chan struct{}, limit time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeoutCause(s.ctx, limit, errNoAnswer)
	s.spawn(func() {
		select {
		case <-leaderChanged:
			cancel()
		case <-ctx.Done():
		}
	})
	return ctx, cancel
}

// errNoAnswer is returned when the leader has not answered in time.
var errNoAnswer = errors.New("timed out waiting for the leader")

// sendAcks is a goroutine. It tells the leader, and each new leader, which table the
// router has adopted.
func (s *Store) sendAcks() {
	type message struct {
		leader string
		epoch  uint64
	}
	var told message
	line := ackLine{store: s}
	defer line.close()
	for {
		changed := s.leaderChanged.next()
		due := message{s.leaderID(), s.lease.Acked()}
		var again <-chan time.Time
		if due.leader != "" && due.epoch > 0 && due != told {
			if err := s.sendAck(&line, changed); err == nil {
				told = due
			} else {
				again = time.After(s.cfg.RetryMin)
			}
		}
		select {
		case <-s.ackNow:
		case <-changed:
		case <-again:
		case <-s.ctx.Done():
			return
		}
	}
}

func (s *Store) sendAck(line *ackLine, leaderChanged <-chan struct{}) error {
	ctx, cancel := s.whileLed(leaderChanged, s.cfg.PeerTimeout)
	defer cancel()
	return line.send(ctx)
}

// giveBack ends this node's lease and tells the leader, so that no barrier waits for
// it. It may only be called once the node has stopped serving.
func (s *Store) giveBack(ctx context.Context) {
	held := s.LeaseUntil() > s.now()
	s.lease.End()
	if !held || s.Err() != nil {
		return
	}
	ctx, cancel := context.WithTimeoutCause(ctx, s.cfg.HeartbeatTimeout, ErrNoLeader)
	defer cancel()
	err := s.withLeader(ctx, func(string) error { return s.messageLeader(ctx, "GIVEBACK", nil) })
	if err != nil {
		s.log.Debug("cannot release the lease; it will expire", "error", err)
	}
}

// messageLeader sends one message about leases to the leader. It does no harm to send
// such a message twice.
func (s *Store) messageLeader(ctx context.Context, verb string, answer *granted) error {
	leader, r := s.leaderID(), s.renewal()
	if leader == "" {
		return ErrNoLeader
	}
	if verb == "RENEW" {
		r.Report = s.report()
	}
	if leader == s.self.ID {
		got, err := s.takeMessage(ctx, verb, r)
		if err == nil && answer != nil {
			*answer = got
		}
		return err
	}
	text, err := json.Marshal(r)
	if err != nil {
		return err
	}
	if answer == nil {
		answer = &granted{}
	}
	return s.callJSON(ctx, answer, leader, verb, string(text))
}

// takeMessage handles such a message on the leader.
func (s *Store) takeMessage(ctx context.Context, verb string, r lease.Renewal) (granted, error) {
	if verb == "RENEW" { // even before this node grants leases: that may have to wait for this very disk
		s.contacts.noteDisk(r)
	}
	leases := s.leases.Load()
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
func (s *Store) serveLease(verb string) func(context.Context, redcon.Conn, [][]byte) (any, error) {
	return func(ctx context.Context, conn redcon.Conn, args [][]byte) (any, error) {
		var r lease.Renewal
		if len(args) != 1 || json.Unmarshal(args[0], &r) != nil || callerOf(conn) != r.ID {
			return nil, errArguments
		}
		return s.takeMessage(ctx, verb, r)
	}
}

// LeaseUntil returns the Boottime until which this node may serve keyed commands;
// 0 when it may not. It is one atomic read, for the hot path: compare it with
// Boottime when a request is dispatched, and again when its reply has arrived. A
// node gets its first lease only after the router has called Acked.
func (s *Store) LeaseUntil() int64 { return s.lease.Until() }

// RenewedAt returns the Boottime at which this node sent the renewal that its lease
// was granted for; 0 before the first lease. A new connection to a server may carry
// traffic only once RenewedAt is later than the opening of the connection. The
// reason: if the leader had ended the connections of this node since then, because
// the node was silent, it would have refused that renewal, unless the node had
// already told it that it has adopted the table.
func (s *Store) RenewedAt() int64 { return s.lease.RenewedAt() }

// Acked says that the router has adopted the table of this epoch, and that nothing
// is under way any more that it began under an earlier table for slots or groups on
// hold in this one. The leader is told at once, and again with each renewal. Acked
// does not block. An epoch lower than an earlier one changes nothing.
//
// The first call of a process also speaks for earlier processes with the same
// directory: what those had sent to the servers must be over, too.
func (s *Store) Acked(epoch uint64) {
	if !s.lease.Ack(epoch) {
		return
	}
	poke(s.ackNow)
	if s.LeaseUntil() < s.now() {
		// The leader may have refused a lease because this acknowledgement was missing.
		poke(s.renewNow)
	}
}

// poke wakes up whoever reads a channel of one slot, now or next time.
func poke(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// ackLine is the connection on which a node sends its acknowledgements to the
// leader. Unlike other calls, acknowledgements may be sent twice, so the connection
// can be kept. That saves time in barriers, for which clients of slots on hold wait.
type ackLine struct {
	store  *Store
	leader string
	conn   net.Conn // nil: there is none
}

// keptAnswer is how long an answer may take on a connection that was kept. The
// connection may be dead without any sign of it; after this time a new one is made.
const keptAnswer = 250 * time.Millisecond

// send tells the leader what this node has acknowledged.
func (a *ackLine) send(ctx context.Context) error {
	leader, r := a.store.leaderID(), a.store.renewal()
	switch leader {
	case "":
		return ErrNoLeader
	case a.store.self.ID:
		_, err := a.store.takeMessage(ctx, "ACK", r)
		return err
	}
	text, err := json.Marshal(r)
	if err != nil {
		return err
	}
	if a.leader == leader && a.conn != nil {
		limit, cancel := context.WithTimeout(ctx, keptAnswer)
		defer cancel()
		if a.call(limit, string(text)) == nil {
			return nil
		}
	}
	a.close()
	if a.conn, err = a.store.dial(ctx, leader, peer.KindRPC); err != nil {
		return err
	}
	a.leader = leader
	return a.call(ctx, string(text))
}

// call sends an acknowledgement. If that fails, it closes the connection.
func (a *ackLine) call(ctx context.Context, text string) error {
	if _, err := peer.Call(ctx, a.conn, "ACK", text); err != nil {
		a.close()
		return fmt.Errorf("node %s: %w", a.leader, err)
	}
	return nil
}

func (a *ackLine) close() {
	if a.conn != nil {
		_ = a.conn.Close()
		a.conn = nil
	}
}
