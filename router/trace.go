package router

import (
	"math/rand/v2"
	"time"

	"codis/router/command"
	"codis/router/internal/slowlog"
	"codis/router/internal/stats"
	"codis/router/resp"
)

// Trace is one request of the sample, and where its time went. It has neither keys nor values.
type Trace struct {
	// Command is upper case, as in "CONFIG GET".
	Command string
	// Began is when the request was found in the client's input, Ended when the reply was written to its connection.
	Began, Ended time.Time
	// Servers has the calls to servers, in reply order. Any time before the first was spent waiting for a pause.
	Servers []ServerTime
}

// ServerTime is one call to a server.
type ServerTime struct {
	Addr           string
	Asked, Replied time.Time
	// Error is the code of an error reply, or empty.
	Error string
}

// traced is a request of the sample that is in flight, in the loop's time.
type traced struct {
	whole   *request // the others that have it are its parts
	command *command.Command
	began   int64
	servers []tracedServer
}

type tracedServer struct {
	addr           string
	asked, replied int64
	failure        string
}

// tracer picks requests for Config.Trace.
type tracer struct {
	every int // Config.TraceSample
	wait  int // until the next one
	// done are those whose replies leave at the end of the round.
	done []*traced
}

// pick makes a request one of the sample, or not. The distance between two differs, since clients may repeat a pattern.
func (t *tracer) pick(q *request, cmd *command.Command) {
	if t.wait--; t.wait > 0 {
		return
	}
	t.wait = 1 + rand.IntN(2*t.every-1)
	q.traced = &traced{whole: q, command: cmd, began: q.start - q.waited}
}

// noteTraced is called when a server has replied to a traced request or a part of it, or never will.
func (s *server) noteTraced(q *request, reply []byte) {
	one := tracedServer{addr: s.Addr, asked: q.start, replied: s.l.now}
	if resp.IsError(reply) {
		one.failure = stats.ErrorCode(reply)
	}
	q.traced.servers = append(q.traced.servers, one)
}

// hand gives the requests whose replies have left to Config.Trace.
func (t *tracer) hand(r *Router) {
	now, clock := time.Now(), r.cfg.Clock()
	at := func(then int64) time.Time { return now.Add(time.Duration(then - clock)) }
	for _, one := range t.done {
		trace := Trace{Command: displayName(one.command.Name), Began: at(one.began), Ended: now}
		for _, s := range one.servers {
			trace.Servers = append(trace.Servers, ServerTime{Addr: s.addr, Asked: at(s.asked), Replied: at(s.replied), Error: s.failure})
		}
		r.cfg.Trace(trace)
	}
	clear(t.done)
	t.done = t.done[:0]
}

// slow is a slow log entry whose reply has not been sent yet.
type slow struct {
	entry slowlog.Entry
	// replied is when its server had replied, in the loop's time.
	replied int64
}

// noteSlow is called when a slow request, or one part of it, has got its reply from a
// server or will never get one. Of several parts the last one is kept.
func (s *server) noteSlow(q *request) {
	l := s.l
	whole := q.whole()
	if whole.headLen == 0 {
		return // the router's own
	}
	took := l.now - q.start
	whole.slow = &slow{replied: l.now, entry: slowlog.Entry{
		At: time.Now().Add(-time.Duration(took + whole.waited)), Queued: time.Duration(whole.waited),
		Server: time.Duration(took), Addr: s.Addr,
	}}
	if who := whole.sess; who != nil {
		whole.slow.entry.Client, whole.slow.entry.Name = who.addr, who.name
	}
}

// logSlow adds a slow request to the log once its reply is out.
func (l *loop) logSlow(q *request) {
	e := q.slow.entry
	e.Reply = time.Duration(l.now - q.slow.replied)
	e.Args = slowlog.ParseArgs(q.head[:q.headLen])
	l.r.slowLog.Add(e, l.table.Limits.SlowLogLen)
}

// noteReader adds a slow log entry for a client that was slow to read its replies.
func (s *session) noteReader() {
	l := s.l
	switch {
	case s.unsent > 0 && s.stuckSince == 0:
		s.stuckSince = l.now
	case s.unsent == 0 && s.stuckSince != 0:
		if stuck := l.now - s.stuckSince; stuck >= l.slowerThan && s.lastCommand != nil {
			l.r.slowLog.Add(slowlog.Entry{
				At: time.Now().Add(-time.Duration(stuck)), Args: []string{s.lastCommand.Name},
				Reply: time.Duration(stuck), Client: s.addr, Name: s.name,
			}, l.table.Limits.SlowLogLen)
		}
		s.stuckSince = 0
	}
}
