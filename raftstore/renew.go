package raftstore

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"codis/raftstore/lease"
	"codis/raftstore/peer"
	"codis/raftstore/period"
)

// renewer keeps this node's lease alive and sends the router's acknowledgements to the leader.
type renewer struct {
	*core
	local      *localNode
	events     *raftEvents
	peers      *peerClient
	presence   *presenceService
	proposer   *proposer
	leadership *leadership

	ackNow, renewNow chan struct{} // one slot each; they wake sendAcks and keepLease
	copied           atomic.Bool   // the leader has reported a process with a copy of the directory
}

// granted is the reply to a renewal.
type granted struct {
	// Lease is how long the lease lasts, counted from when the renewal was sent. The node subtracts a margin for clock drift.
	Lease time.Duration `json:"lease"`
	// Copied means that a process with a copy of the node's directory was refused a lease.
	Copied bool `json:"twin,omitempty"`
	// Adopted is an epoch that every member has adopted; see lease.Past.Adopted.
	Adopted uint64 `json:"adopted,omitempty"`
	// Lapsed lists the members without a lease. An older leader sends none.
	Lapsed []string `json:"lapsed,omitempty"`
}

func (rn *renewer) renewal() lease.Renewal {
	disk := ""
	if err := rn.logs.failure(); err != nil {
		disk = err.Error()
	}
	return lease.Renewal{
		ID: rn.self.ID, Incarnation: rn.self.Incarnation, Starts: rn.local.current().Starts, Run: rn.local.runID,
		Acked: rn.lease.Acked(), Applied: rn.state().Epoch, Format: int(rn.format()), Disk: disk,
	}
}

// keepLease is the goroutine that renews the lease periodically and after each leader change. It logs when the lease is lost or
// regained.
func (rn *renewer) keepLease() {
	defer rn.lease.End()
	held := false
	for {
		changed := rn.events.leaderChanged.next()
		sent := rn.now()
		times := lease.TimesOf(rn.state())
		err := rn.renewOnce(changed, sent, times)
		if rn.ctx.Err() != nil {
			return
		}
		if has := rn.lease.Until() > rn.now(); has != held {
			held = has
			rn.logLease(held, err)
		}
		// Renewals are aligned to the wall clock, so that nodes share one round. Clock skew only causes more rounds.
		next := sent + int64(period.Left(time.Now().Add(time.Duration(sent-rn.now())), times.Renew))
		if err != nil {
			// Retry soon, but leave time for a new leader's first entry to commit.
			next = rn.now() + int64(min(times.Renew, rn.cfg.RetryMin))
		}
		if until := rn.lease.Until(); held && until < next {
			next = until
		}
		select {
		case <-time.After(max(time.Millisecond, time.Duration(next-rn.now()))):
		case <-changed:
		case <-rn.renewNow:
		case <-rn.ctx.Done():
			return
		}
	}
}

func (rn *renewer) logLease(held bool, err error) {
	rn.presence.changed.all()
	if held {
		rn.log.Info("acquired a lease; this node can serve requests")
	} else {
		rn.log.Warn("this node has lost its lease", "error", err)
	}
}

// renewOnce asks the current leader for a lease.
func (rn *renewer) renewOnce(leaderChanged <-chan struct{}, sent int64, times lease.Times) error {
	if !rn.local.joined.Load() {
		return lease.ErrNotMember
	}
	ctx, cancel := rn.untilLeaderChange(rn.ctx, leaderChanged, max(times.Renew, times.Length/3))
	defer cancel()
	reply, err := rn.messageLeader(ctx, "RENEW", nil)
	if errors.Is(err, lease.ErrCopy) || isCode(err, codeCopy) {
		rn.local.failAsDuplicate(err)
	}
	if err != nil {
		return err
	}
	if reported := rn.copied.Swap(reply.Copied); reply.Copied && !reported {
		rn.local.cloned.Store(rn.now())
		rn.log.Error("another process was started with a copy of this node's directory; it was refused a lease", "id", rn.self.ID, "directory", rn.cfg.Dir)
	}
	rn.peers.lapsed.set(reply.Lapsed, sent-int64(times.Renew))
	rn.lease.Extend(sent, reply.Lease)
	rn.fsm.past.Adopted(reply.Adopted)
	return nil
}

// errTimeout is returned when the leader does not reply in time.
var errTimeout = errors.New("timed out waiting for the leader")

