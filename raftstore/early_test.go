package raftstore

import (
	"errors"
	"slices"
	"testing"

	"github.com/hashicorp/raft"

	"codis/router/resp/resptest"
)

// watchedLog calls before at the start of each StoreLogs.
type watchedLog struct {
	*raft.InmemStore
	before func()
}

func (l watchedLog) StoreLogs(entries []*raft.Log) error {
	l.before()
	return l.InmemStore.StoreLogs(entries)
}

// TestEarlyTable checks that a table is published before its entry is stored only if the entry is committed and all earlier ones
// are applied, and that it is saved only after being applied.
func TestEarlyTable(t *testing.T) {
	t.Parallel()
	f := newTestFSM(t)
	var published uint64 // the published epoch during StoreLogs
	cache, err := raft.NewLogCache(8, watchedLog{raft.NewInmemStore(), func() { published = f.table.state.Load().Epoch }})
	if err != nil {
		t.Fatal(err)
	}
	log := &earlyLog{LogCache: cache, fsm: f}
	for i, step := range []struct {
		committed uint64 // the commit index sent with the entry
		apply     bool   // whether the FSM then applies the entry
		want      uint64 // published epoch while the disk writes
	}{
		{committed: 2, apply: true, want: 0}, // the first entry that this process stores
		{committed: 3, apply: true, want: 3},
		{committed: 3, apply: false, want: 3}, // not known to be committed
		{committed: 5, apply: false, want: 3}, // the previous entry is not applied
	} {
		entry := &raft.Log{Index: uint64(i + 2), Type: raft.LogCommand, Data: encode(t, setting(i+1))}
		if i == 0 {
			entry.Data = begin(t)
		}
		if err := errors.Join(log.StageCommitIndex(step.committed), log.StoreLogs([]*raft.Log{entry})); err != nil {
			t.Fatal(err)
		}
		if published != step.want {
			t.Errorf("entry %d: epoch %d was published while it was stored, want %d", entry.Index, published, step.want)
		}
		if saved := f.saver.next.Load(); saved != nil && saved.Epoch >= entry.Index {
			t.Errorf("entry %d: its table is saved before it was applied", entry.Index)
		}
		if !step.apply {
			continue
		}
		f.Apply(entry)
		if saved := f.saver.next.Load(); saved == nil || saved.Epoch != entry.Index {
			t.Errorf("entry %d: its table is not saved", entry.Index)
		}
	}
}

// TestLearnerPublishesBeforeStoring checks that a learner with a hung disk publishes the table without acknowledging the entry, and
// recovers after a restart.
func TestLearnerPublishesBeforeStoring(t *testing.T) {
	t.Parallel()
	nodes := newCluster(t, 6)
	leader := leaderOf(t, nodes)
	learner := nodes[slices.IndexFunc(nodes, func(n *node) bool { return n.Status().Role == RoleLearner })]

	writing, reply := make(chan struct{}), make(chan error)
	hang := func() error { writing <- struct{}{}; return <-reply }
	var epoch uint64
	for i := 1; learner.State().Epoch != epoch; i++ { // retry, since the commit may miss learnerCommitWait on a busy machine
		if i == 20 {
			t.Fatal("the learner's table waits for its disk")
		}
		if i > 1 {
			learner.logs.before.Store(nil)
			reply <- nil
		}
		mustPropose(t, learner, setting(2*i))
		learner.logs.before.Store(&hang)
		epoch = mustPropose(t, leader, setting(2*i+1)).Epoch
		<-writing
	}
	if last := learner.raft.LastIndex(); last >= epoch {
		t.Errorf("the learner acknowledged entry %d of %d", last, epoch)
	}
	refused := errors.New("it is gone")
	refuse := func() error { return refused }
	learner.logs.before.Store(&refuse)
	reply <- refused
	learner.kill()
	learner.open()
	resptest.WaitFor(t, "the learner to have all", func() bool { return learner.State().Epoch == epoch && learner.raft.LastIndex() >= epoch })
}
