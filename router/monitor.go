package router

import (
	"context"
	"fmt"
	"slices"
	"time"

	"codis/router/acl"
	"codis/router/command"
	"codis/router/internal/monitor"
)

// monitorInterval is the time between two polls for a MONITOR client.
const monitorInterval = 20 * time.Millisecond

// monitoring streams the requests of all nodes to one MONITOR client.
type monitoring struct {
	s      *session
	cmd    *command.Command
	reader *monitor.Reader
}

// startMonitor handles MONITOR. It replies once the nodes are subscribed, so later requests are not missed.
func startMonitor(s *session, cmd *command.Command) {
	if s.monitor != nil {
		return // Redis does not reply either
	}
	r := s.l.r
	m := &monitoring{s: s, cmd: cmd, reader: monitor.NewReader(fmt.Sprint(r.token, ":", r.nextID.Add(1)))}
	s.monitor = m
	s.inBackground(cmd, func(ctx context.Context) []byte {
		m.poll(ctx, queryMonitor)
		r.spawn(m.run)
		return []byte(okText)
	})
}

func (m *monitoring) run(ctx context.Context) {
	defer m.poll(ctx, queryEndMonitor)
	l, wanted := m.s.l, make(chan bool, 1)
	for l.r.sleep(ctx, monitorInterval) {
		lines, complete := m.reader.Merge(m.poll(ctx, queryMonitor))
		l.post(func() { wanted <- m.deliver(lines, complete) })
		select {
		case more := <-wanted:
			if !more {
				return
			}
		case <-ctx.Done():
		}
	}
}

// poll sends a query to all nodes, including this one, and returns the replies that arrive in time.
func (m *monitoring) poll(ctx context.Context, query string) (replies [][]byte) {
	r := m.s.l.r
	replies = slices.Collect(r.queryForClient(ctx, r.cfg.PollNodes, query, m.reader.ID))
	return append(replies, r.Answer([][]byte{[]byte(query), []byte(m.reader.ID)}))
}

// deliver runs on the loop, and reports whether the client is still monitoring.
func (m *monitoring) deliver(lines []byte, complete bool) bool {
	switch s := m.s; {
	case s.monitor != m:
	case !complete:
		s.l.warn("client closed: MONITOR cannot keep up with the requests, or a node has stalled", "client", s.addr)
		s.abort()
	case s.login.account != nil && !s.login.account.MayRun(m.cmd):
		s.abort()
	case len(lines) > 0:
		s.inTurn(lines)
	}
	return m.s.monitor == m
}

// showRequest passes a request to the monitors, unless it is going to be refused.
func (l *loop) showRequest(s *session, cmd *command.Command, args [][]byte) {
	switch {
	case cmd == nil || !cmd.Supported() || !cmd.CheckArity(len(args)):
	case s.login.user == userNone && !cmd.Flags.Has(command.FlagNoAuth):
	case s.login.account != nil && s.login.account.Check(cmd, args) != acl.Allowed:
	default:
		s.shown = true
		l.r.monitors.Add(s.db, s.addr, cmd, args)
	}
}
