package raftstore

import (
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// raftEvents tracks leader changes and failing heartbeats.
type raftEvents struct {
	*core
	leaderChanged broadcast
	leaderChanges atomic.Uint64

	mu          sync.Mutex
	unreachable map[string]time.Time // guarded by mu; on the leader, when each node's heartbeat last failed
}

// observe is the goroutine that consumes Raft's observations.
func (ev *raftEvents) observe() {
	// Raft drops observations when the channel is full, so code that waits for a leader must also poll.
	events := make(chan raft.Observation, 256)
	observer := raft.NewObserver(events, false, func(o *raft.Observation) bool {
		switch o.Data.(type) {
		case raft.LeaderObservation, raft.FailedHeartbeatObservation, raft.ResumedHeartbeatObservation, raft.PeerObservation:
			return true
		}
		return false
	})
	ev.raft.RegisterObserver(observer)
	defer ev.raft.DeregisterObserver(observer)
	ev.leaderChanged.all() // a leader may have been elected before the observer was registered
	if _, id := ev.raft.LeaderWithID(); id != "" {
		ev.leaderChanges.Add(1)
	}
	for {
		select {
		case event := <-events:
			ev.record(event)
		case <-ev.ctx.Done():
			ev.leaderChanged.all()
			return
		}
	}
}

func (ev *raftEvents) record(event raft.Observation) {
	switch data := event.Data.(type) {
	case raft.LeaderObservation:
		if data.LeaderID == "" {
			ev.logLeadership(slog.LevelWarn, "there is no leader")
		} else {
			ev.leaderChanges.Add(1)
			ev.logLeadership(slog.LevelInfo, "leader elected", "leader", string(data.LeaderID))
		}
		ev.leaderChanged.all()
		return
	case raft.FailedHeartbeatObservation:
		ev.mu.Lock()
		defer ev.mu.Unlock()
		ev.unreachable[string(data.PeerID)] = time.Now()
	case raft.ResumedHeartbeatObservation:
		ev.mu.Lock()
		defer ev.mu.Unlock()
		delete(ev.unreachable, string(data.PeerID))
	case raft.PeerObservation:
		ev.mu.Lock()
		defer ev.mu.Unlock()
		delete(ev.unreachable, string(data.Peer.ID))
	}
}

func (ev *raftEvents) resetUnreachable() {
	ev.mu.Lock()
	defer ev.mu.Unlock()
	clear(ev.unreachable)
}

func (ev *raftEvents) unreachableNodes() []string {
	members := ev.state().Nodes // ignore failed heartbeats to removed nodes
	ev.mu.Lock()
	defer ev.mu.Unlock()
	return slices.DeleteFunc(slices.Sorted(maps.Keys(ev.unreachable)), func(id string) bool {
		// A heartbeat of an earlier term can fail late, and Raft then never reports that heartbeats have resumed.
		return members[id].ID == "" || ev.transport.contacts.repliedSince(id, ev.unreachable[id])
	})
}
