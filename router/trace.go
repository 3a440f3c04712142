package router

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"codis/router/command"
	"codis/router/internal/slowlog"
	"codis/router/internal/stats"
	"codis/router/resp"
)

// Trace holds the timing of one sampled request. It contains neither keys nor values.
type Trace struct {
	// Command is upper case, as in "CONFIG GET".
	Command string
	// Began is when the request was parsed, and Ended when its reply was written.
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

// traced is a sampled request in flight. Times are on the loop's clock.
type traced struct {
	whole   *request // the client's request; its parts share this struct
	command *command.Command
	began   int64
	servers []tracedServer
}

type tracedServer struct {
	addr          string
	sent, replied int64
	failure       string
}

// tracer picks requests for Config.Trace.
type tracer struct {
	every int // Config.TraceSample
	wait  int // requests until the next sample
	// done lists the traces whose replies are written at the end of the round.
	done []*traced
}

// pick decides whether to trace a request. The interval is random, because clients may repeat a pattern.
func (t *tracer) pick(q *request, cmd *command.Command) {
	if t.wait--; t.wait > 0 {
		return
	}
	t.wait = 1 + rand.IntN(2*t.every-1)
	q.traced = &traced{whole: q, command: cmd, began: q.start - q.waited}
}

// noteTraced records a server's reply to a traced request or part, or its failure.
func (s *server) noteTraced(q *request, reply []byte) {
	one := tracedServer{addr: s.Addr, sent: q.start, replied: s.l.now}
	if resp.IsError(reply) {
		one.failure = stats.ErrorCode(reply)
	}
	q.traced.servers = append(q.traced.servers, one)
}

// deliver passes the completed traces to Config.Trace.
func (t *tracer) deliver(r *Router) {
	now, clock := time.Now(), r.cfg.Clock()
	at := func(then int64) time.Time { return now.Add(time.Duration(then - clock)) }
	for _, one := range t.done {
		trace := Trace{Command: displayName(one.command.Name), Began: at(one.began), Ended: now}
		for _, s := range one.servers {
			trace.Servers = append(trace.Servers, ServerTime{Addr: s.addr, Asked: at(s.sent), Replied: at(s.replied), Error: s.failure})
		}
		r.cfg.Trace(trace)
	}
	clear(t.done)
	t.done = t.done[:0]
}

// slow is a slow log entry whose reply has not been sent yet.
type slow struct {
	entry slowlog.Entry
	// replied is the time of the server's reply, on the loop's clock.
	replied int64
}

// noteSlow records that a slow request or part has completed or failed. For a split request, the last part wins.
func (s *server) noteSlow(q *request) {
	l := s.l
	whole := q.whole()
	if whole.headLen == 0 {
		return // an internal request
	}
	took := l.now - q.start
	whole.slow = &slow{replied: l.now, entry: slowlog.Entry{
		At: time.Now().Add(-time.Duration(took + whole.waited)), Queued: time.Duration(whole.waited),
		Server: time.Duration(took), Addr: s.Addr, Lost: q.lost,
	}}
	if who := q.sender(); who != nil {
		whole.slow.entry.Client, whole.slow.entry.Name, whole.slow.entry.User = who.addr, who.name, who.login.name()
		who.cost.wait -= took / timedEvery // the session's requests may have become expensive
	}
}

// findBlockers asks the given servers which of the slow requests have blocked them.
func (r *Router) findBlockers(ctx context.Context, servers []string) {
	var wg sync.WaitGroup
	t := r.table.Load()
	for i, at := range t.Targets {
		if t.Health[i].Usable && slices.Contains(servers, at.Addr) {
			wg.Go(func() {
				if server, err := r.dialTool(ctx, at, 0); err == nil {
					defer server.Close()
					r.slowLog.Investigate(ctx, at.Addr, server, r.connName())
				}
			})
		}
	}
	wg.Wait()
}

// logSlow adds a slow request to the log after its reply is sent.
func (l *loop) logSlow(q *request) {
	e := q.slow.entry
	e.Reply = time.Duration(l.now - q.slow.replied)
	e.Args = slowlog.ParseArgs(q.logged.bytes[:q.headLen])
	if q.transaction {
		e.Queues = q.logged.queues
	}
	l.r.slowLog.Add(e, l.table.Limits.SlowLogLen)
}

// noteReader adds a slow log entry for a client that was slow to read its replies.
func (s *session) noteReader(unsent int) {
	l := s.l
	switch {
	case unsent > 0 && s.stuckSince == 0:
		s.stuckSince = l.now
	case unsent == 0 && s.stuckSince != 0:
		if stuck := l.now - s.stuckSince; stuck >= l.slowerThan && s.lastCommand != nil {
			l.r.slowLog.Add(slowlog.Entry{
				At: time.Now().Add(-time.Duration(stuck)), Args: []string{s.lastCommand.Name},
				Reply: time.Duration(stuck), Client: s.addr, Name: s.name,
			}, l.table.Limits.SlowLogLen)
		}
		s.stuckSince = 0
	}
}
