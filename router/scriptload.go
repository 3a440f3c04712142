package router

import (
	"bytes"
	"time"

	"codis/router/command"
	"codis/router/internal/masterinfo"
	"codis/router/internal/merge"
	"codis/router/internal/scripts"
)

// toleratesOutage reports whether a broadcast can do without some masters. SCRIPT LOAD and
// SCRIPT EXISTS can, because the node loads a script that it remembers on demand (COMMANDS N4).
func toleratesOutage(cmd *command.Command, args [][]byte) bool {
	return cmd.Name == "script|exists" || cmd.Name == "script|load" && len(args[2]) <= scripts.MaxBytes
}

// broadcastAvailable sends a command to every reachable master, and joins the replies of those
// that answer in time.
func (s *session) broadcastAvailable(cmd *command.Command, args [][]byte, frame []byte) (taken bool) {
	l := s.l
	var conns []*backend
	for _, index := range l.table.Masters {
		if srv := l.servers[index]; srv.lostSince == 0 {
			if b, err := s.connection(srv, cmd); err == nil {
				conns = append(conns, b)
			}
		}
	}
	if len(conns) == 0 { // wait or fail like any other command
		return s.broadcast(cmd, args, frame)
	}
	s.shareScript(cmd, args, frame)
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
	if part.lost || isPassing(reply) {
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
