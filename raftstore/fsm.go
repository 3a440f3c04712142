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

// snapshotFormat is the version of the snapshot encoding.
const snapshotFormat = 1

// maxSnapshot is the maximum size of a snapshot in bytes.
const maxSnapshot = 256 << 20

// fsm applies committed entries to the cluster state. Raft calls it from one goroutine.
//
// An unknown entry stops it permanently, because skipping the entry would make this node diverge. It then applies nothing, takes no
// snapshots, and closes failed.
type fsm struct {
	saver *saver
	table *table
	log   *slog.Logger

	// state and applied are written only by Raft's FSM goroutine. During log replay they lag behind the published table.
	state   *topology.State
	applied uint64
	// saved is the epoch of the last table passed to the saver.
	saved uint64
	// last caches the most recent step, so that an entry published early is not computed twice.
	last step

	// servers holds the IDs in Raft's last committed configuration, or nil if unknown. Raft exposes only its latest configuration,
	// which may be uncommitted.
	servers atomic.Pointer[[]string]

	// past tracks earlier leases that may still be valid. This node must wait for them if it becomes the leader.
	past lease.Past
	now  func() int64

	// busy is set while entries are being applied.
	busy atomic.Bool

	stopped atomic.Pointer[error]
	failed  chan struct{}
}

// applied is the FSM's response to a command, as returned by Raft's ApplyFuture.
type applied struct {
	Index   uint64
	Outcome topology.Outcome
}

// step is the result of applying one command to a state.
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

// ApplyBatch implements raft.BatchingFSM. It publishes the table once per batch. The result for each command is a value of type
// applied, or an error.
func (f *fsm) ApplyBatch(entries []*raft.Log) []any {
	f.busy.Store(true)
	defer f.busy.Store(false)
	replies := make([]any, len(entries))
	for i, entry := range entries {
		replies[i] = f.apply(entry)
	}
	f.publish()
	return replies
}

func (f *fsm) apply(entry *raft.Log) any {
	if err := f.err(); err != nil {
		return err
	}
	if entry.Type != raft.LogCommand {
		// Raft's internal entries leave the table unchanged, but count as applied.
		if entry.Type == raft.LogConfiguration {
			// This cannot panic, because Raft has already decoded the entry.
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

// step computes the result of a command entry without publishing it.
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

// publishEarly publishes the result of committed entries before Raft applies them. Raft's main goroutine may call it with the next
// entries while the FSM is idle. It does not save the table, because a node refuses to start if its log lacks the saved table's
// entry.
func (f *fsm) publishEarly(entries []*raft.Log, committed uint64) {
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
			break // apply will report the error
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

// snapshot is the JSON content of a snapshot file.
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

// pendingSnapshot is a captured state that Raft persists concurrently with the FSM.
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

// table holds the state published to all readers on this node. Its epoch never decreases: after a restart it starts from the saved
// table while Raft replays older entries.
type table struct {
	state   atomic.Pointer[topology.State]
	applied atomic.Uint64 // index of the last entry that this process has applied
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

// advance publishes state if it is newer, and records the applied index. Only the FSM calls it.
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

// subscribe returns a one-slot channel that signals state changes, and a function to unsubscribe.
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

// broadcast wakes all waiting goroutines. The zero value is ready to use.
type broadcast struct {
	mu sync.Mutex
	c  chan struct{}
}

// next returns a channel that is closed by the next call to b.all.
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
