package router

import (
	"bytes"
	"slices"

	"codis/router/command"
	"codis/router/internal/merge"
	"codis/router/resp"
)

// txPart is one server's part of a split transaction.
type txPart struct {
	b        *backend
	commands []int
	// reply is the unread rest of EXEC's reply, or the error for all its commands.
	reply  []byte
	failed bool
}

// execSplit runs one transaction per server (transactions split), once all connections are available. A failed part
// returns its error for each of its commands.
func (t *txState) execSplit(s *session, cmd *command.Command) (taken bool) {
	tx := t.open
	parts, partOf, taken := t.parts(s, cmd)
	if parts == nil {
		return taken
	}
	whole := s.newRequest(cmd)
	whole.state = requestJoining
	finish := t.finishExec(s, whole)
	missing := len(parts)
	answered := func(p *txPart, reply []byte) {
		p.reply = bytes.Clone(reply)
		if missing--; missing == 0 {
			finish(joinParts(parts, partOf))
		}
	}
	if t.watch != nil {
		tx.sendWatched(whole, parts, answered)
		t.watch.b.owner, t.watch = nil, nil // EXEC also unwatches
	} else {
		for _, p := range parts {
			tx.sendPart(whole, p, answered)
		}
	}
	s.l.tracker.track(s, whole, nil, tx.reads)
	t.reset(s)
	return true
}

// parts groups the commands by server, with the watched part first. If parts is nil, the handler returns taken.
func (t *txState) parts(s *session, cmd *command.Command) (parts []*txPart, partOf []int, taken bool) {
	tx := t.open
	if t.watch != nil {
		srv, taken := t.master(s, cmd, t.watch.slot)
		if srv == nil {
			return nil, nil, taken
		}
		b, _ := t.connection(s, srv, cmd)
		parts = append(parts, &txPart{b: b})
	}
	partOf = make([]int, len(tx.commands))
	for i, c := range tx.commands {
		slot := c.slot
		if slot == noSlot {
			slot = tx.slot
		}
		srv, taken := t.master(s, cmd, slot)
		if srv == nil {
			return nil, nil, taken
		}
		if c.script != nil && !s.l.scripts.find(s, srv, cmd, c.script) {
			return nil, nil, false
		}
		at := slices.IndexFunc(parts, func(p *txPart) bool { return p.b.srv == srv })
		if at < 0 {
			b, err := s.connection(srv, cmd)
			if !t.canSend(s, cmd, srv, b, err) {
				return nil, nil, true
			}
			at, parts = len(parts), append(parts, &txPart{b: b})
		}
		parts[at].commands = append(parts[at].commands, i)
		partOf[i] = at
	}
	return parts, partOf, true
}

// sendWatched sends the part with the watched keys, and the others when it was done. If one of the
// keys has changed, that is the answer to all.
func (tx *transaction) sendWatched(whole *request, parts []*txPart, answered func(p *txPart, reply []byte)) {
	l, kept := parts[0].b.l, *tx
	kept.frames = bytes.Clone(tx.frames)
	for _, c := range tx.commands { // no slot may leave between the parts
		if c.slot != noSlot && !slices.Contains(whole.slots, uint16(c.slot)) {
			l.enter(whole, c.slot)
		}
	}
	lapses := l.lapses
	kept.sendPart(whole, parts[0], func(p *txPart, reply []byte) {
		if n, _, ok := resp.ArrayLen(reply); !ok || n < 0 {
			l.complete(whole, reply)
			return
		}
		answered(p, reply)
		for _, p := range parts[1:] {
			switch {
			case p.b.state == backendClosed:
				answered(p, p.b.srv.appendError(nil, errBackendClosed))
			case whole.bound && (!l.leased() || l.lapses != lapses): // the slots may have left meanwhile
				answered(p, p.b.srv.appendError(nil, errBackendNoLease))
			default:
				kept.sendPart(whole, p, answered)
			}
		}
	})
}

// sendPart sends one part, and calls answered with the reply to EXEC.
func (tx *transaction) sendPart(whole *request, p *txPart, answered func(p *txPart, reply []byte)) {
	q := p.b.l.newRequest(nil, uint8(command.FamilyTransactions))
	q.takes, q.bound, q.traced = true, whole.bound, whole.traced
	tx.send(p.b, q, p.commands, func(l *loop, reply []byte) {
		whole.lost = whole.lost || q.lost
		answered(p, reply)
		l.freeRequest(q)
	})
}

// joinParts puts the replies of the parts into the order of the commands.
func joinParts(parts []*txPart, partOf []int) []byte {
	out := resp.AppendArray(nil, len(partOf))
	for _, p := range parts {
		_, header, ok := resp.ArrayLen(p.reply)
		p.reply, p.failed = p.reply[header:], !ok
	}
	for _, at := range partOf {
		p := parts[at]
		if p.failed {
			out = append(out, p.reply...)
			continue
		}
		var scan resp.ReplyScanner
		n, err := scan.Next(p.reply)
		if n == 0 || err != nil {
			return merge.AppendUnexpected(nil)
		}
		out = append(out, p.reply[:n]...)
		p.reply = p.reply[n:]
	}
	return out
}
