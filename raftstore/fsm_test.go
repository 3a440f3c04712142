package raftstore

import (
	"bytes"
	"errors"
	"io"
	"log/slog"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"codis/raftstore/topology"
)

func newTestFSM(tb testing.TB) *fsm {
	tb.Helper()
	d, err := openDisk(filepath.Join(tb.TempDir(), "n1"), time.Second)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { d.close() })
	log := slog.New(slog.DiscardHandler)
	return newFSM(newSaver(d, log), newTable(topology.NewState()), log)
}

func encode(tb testing.TB, body topology.Body) []byte {
	tb.Helper()
	data, err := topology.Command{Body: body}.Encode()
	if err != nil {
		tb.Fatal(err)
	}
	return data
}

func begin(tb testing.TB) []byte {
	return encode(tb, topology.ClusterInit{ClusterID: "c1", Format: topology.StateFormat, Node: topology.Node{
		ID: "n1", Incarnation: "i1", Addr: "127.0.0.1:1", PeerAddr: "127.0.0.1:2", Version: "1"}})
}

func TestFSMBatch(t *testing.T) {
	f := newTestFSM(t)
	replies := f.ApplyBatch([]*raft.Log{
		{Index: 2, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(raft.Configuration{Servers: []raft.Server{{ID: "n1"}, {ID: "n2"}}})},
		{Index: 3, Type: raft.LogCommand, Data: begin(t)},
		{Index: 4, Type: raft.LogCommand, Data: encode(t, topology.GroupDel{ID: 1})},
		{Index: 5, Type: raft.LogCommand, Data: encode(t, setting(7))},
	})
	for i, want := range []topology.Code{"", "", topology.CodeNoGroup, ""} {
		if i > 0 && replies[i].(applied).Outcome.Code != want {
			t.Errorf("answer %d: %+v, want code %q", i, replies[i], want)
		}
	}
	if got := f.knownServers(); !slices.Equal(got, []string{"n1", "n2"}) {
		t.Errorf("servers %v", got)
	}
	if f.table.applied.Load() != 5 || f.table.state.Load().Epoch != 5 {
		t.Errorf("applied %d, epoch %d", f.table.applied.Load(), f.table.state.Load().Epoch)
	}
	f.saver.flush()
	saved, _, err := f.saver.disk.table()
	if err != nil || !reflect.DeepEqual(saved, f.table.state.Load()) {
		t.Errorf("saved table %+v, %v", saved, err)
	}
}

// TestFSMReplay checks that replaying old entries does not change the published table.
func TestFSMReplay(t *testing.T) {
	f := newTestFSM(t)
	log := []*raft.Log{
		{Index: 1, Type: raft.LogCommand, Data: begin(t)},
		{Index: 2, Type: raft.LogCommand, Data: encode(t, setting(1))},
		{Index: 3, Type: raft.LogCommand, Data: encode(t, setting(2))},
	}
	f.ApplyBatch(log)
	before := f.table.state.Load()
	again := newFSM(f.saver, newTable(before), f.log)
	for _, entry := range log {
		again.Apply(entry)
		if again.table.state.Load() != before {
			t.Fatalf("entry %d was published again", entry.Index)
		}
	}
	again.Apply(&raft.Log{Index: 4, Type: raft.LogCommand, Data: encode(t, setting(3))})
	if got := again.table.state.Load().Settings.Text("maxclients"); got != "3" {
		t.Errorf("after the replay the setting is %s", got)
	}
}

func TestFSMStops(t *testing.T) {
	f := newTestFSM(t)
	f.Apply(&raft.Log{Index: 1, Type: raft.LogCommand, Data: begin(t)})
	if err, _ := f.Apply(&raft.Log{Index: 2, Type: raft.LogCommand, Data: []byte("{}")}).(error); !errors.Is(err, topology.ErrUnknownCommand) {
		t.Fatalf("error %v", err)
	}
	// Later entries are neither applied nor snapshotted.
	f.Apply(&raft.Log{Index: 3, Type: raft.LogCommand, Data: encode(t, setting(1))})
	if f.applied != 1 || f.state.Epoch != 1 {
		t.Errorf("applied %d, epoch %d", f.applied, f.state.Epoch)
	}
	if _, err := f.Snapshot(); err == nil {
		t.Error("a snapshot was made")
	}
	select {
	case <-f.failed:
	default:
		t.Error("the failure was not signaled")
	}
}

// sink is an in-memory raft.SnapshotSink.
type sink struct {
	bytes.Buffer
	cancelled bool
}

func (s *sink) ID() string    { return "test" }
func (s *sink) Cancel() error { s.cancelled = true; return nil }
func (s *sink) Close() error  { return nil }

