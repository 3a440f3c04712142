package router

import (
	"bytes"
	"time"

	"codis/migrate/fence"
	"codis/router/command"
	"codis/router/internal/masterinfo"
	"codis/router/internal/merge"
	"codis/router/internal/scripts"
	"codis/router/resp"
)

// broadcast sends a command to every master that owns slots, and scripts and
// functions to every master, because slots may come to it later.
func (sp *splitter) broadcast(s *session, cmd *command.Command, args [][]byte, frame []byte) (taken bool) {
	l := sp.l
	if !s.permitted(cmd) {
		return true
	}
	if free, answered := s.awaitPromotion(cmd); !free {
		return answered
	}
	if cmd.Flags.Has(command.FlagFlush) { // it concerns the paused slots, too
		for slot := range l.pauses.holds {
			_, answered := s.awaitSlot(cmd, slot)
			return answered
		}
	}
	if len(l.table.Mixed) > 0 && cmd.Name == "dbsize" {
		s.countServed(cmd)
		return true
	}
	masters := l.table.Owners
	if cmd.Family == command.FamilyScripting {
		masters = l.table.Masters
	}
	if len(masters) == 0 {
		s.fail(cmd, l.noOwner(0))
		return true
	}
	pieces := sp.pieces[:0]
	defer func() { sp.pieces = pieces[:0] }()
	for _, index := range masters {
		srv := l.servers[index]
		if s.awaitsMaster(srv) {
			return false
		}
		b, err := s.connection(srv, cmd)
		if err != nil { // before anything is sent: all masters or none
			s.failAt(cmd, srv, err)
			return true
		}
		pieces = append(pieces, piece{b: b})
	}
	if !l.scripts.share(s, cmd, args, frame) {
		return false
	}
	parts := len(pieces)
	if cmd.Join == command.JoinCount {
		parts *= 2
	}
	q := sp.newJoined(s, cmd, parts)
	if cmd.Flags.Has(command.FlagFlush) {
		l.enter(q, everySlot)
	}
	for i := range pieces {
		pieces[i].b.send(sp.newPart(q, i), frame)
		if cmd.Join == command.JoinCount {
			pieces[i].b.send(sp.newPart(q, len(pieces)+i), ownKeysFrame)
		}
	}
	return true
}

// ownKeysFrame counts the keys that stay at a master and are not of clients.
var ownKeysFrame = resp.AppendCommandStrings(nil, fence.CountPermanent()...)

// toleratesOutage reports whether a broadcast can do without some masters. SCRIPT LOAD and
// SCRIPT EXISTS can, because the node loads a script that it remembers on demand (COMMANDS N4).
func toleratesOutage(cmd *command.Command, args [][]byte) bool {
	return cmd.Name == "script|exists" || cmd.Name == "script|load" && len(args[2]) <= scripts.MaxBytes
}

// broadcastAvailable sends a command to every reachable master, and joins the replies of those
// that answer in time.
func (sp *splitter) broadcastAvailable(s *session, cmd *command.Command, args [][]byte, frame []byte) (taken bool) {
	l := sp.l
	var conns []*backend
	for _, index := range l.table.Masters {
		if srv := l.servers[index]; srv.lostSince == 0 {
			if b, err := s.connection(srv, cmd); err == nil {
				conns = append(conns, b)
			}
		}
	}
	if len(conns) == 0 { // wait or fail like any other command
		return sp.broadcast(s, cmd, args, frame)
	}
	l.scripts.share(s, cmd, args, frame)
	p := &partialJoin{q: s.newRequest(cmd), join: join{Parts: merge.Parts{Kind: cmd.Join}, waiting: len(conns)}}
	p.q.state = requestJoining
	p.timer = time.AfterFunc(masterinfo.Timeout, func() {
		l.post(func() {
			p.overdue = true
			p.settle(l)
		})
	})
	for _, b := range conns {
		part := l.newRequest(nil, 0)
		part.readonly, part.then = true, p.collect
		b.send(part, frame)
	}
	return true
}

// partialJoin collects the replies of broadcastAvailable.
type partialJoin struct {
	join
	q       *request // nil once it is answered
	timer   *time.Timer
	overdue bool
	// failure is the error of an unavailable master, for when all are unavailable.
	failure []byte
}

func (p *partialJoin) collect(l *loop, part *request, reply []byte) {
	if part.lost || isTransient(reply) {
		p.failure = bytes.Clone(reply)
	} else {
		p.Replies = append(p.Replies, bytes.Clone(reply))
	}
	l.freeRequest(part)
	p.waiting--
	p.settle(l)
}

// settle answers the client when all masters have replied, or one has and the rest are overdue.
func (p *partialJoin) settle(l *loop) {
	q, reply := p.q, p.failure
	if q == nil || p.waiting > 0 && (!p.overdue || len(p.Replies) == 0) {
		return
	}
	if len(p.Replies) > 0 {
		reply = p.AppendTo(nil, true)
	}
	p.q = nil
	p.timer.Stop()
	l.complete(q, reply)
}
