package router

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// mover simulates the leader during a one-batch migration from group 1 to group 2.
type mover struct {
	tb      testing.TB
	r       *Router
	state   *topology.State
	servers []*resptest.Server
	acked   atomic.Uint64
	job     uint64
	epoch   uint64
	moves   []topology.SlotMove
}

// newMover starts a router over two groups with a job that moves slots 0 to 9.
func newMover(tb testing.TB, cfg Config, settings ...string) *mover {
	tb.Helper()
	servers := []*resptest.Server{resptest.StartRedis(tb), resptest.StartRedis(tb)}
	m := startMover(tb, cfg, withSettings(tb, newState(tb, servers[0].Addr, servers[1].Addr), settings...), servers)
	waitInflight(tb, m.r, 0) // wait for the startup cleanup of old connections
	return m
}

// startMover is like newMover for a given state and its servers.
func startMover(tb testing.TB, cfg Config, state *topology.State, servers []*resptest.Server) *mover {
	tb.Helper()
	m := &mover{tb: tb, state: state, servers: servers, moves: []topology.SlotMove{{Start: 0, End: 9, From: 1, To: 2}}}
	cfg.Acked = m.acked.Store
	m.r = newRouter(tb, cfg, state)
	m.apply(topology.JobCreate{Kind: topology.JobMigrate, Moves: m.moves})
	m.job = m.state.Epoch
	return m
}

func (m *mover) apply(body topology.Body) {
	m.tb.Helper()
	m.state = apply(m.tb, m.state, body)
	m.r.SetState(m.state)
	_ = m.r.eachLoop(context.Background(), func(*loop) {}) // wait until the loops have adopted the table
}

// hold pauses the slots.
func (m *mover) hold() {
	m.tb.Helper()
	m.apply(topology.SlotsCopy{Job: m.job, Moves: m.moves})
	m.epoch = m.state.Epoch
	m.apply(topology.SlotsCut{Job: m.job, Epoch: m.epoch})
}

// waitAcked waits until the node has acknowledged the current table.
func (m *mover) waitAcked() {
	m.tb.Helper()
	resptest.WaitFor(m.tb, "acknowledgement", func() bool { return m.acked.Load() >= m.state.Epoch })
}

// timeOut hangs group 1's server and lets an INCR time out there. It returns the key.
func (m *mover) timeOut() (key string) {
	m.tb.Helper()
	key = m.keys(1, "k")[0]
	w := dialWire(m.tb, m.r)
	w.wantReply("+OK\r\n", "SET", key, "0")
	m.servers[0].Pause(m.tb)
	m.apply(topology.SettingSet{Name: "backend-timeout", Value: "150ms"})
	if got := w.do("INCR", key); !strings.Contains(got, "outcome unknown") {
		m.tb.Fatalf("got %q", got)
	}
	return key
}

// wantNoLateWrite fails if a key on group 1 changes within 100 ms.
func (m *mover) wantNoLateWrite(key string) {
	m.tb.Helper()
	value := m.at(0, "GET", key)
	time.Sleep(100 * time.Millisecond) // allow time for a late write
	if later := m.at(0, "GET", key); later != value {
		m.tb.Errorf("%s became %s after the acknowledgement", value, later)
	}
}

// wantUnacked fails if the current table is acknowledged within about 200 ms.
func (m *mover) wantUnacked(why string) {
	m.tb.Helper()
	if m.acksAnyway() {
		m.tb.Fatalf("acknowledged %d though %s", m.acked.Load(), why)
	}
}

// acksAnyway reports whether the current table is acknowledged within about 200 ms. It counts polls, so a stalled machine does not
// shorten the wait.
func (m *mover) acksAnyway() bool {
	for range 40 {
		if m.acked.Load() >= m.state.Epoch {
			return true
		}
		time.Sleep(5 * time.Millisecond) // there is no event for the absence of an acknowledgement
	}
	return m.acked.Load() >= m.state.Epoch
}

// keys returns n keys in slot 3, which migrates.
func (m *mover) keys(n int, prefix string) []string {
	keys := make([]string, n)
	for i := range keys {
		keys[i] = fmt.Sprintf("%s%d{%s}", prefix, i, resptest.Tag(3))
	}
	return keys
}

// at runs a command directly on a server.
func (m *mover) at(server int, args ...string) string {
	m.tb.Helper()
	client := m.servers[server].Client(m.tb)
	defer client.Close()
	reply, err := client.Do(context.Background(), args...)
	if err != nil {
		m.tb.Fatalf("%v at server %d: %v", args, server, err)
	}
	return reply.Text()
}

// wantNoReply fails if a reply arrives within 100 ms.
func (w *wire) wantNoReply() {
	w.tb.Helper()
	_ = w.conn.SetReadDeadline(time.Now().Add(100 * time.Millisecond))
	if b, err := w.r.Peek(1); err == nil {
		w.tb.Fatalf("unexpected reply: %q", b)
	}
	_ = w.conn.SetDeadline(time.Now().Add(testTimeout))
}