func TestFSMSnapshot(t *testing.T) {
	f := newTestFSM(t)
	f.Apply(&raft.Log{Index: 1, Type: raft.LogCommand, Data: begin(t)})
	f.Apply(&raft.Log{Index: 2, Type: raft.LogCommand, Data: encode(t, topology.GroupDel{ID: 1})})
	f.setServers([]string{"n1"})
	snap, err := f.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	f.Apply(&raft.Log{Index: 3, Type: raft.LogCommand, Data: encode(t, setting(1))}) // must not appear in the snapshot
	var out sink
	if err := snap.Persist(&out); err != nil {
		t.Fatal(err)
	}
	restored := newTestFSM(t)
	if err := restored.Restore(io.NopCloser(bytes.NewReader(out.Bytes()))); err != nil {
		t.Fatal(err)
	}
	if !slices.Equal(restored.knownServers(), []string{"n1"}) || restored.applied != 2 || restored.state.Epoch != 1 || restored.table.state.Load().ClusterID != "c1" {
		t.Errorf("applied %d, state %+v", restored.applied, restored.state)
	}
	for name, text := range map[string]string{
		"nothing":        "",
		"cut":            out.String()[:out.Len()/2],
		"a newer format": strings.Replace(out.String(), `"format":1`, `"format":9`, 1),
		"a newer state":  strings.Replace(out.String(), `"cluster_id"`, `"realm_id"`, 1),
	} {
		g := newTestFSM(t)
		if err := g.Restore(io.NopCloser(strings.NewReader(text))); !errors.Is(err, topology.ErrUnknownState) || g.err() == nil {
			t.Errorf("%s: error %v, stopped by %v", name, err, g.err())
		}
	}
}

// TestSnapshotKeepsOutstandingLeases checks that a node restored from a snapshot knows that peers may be serving without a lease or
// under a longer one.
func TestSnapshotKeepsOutstandingLeases(t *testing.T) {
	f := newTestFSM(t)
	for i, data := range [][]byte{
		begin(t), encode(t, lossIs("serve")), encode(t, lossIs("stop")), encode(t, settingOf("lease", "60s")), encode(t, settingOf("lease", "5s")),
	} {
		f.Apply(&raft.Log{Index: uint64(i + 1), Type: raft.LogCommand, Data: data})
	}
	snap, err := f.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	var out sink
	if err := snap.Persist(&out); err != nil {
		t.Fatal(err)
	}
	restored := newTestFSM(t)
	if err := restored.Restore(io.NopCloser(&out)); err != nil {
		t.Fatal(err)
	}
	if below := restored.past.ServesBelow(restored.state); below != 3 {
		t.Errorf("who has not adopted table %d may serve without a lease, want 3", below)
	}
	now := restored.now()
	if left := time.Duration(restored.past.Opening(now, restored.state).Longer - now); left < 50*time.Second {
		t.Errorf("longer leases live for %s more, want about 66s", left)
	}
}

// FuzzFSM checks that arbitrary log entries and snapshots neither panic nor violate the invariants.
func FuzzFSM(f *testing.F) {
	f.Add(begin(f))
	f.Add(encode(f, setting(1)))
	f.Add([]byte(`{"format":1,"applied":1,"state":{"format":1}}`))
	fsm := newTestFSM(f)
	f.Fuzz(func(t *testing.T, data []byte) {
		fsm := newFSM(fsm.saver, newTable(topology.NewState()), fsm.log)
		fsm.Apply(&raft.Log{Index: 1, Type: raft.LogCommand, Data: data})
		if err := fsm.state.CheckInvariants(); err != nil {
			t.Error(err)
		}
		if state, _, err := readSnapshot(bytes.NewReader(data)); err == nil {
			if err := state.CheckInvariants(); err != nil {
				t.Error(err)
			}
		}
	})
}

// TestGoneUsesCommittedConfiguration checks that a node counts as removed only once that configuration has committed.
func TestGoneUsesCommittedConfiguration(t *testing.T) {
	s := &core{fsm: newTestFSM(t)}
	if s.gone("n2") {
		t.Error("gone before any configuration is known")
	}
	commit := func(index uint64, ids ...raft.ServerID) {
		var c raft.Configuration
		for _, id := range ids {
			c.Servers = append(c.Servers, raft.Server{ID: id})
		}
		s.fsm.Apply(&raft.Log{Index: index, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(c)})
	}
	if commit(1, "n1", "n2"); s.gone("n2") {
		t.Error("gone while it is a server")
	}
	if commit(2, "n1"); !s.gone("n2") || s.gone("n1") {
		t.Error("not gone after its removal was committed")
	}
}
