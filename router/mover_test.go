package router

import (
	"fmt"
	"testing"
	"time"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// mover simulates the leader during a one-batch migration from group 1 to group 2.
type mover struct {
	*live
	servers []*resptest.Server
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
	m := &mover{live: startLive(tb, cfg, state), servers: servers, moves: []topology.SlotMove{{Start: 0, End: 9, From: 1, To: 2}}}
	m.apply(topology.JobCreate{Kind: topology.JobMigrate, Moves: m.moves})
	m.job = m.state.Epoch
	return m
}

// hold pauses the slots.
func (m *mover) hold() {
	m.tb.Helper()
	m.apply(topology.SlotsCopy{Job: m.job, Moves: m.moves})
	m.epoch = m.state.Epoch
	m.apply(topology.SlotsCut{Job: m.job, Epoch: m.epoch})
}

// timeOut hangs group 1's server and lets an INCR time out there. It returns the key.
func (m *mover) timeOut() (key string) {
	m.tb.Helper()
	key = m.keys(1, "k")[0]
	w := dialWire(m.tb, m.r)
	w.wantReply("+OK\r\n", "SET", key, "0")
	m.servers[0].Pause(m.tb)
	m.apply(topology.SettingSet{Name: "backend-timeout", Value: "150ms"})
	w.wantPart("outcome unknown", "INCR", key)
	return key
}

// wantNoLateWrite fails if a key on group 1 changes within 100 ms.
func (m *mover) wantNoLateWrite(key string) {
	m.tb.Helper()
	value := m.servers[0].Do(m.tb, "GET", key)
	time.Sleep(100 * time.Millisecond) // allow time for a late write
	if later := m.servers[0].Do(m.tb, "GET", key); later != value {
		m.tb.Errorf("%s became %s after the acknowledgement", value, later)
	}
}

// keys returns n keys in slot 3, which migrates.
func (m *mover) keys(n int, prefix string) []string {
	keys := make([]string, n)
	for i := range keys {
		keys[i] = fmt.Sprintf("%s%d{%s}", prefix, i, resptest.Tag(3))
	}
	return keys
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
