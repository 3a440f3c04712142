// Package topologytest provides an in-memory cluster state for tests.
package topologytest

import (
	"context"
	"sync"
	"testing"

	"codis/raftstore/topology"
)

// Memory is the state of a single-node cluster without a Raft log. It encodes, decodes and applies real commands, and checks the
// invariants after each.
type Memory struct {
	tb testing.TB

	mu      sync.Mutex
	state   *topology.State
	changed map[chan struct{}]bool
}

// New returns the state of a new cluster whose only node is n1.
func New(tb testing.TB) *Memory {
	tb.Helper()
	m := &Memory{tb: tb, state: topology.NewState(), changed: map[chan struct{}]bool{}}
	m.Must(topology.ClusterInit{ClusterID: "test", Format: topology.StateFormat, Node: topology.Node{
		ID: "n1", Incarnation: "i1", Addr: "127.0.0.1:1", PeerAddr: "127.0.0.1:2", HTTPAddr: "127.0.0.1:3", Version: "1",
	}})
	return m
}

// State returns the current state, which must not be modified.
func (m *Memory) State() *topology.State {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.state
}

// Replace substitutes the whole state, as a recovery does.
func (m *Memory) Replace(state *topology.State) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.state = state
	m.notifyLocked()
}

// Subscribe behaves like raftstore.Store.Subscribe.
func (m *Memory) Subscribe() (<-chan struct{}, func()) {
	c := make(chan struct{}, 1)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.changed[c] = true
	return c, func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(m.changed, c)
	}
}

// Notify wakes all subscribers.
func (m *Memory) Notify() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.notifyLocked()
}

func (m *Memory) notifyLocked() {
	for c := range m.changed {
		select {
		case c <- struct{}{}:
		default:
		}
	}
}

// Propose applies a command.
func (m *Memory) Propose(ctx context.Context, c topology.Command) (topology.Outcome, error) {
	if err := ctx.Err(); err != nil {
		return topology.Outcome{}, err
	}
	data, err := c.Encode()
	if err != nil {
		return topology.Outcome{}, err
	}
	if c, err = topology.DecodeCommand(data); err != nil {
		return topology.Outcome{}, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	next, outcome := topology.Apply(m.state, m.state.Epoch+1, c)
	if err := next.CheckInvariants(); err != nil {
		m.tb.Errorf("after %+v: %v", c.Body, err)
	}
	m.state = next
	m.notifyLocked()
	return outcome, nil
}

// Must applies a command and returns its epoch. It fails the test if the command is refused.
func (m *Memory) Must(body topology.Body) uint64 {
	m.tb.Helper()
	outcome, err := m.Propose(context.Background(), topology.Command{Who: "test", Body: body})
	if err == nil {
		err = outcome.Err()
	}
	if err != nil {
		m.tb.Fatalf("%+v: %v", body, err)
	}
	return outcome.Epoch
}
