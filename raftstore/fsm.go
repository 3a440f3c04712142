package raftstore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"codis/raftstore/lease"
	"codis/raftstore/topology"
)

// snapshotFormat is the version of snapshot.
const snapshotFormat = 1

// maxSnapshot bounds what Restore reads, in bytes.
const maxSnapshot = 256 << 20

// fsm applies committed entries to the topology. Raft calls it from one goroutine.
//
// An unknown entry stops it for good: no later entry is applied, no snapshot is
// made, and failed is closed. If it skipped the entry, this node would go on with
// another state than its peers.
type fsm struct {
	saver *saver
	table *table
	log   *slog.Logger

	// state and applied are written by Raft's goroutine only. While entries are
	// replayed they are behind what the table publishes.
	state   *topology.State
	applied uint64
	// saved is the epoch of the last table that the saver got.
	saved uint64
	// last is the last command that was worked out. A foreseen one is applied soon after.
	last step

	// servers are the IDs in Raft's last committed configuration; nil while none is
	// known. Raft itself only returns its latest configuration, which may still be
	// taken back.
	servers atomic.Pointer[[]string]

	// past is what this node must know if it becomes the leader; see the type.
	past lease.Past
	now  func() int64

	// busy says that entries are being applied.
	busy atomic.Bool

	stopped atomic.Pointer[error]
	failed  chan struct{}
}

// applied is what Raft's future returns for an applied command.
type applied struct {
	Index   uint64
	Outcome topology.Outcome
}

// step is what a command has made of a state.
type step struct {
	before, after *topology.State
	applied
}

func newFSM(v *saver, t *table, log *slog.Logger) *fsm {
	return &fsm{saver: v, table: t, log: log, now: Boottime, state: topology.NewState(), saved: t.state.Load().Epoch, failed: make(chan struct{})}
}

// err returns why the FSM has stopped, or nil.
func (f *fsm) err() error {
	if err := f.stopped.Load(); err != nil {
		return *err
	}
	return nil
}

// Apply implements raft.FSM.
func (f *fsm) Apply(entry *raft.Log) any { return f.ApplyBatch([]*raft.Log{entry})[0] }

// ApplyBatch implements raft.BatchingFSM: a batch is published once. Every answer is an applied or an error.
func (f *fsm) ApplyBatch(entries []*raft.Log) []any {
	f.busy.Store(true)
	defer f.busy.Store(false)
	answers := make([]any, len(entries))
	for i, entry := range entries {
		answers[i] = f.apply(entry)
	}
	f.publish()
	return answers
}

func (f *fsm) apply(entry *raft.Log) any {
	if err := f.err(); err != nil {
		return err
	}
	if entry.Type != raft.LogCommand {
		// An entry of Raft's own does not change the table, but it counts as applied.
		if entry.Type == raft.LogConfiguration {
			// Raft has decoded it before, in the same way, so it can't panic here.
			f.setServers(serverIDs(raft.DecodeConfiguration(entry.Data)))
		}
		f.applied = entry.Index
		return nil
	}
	taken, err := f.step(f.state, entry)
	if err != nil {
		err = fmt.Errorf("log entry %d: %w: this node is stopping; restart it with the version that its peers run", entry.Index, err)
		f.stop(err)
		return err
	}
	f.past.Note(f.now(), f.state, taken.after)
	f.state, f.applied = taken.after, entry.Index
	return taken.applied
}

// step works out a command.
func (f *fsm) step(before *topology.State, entry *raft.Log) (step, error) {
	if f.last.before == before && f.last.Index == entry.Index {
		return f.last, nil
	}
	c, err := topology.DecodeCommand(entry.Data)
	if err != nil {
		return step{}, err
	}
	after, outcome := topology.Apply(before, entry.Index, c)
	f.last = step{before, after, applied{Index: entry.Index, Outcome: outcome}}
	return f.last, nil
}

// foresee publishes the table that committed entries lead to, before they are applied. Raft's main goroutine may call it while
// this FSM has nothing to do, with the entries that come next. The table is not saved yet: a node does not start with a log that
// lacks the entry of its table.
func (f *fsm) foresee(entries []*raft.Log, committed uint64) {
	state := f.state
	for _, entry := range entries {
		if entry.Index > committed || f.err() != nil {
			break
		}
		if entry.Type != raft.LogCommand {
			continue
		}
		taken, err := f.step(state, entry)
		if err != nil {
			break // apply stops this node
		}
		state = taken.after
	}
	f.table.advance(state, f.applied)
}

func (f *fsm) setServers(ids []string) { f.servers.Store(&ids) }

func (f *fsm) knownServers() []string {
	if ids := f.servers.Load(); ids != nil {
		return *ids
	}
	return nil
}

func serverIDs(c raft.Configuration) []string {
	ids := make([]string, len(c.Servers))
	for i, server := range c.Servers {
		ids[i] = string(server.ID)
	}
	return ids
}

func (f *fsm) stop(err error) {
	f.stopped.Store(&err)
	f.log.Error("cannot apply the Raft log", "error", err)
	close(f.failed)
}