// sendAcks is the goroutine that reports the router's adopted epoch to each leader.
func (rn *renewer) sendAcks() {
	type message struct {
		leader string
		epoch  uint64
	}
	var reported message
	conn := ackConn{peers: rn.peers}
	defer conn.close()
	for {
		changed := rn.events.leaderChanged.next()
		due := message{rn.leaderID(), rn.lease.Acked()}
		var again <-chan time.Time
		if due.leader != "" && due.epoch > 0 && due != reported {
			ctx, cancel := rn.untilLeaderChange(rn.ctx, changed, rn.cfg.PeerTimeout)
			if _, err := rn.messageLeader(ctx, "ACK", &conn); err == nil {
				reported = due
			} else {
				again = time.After(rn.cfg.RetryMin)
			}
			cancel()
		}
		select {
		case <-rn.ackNow:
		case <-changed:
		case <-again:
		case <-rn.ctx.Done():
			return
		}
	}
}

// release gives up the lease, so that no barrier waits for it. The node must have stopped serving.
func (rn *renewer) release(ctx context.Context) {
	held := rn.lease.Until() > rn.now()
	rn.lease.End()
	if !held || rn.err() != nil {
		return
	}
	ctx, cancel := context.WithTimeoutCause(ctx, rn.cfg.HeartbeatTimeout, ErrNoLeader)
	defer cancel()
	err := rn.proposer.withLeader(ctx, func(string) error {
		_, err := rn.messageLeader(ctx, "GIVEBACK", nil)
		return err
	})
	if err != nil {
		rn.log.Debug("cannot release the lease; it will expire", "error", err)
	}
}

// messageLeader sends an idempotent lease message to the leader. acks is the connection for an ACK, and otherwise nil.
func (rn *renewer) messageLeader(ctx context.Context, verb string, acks *ackConn) (reply granted, err error) {
	leader, r := rn.leaderID(), rn.renewal()
	if leader == "" {
		return reply, ErrNoLeader
	}
	if verb == "RENEW" {
		r.Report = rn.report()
	}
	if leader == rn.self.ID {
		return rn.leadership.handleLease(ctx, verb, r)
	}
	if acks != nil {
		return reply, acks.send(ctx, leader, encodeMessage(r))
	}
	err = rn.peers.callJSON(ctx, &reply, leader, verb, encodeMessage(r))
	return reply, err
}

func (rn *renewer) acknowledge(epoch uint64) {
	if !rn.lease.Ack(epoch) {
		return
	}
	poke(rn.ackNow)
	if rn.lease.Until() < rn.now() {
		// The leader may have refused a lease because this acknowledgement was missing.
		poke(rn.renewNow)
	}
}

// ackConn is a persistent connection for acknowledgements, which are idempotent. Reusing it speeds up barriers, and so shortens the
// time for which client requests are paused.
type ackConn struct {
	peers  *peerClient
	leader string
	conn   net.Conn // nil if not connected
}

// reusedConnTimeout is how long to wait on a reused connection, which may be dead, before dialing again.
const reusedConnTimeout = 250 * time.Millisecond

// send delivers an acknowledgement to the leader, redialing if the connection has failed.
func (a *ackConn) send(ctx context.Context, leader, text string) (err error) {
	if a.leader == leader && a.conn != nil {
		limit, cancel := context.WithTimeout(ctx, reusedConnTimeout)
		defer cancel()
		if a.call(limit, text) == nil {
			return nil
		}
	}
	a.close()
	if a.conn, err = a.peers.dial(ctx, leader, peer.KindRPC); err != nil {
		return err
	}
	a.leader = leader
	return a.call(ctx, text)
}

// call sends an acknowledgement. If that fails, it closes the connection.
func (a *ackConn) call(ctx context.Context, text string) error {
	if _, err := peer.Call(ctx, a.conn, "ACK", text); err != nil {
		a.close()
		return fmt.Errorf("node %s: %w", a.leader, err)
	}
	return nil
}

func (a *ackConn) close() {
	if a.conn != nil {
		_ = a.conn.Close()
		a.conn = nil
	}
}

// report returns the health report to send with a renewal.
func (rn *renewer) report() []byte {
	if rn.cfg.Report == nil {
		return nil
	}
	data := rn.cfg.Report()
	if len(data) > MaxReport {
		rn.log.Error("the health report is too large to send", "bytes", len(data), "limit", MaxReport)
		return nil
	}
	return data
}
