package router

import (
	"bytes"
	"fmt"
	"strconv"

	"codis/router/command"
	"codis/router/internal/routing"
	"codis/router/resp"
)

// durable is the state of a connection for writes under durability-replicas. WAIT covers only its own connection, so one follows
// the writes of each round. Their replies are held until enough replicas have acknowledged them:
//
//	dispatch ─► out ──flush──► writes, WAIT ─► write replies: held ─► WAIT reply: released
//	             ▲                                                            │
//	             └── new requests accumulate for the next flush ◄─────────────┘
//
// Only one WAIT is in flight at a time. The server would not run later commands anyway, and the accumulated writes share the next
// WAIT.
type durable struct {
	// want is the number of group replicas that the WAIT in flight requires, or 0. others is how many more it requests, because
	// replicas outside the group counted toward the previous WAIT.
	want, others int64
	// counted holds the reply to WAIT until the reply to the following INFO arrives. See routing.Members.
	counted []byte
	// writes is set if the current batch contains a write.
	writes bool
	// held lists the writes whose replies are being withheld.
	held []*request
}

// isWrite reports whether a command may change replicated data. That includes scripts and EXEC.
func isWrite(cmd *command.Command) bool {
	const writes = command.FlagWrite | command.FlagMayReplicate | command.FlagNoMandatoryKeys | command.FlagTakes
	return !cmd.Flags.Has(command.FlagReadonly) && cmd.Flags&writes != 0
}

// unconfirmedPrefix starts the error for a write that too few replicas have acknowledged.
const unconfirmedPrefix = "-NOREPLICAS the write was applied"

func isUnconfirmed(reply []byte) bool { return bytes.HasPrefix(reply, []byte(unconfirmedPrefix)) }

// unconfirmedReply selects the reply to a write that too few replicas have acknowledged (COMMANDS C3).
type unconfirmedReply uint8

const (
	alwaysError unconfirmedReply = iota
	// errorUnlessEmpty is for requests whose empty reply means that they wrote nothing.
	errorUnlessEmpty
	ownReply
)

// ifUnconfirmed selects the reply to a write that too few replicas acknowledge. It returns ownReply if the command's reply may be
// the only copy of the data that it consumed.
func (l *loop) ifUnconfirmed(cmd *command.Command, otherwise unconfirmedReply) unconfirmedReply {
	if cmd.Flags.Has(command.FlagTakes) && !l.table.Limits.DurableStrict {
		return ownReply
	}
	return otherwise
}

// ifUnconfirmed is like loop.ifUnconfirmed for the EXEC of the given commands.
func (tx *transaction) ifUnconfirmed(l *loop, commands []int) unconfirmedReply {
	reply := ownReply
	for _, i := range commands {
		if c := &tx.commands[i]; c.denied == nil && isWrite(c.cmd) {
			if reply = l.ifUnconfirmed(c.cmd, errorUnlessEmpty); reply == ownReply {
				break
			}
		}
	}
	return reply
}

// seal reports whether the current batch may be sent now, and appends a WAIT if it contains writes.
func (b *backend) seal() bool {
	d := b.durable
	if d.want > 0 {
		return false
	}
	limits := &b.l.table.Limits
	if !d.writes || limits.DurableReplicas == 0 {
		d.writes = false
		return true
	}
	d.want, d.writes = int64(limits.DurableReplicas), false
	wait := resp.AppendCommandStrings(nil, "WAIT", strconv.FormatInt(d.want+d.others, 10), strconv.FormatInt(max(limits.DurableTimeout.Milliseconds(), 1), 10))
	wait = append(wait, resp.EmptyLine...) // keeps Valkey from parsing ahead, which avoids the stall that backend.check would have to end
	for _, frame := range [][]byte{wait, infoReplicationFrame} {
		q := b.l.newRequest(nil, 0)
		q.isWait = true
		b.fifo.push(q)
		b.out = b.l.pool.Append(b.out, frame)
	}
	return true
}

// take handles a reply on a durable-write connection. Reads complete immediately; the session still sends its replies in request
// order.
func (b *backend) take(q *request, reply []byte) {
	d := b.durable
	switch {
	case q.isWait && len(d.counted) == 0:
		b.l.freeRequest(q)
		d.counted = append(d.counted, reply...)
	case q.isWait:
		b.l.freeRequest(q)
		b.waited(reply)
	case d.want == 0 || q.whole().readonly:
		b.l.complete(q, reply)
	default:
		q.reply = b.l.pool.Hold(reply)
		d.held = append(d.held, q)
	}
}

// waited releases a batch's replies after its WAIT has completed. If too few replicas acknowledged the writes, the clients get an
// error, but the writes are not undone.
func (b *backend) waited(info []byte) {
	d := b.durable
	want, requested, reply := d.want, d.want+d.others, d.counted
	d.want, d.others, d.counted = 0, 0, d.counted[:0]
	counted, ok := resp.Int(reply)
	own := b.l.table.Members[b.srv.Group].Among(routing.ParseReplicas(info), counted)
	var shortage []byte
	switch {
	case !ok:
		shortage = resp.AppendError(nil, fmt.Sprintf(unconfirmedPrefix[1:]+" on group %d's master, but WAIT failed: %.200q; a failover may lose it", b.srv.Group, reply))
	case own >= want:
	case counted >= requested && b.l.table.Limits.DurableReplicas > 0:
		// Replicas outside the group were faster. The held writes join the next batch, whose WAIT requires more replicas.
		d.others, d.writes = counted-own, true
		b.seal()
		b.writeNow(nil)
		return
	default:
		shortage = resp.AppendError(nil, fmt.Sprintf(unconfirmedPrefix[1:]+" on group %d's master, but only %d of %d replicas acknowledged it in time (durability-replicas, durability-timeout); a failover may lose it", b.srv.Group, own, want))
	}
	b.releaseHeld(shortage)
	b.markDirty()
}

// releaseHeld completes the withheld writes. A non-nil text replaces the replies of those that succeeded.
func (b *backend) releaseHeld(text []byte) {
	held := b.durable.held
	b.durable.held = nil
	for _, q := range held {
		reply := q.reply
		q.reply = nil
		if u := q.whole().unconfirmed; text == nil || resp.IsError(reply) || u == ownReply || u == errorUnlessEmpty && isEmpty(reply) {
			b.l.complete(q, reply)
		} else {
			q.lost = b.takes && b.state == backendClosed
			b.l.complete(q, text)
		}
		b.l.pool.Put(reply)
	}
	clear(held)
	if b.durable.held == nil {
		b.durable.held = held[:0]
	}
}

var infoReplicationFrame = resp.AppendCommandStrings(nil, "INFO", "replication")

// Acknowledged returns how many writes a server has acknowledged to this node, counting each part of a split write. A
// write that a client saw succeed is included by the time the node acknowledges the next epoch. It is safe for
// concurrent use and waits for no loop.
func (r *Router) Acknowledged(addr string) uint64 { return r.writes.Sum(addr) }

// countWrites adds n to the writes that the server has acknowledged to this loop.
func (s *server) countWrites(n uint64) {
	if n > 0 {
		s.stats.Writes.Store(s.stats.Writes.Load() + n)
	}
}

// ackedWrites returns how many writes a reply acknowledges.
func ackedWrites(q *request, reply []byte) uint64 {
	whole := q.whole()
	if whole.readonly || whole.isWait || reply[0] == '-' {
		return 0
	}
	return 1 + uint64(whole.also)
}