func (f *fsm) publish() {
	if f.state.Epoch > f.saved {
		f.saved = f.state.Epoch
		f.saver.put(f.state)
	}
	f.table.advance(f.state, f.applied)
}

// snapshot is what a snapshot file holds.
type snapshot struct {
	Format  int             `json:"format"`
	Applied uint64          `json:"applied"`
	Servers []string        `json:"servers,omitempty"` // see fsm.servers
	State   json.RawMessage `json:"state"`
	lease.Kept
}

// Snapshot implements raft.FSM. It only keeps a pointer, since states are immutable.
func (f *fsm) Snapshot() (raft.FSMSnapshot, error) {
	if err := f.err(); err != nil {
		return nil, err
	}
	return &pendingSnapshot{state: f.state, applied: f.applied, servers: f.knownServers(), past: f.past.Kept(f.now())}, nil
}

// Restore implements raft.FSM.
func (f *fsm) Restore(source io.ReadCloser) error {
	defer source.Close()
	if err := f.err(); err != nil {
		return err
	}
	state, s, err := readSnapshot(source)
	if err != nil {
		if errors.Is(err, topology.ErrUnknownState) {
			f.stop(err)
		}
		return err
	}
	f.past.Jumped(f.now(), f.state, state, s.Kept)
	f.state, f.applied = state, s.Applied
	if len(s.Servers) > 0 {
		f.setServers(s.Servers)
	}
	f.publish()
	return nil
}

func readSnapshot(source io.Reader) (*topology.State, snapshot, error) {
	data, err := io.ReadAll(io.LimitReader(source, maxSnapshot+1))
	if err != nil {
		return nil, snapshot{}, fmt.Errorf("read snapshot: %w", err)
	}
	var s snapshot
	if err := json.Unmarshal(data, &s); err != nil {
		return nil, snapshot{}, fmt.Errorf("read snapshot of %d bytes: %w: %w", len(data), topology.ErrUnknownState, err)
	}
	if s.Format != snapshotFormat {
		return nil, snapshot{}, fmt.Errorf("read snapshot: %w: format %d, this version supports %d", topology.ErrUnknownState, s.Format, snapshotFormat)
	}
	state, err := topology.DecodeState(s.State)
	if err != nil {
		return nil, snapshot{}, fmt.Errorf("read snapshot: %w", err)
	}
	return state, s, nil
}

// pendingSnapshot is written by a goroutine of Raft while the FSM goes on.
type pendingSnapshot struct {
	state   *topology.State
	applied uint64
	servers []string
	past    lease.Kept
}

// Persist implements raft.FSMSnapshot.
func (p *pendingSnapshot) Persist(sink raft.SnapshotSink) error {
	err := p.write(sink)
	if err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}

func (p *pendingSnapshot) write(w io.Writer) error {
	state, err := p.state.Encode()
	if err != nil {
		return err
	}
	return json.NewEncoder(w).Encode(snapshot{Format: snapshotFormat, Applied: p.applied, Servers: p.servers, State: state, Kept: p.past})
}

// Release implements raft.FSMSnapshot.
func (p *pendingSnapshot) Release() {}

// table is the published state, which every reader on this node sees. It never goes
// back: after a restart it begins with the last table from before, while Raft
// replays older entries into the FSM.
type table struct {
	state   atomic.Pointer[topology.State]
	applied atomic.Uint64 // index of the last entry that the FSM has applied in this run
	changed broadcast

	// mu guards subscribers.
	mu          sync.Mutex
	subscribers map[chan struct{}]struct{}
}

func newTable(state *topology.State) *table {
	t := &table{subscribers: map[chan struct{}]struct{}{}}
	t.state.Store(state)
	return t
}

// advance publishes a state unless it is older. Only the FSM calls it, before or after each
// batch.
func (t *table) advance(state *topology.State, applied uint64) {
	newer := state.Epoch > t.state.Load().Epoch
	if newer {
		t.state.Store(state)
	}
	t.applied.Store(applied)
	t.changed.all()
	if newer {
		t.notify()
	}
}

// subscribe returns a channel of one slot that gets a value when the state has
// changed, and a function that ends the subscription.
func (t *table) subscribe() (<-chan struct{}, func()) {
	c := make(chan struct{}, 1)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.subscribers[c] = struct{}{}
	return c, func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.subscribers, c)
	}
}

func (t *table) notify() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for c := range t.subscribers {
		poke(c)
	}
}

// wait returns nil when done returns true, or the cause when the context ends.
func (t *table) wait(ctx context.Context, done func() bool) error {
	for {
		next := t.changed.next()
		if done() {
			return nil
		}
		select {
		case <-next:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// broadcast wakes up everyone who waits. Its zero value is ready.
type broadcast struct {
	mu sync.Mutex
	c  chan struct{}
}

// next returns a channel that the next call of all closes.
func (b *broadcast) next() <-chan struct{} {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.c == nil {
		b.c = make(chan struct{})
	}
	return b.c
}

func (b *broadcast) all() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.c != nil {
		close(b.c)
		b.c = nil
	}
}
