package router

import (
	"fmt"
	"strconv"

	"codis/router/command"
	"codis/router/internal/routing"
	"codis/router/resp"
)

// durable is the state of a connection for writes under durability-replicas. One WAIT follows the writes of a round on
// the same connection, because it covers no others. Their replies are held until enough replicas have them:
//
//	dispatch ─► out ──flush──► writes, WAIT ─► replies of writes: held ─► reply of WAIT: given
//	             ▲                                                                 │
//	             └── what comes meanwhile gathers for the next flush ◄─────────────┘
//
// One WAIT is in flight at a time. The server would run nothing after it anyway, and the
// writes that gather meanwhile share the next one.
type durable struct {
	// want is how many of the group's replicas must have the writes of the WAIT in flight; 0
	// when there is none. others is how many more it asks for, since other replicas satisfied the last one.
	want, others int64
	// counted is the reply to that WAIT, until the INFO after it is answered (see routing.Members).
	counted []byte
	// writes is set when a write is among the commands that have gathered.
	writes bool
	// held are the writes whose replies have come.
	held []*request
}

// isWrite reports whether a command may change data that replicas copy. Scripts may, and EXEC.
func isWrite(cmd *command.Command) bool {
	const writes = command.FlagWrite | command.FlagMayReplicate | command.FlagNoMandatoryKeys | command.FlagTakes
	return !cmd.Flags.Has(command.FlagReadonly) && cmd.Flags&writes != 0
}

// unconfirmedPrefix starts the error for a write that too few replicas have acknowledged.
const unconfirmedPrefix = "-NOREPLICAS the write was applied"

// unconfirmedReply selects the reply to a write that too few replicas have acknowledged (COMMANDS C3).
type unconfirmedReply uint8

const (
	alwaysError unconfirmedReply = iota
	// errorUnlessEmpty is for requests whose empty reply means that they wrote nothing.
	errorUnlessEmpty
	ownReply
)

// ifUnconfirmed returns ownReply if a command's reply may be the only copy of the data that it consumed.
func (l *loop) ifUnconfirmed(cmd *command.Command, otherwise unconfirmedReply) unconfirmedReply {
	if cmd.Flags.Has(command.FlagTakes) && !l.table.Limits.DurableStrict {
		return ownReply
	}
	return otherwise
}

// ifUnconfirmed is loop.ifUnconfirmed for the EXEC of some commands.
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

// readyDurable does what ready does, for the connection that takes durable writes.
func (s *server) readyDurable(at poolKey) (*backend, error) {
	b, err := s.connect(&s.durables, at)
	if err == nil && b.durable == nil {
		b.durable = new(durable)
	}
	if err == nil && b.busy() {
		err = errBackendBusy
	}
	return b, err
}

// seal ends a batch. It reports whether the commands that have gathered may be sent now, and
// appends a WAIT if there are writes among them.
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
	for _, frame := range [][]byte{wait, infoReplicationFrame} {
		q := b.l.newRequest(nil, 0)
		q.isWait = true
		b.fifo.push(q)
		b.out = b.l.pool.Append(b.out, frame)
	}
	return true
}

// take handles a reply on a durable connection. Reads complete immediately, and their session keeps the order.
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

// waited passes on the replies of a batch when its WAIT has been answered. If too few
// replicas have the writes, the clients get an error instead. The writes are not undone.
func (b *backend) waited(info []byte) {
	d := b.durable
	want, asked, reply := d.want, d.want+d.others, d.counted
	d.want, d.others, d.counted = 0, 0, d.counted[:0]
	counted, ok := resp.Int(reply)
	own := b.l.table.Members[b.srv.Group].Among(routing.ParseReplicas(info), counted)
	var shortage []byte
	switch {
	case !ok:
		shortage = resp.AppendError(nil, fmt.Sprintf(unconfirmedPrefix[1:]+" on group %d's master, but WAIT failed: %.200q; a failover may lose it", b.srv.Group, reply))
	case own >= want:
	case counted >= asked && b.l.table.Limits.DurableReplicas > 0:
		// Other replicas were faster. The held writes join the next batch, whose WAIT asks for more.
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

// releaseHeld completes the held writes, with text unless it is nil. Failed writes keep their own replies.
func (b *backend) releaseHeld(text []byte) {
	held := b.durable.held
	b.durable.held = nil
	for _, q := range held {
		reply := q.reply
		q.reply = nil
		if u := q.whole().unconfirmed; text == nil || resp.IsError(reply) || u == ownReply || u == errorUnlessEmpty && isEmpty(reply) {
			b.l.complete(q, reply)
		} else {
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

// countWrites adds to the number of writes that the server has answered to this loop.
func (s *server) countWrites(n uint64) {
	if n > 0 {
		s.stats.Writes.Store(s.stats.Writes.Load() + n)
	}
}

// answeredWrites returns how many writes a reply acknowledges.
func answeredWrites(q *request, reply []byte) uint64 {
	whole := q.whole()
	if whole.readonly || whole.isWait || reply[0] == '-' {
		return 0
	}
	return 1 + uint64(whole.also)
}
