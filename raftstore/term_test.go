package raftstore

import (
	"io"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"codis/router/resp/resptest"
)

// idleVoters returns two voters without a leader that start no election during the test.
func idleVoters(t *testing.T) (a, b *node) {
	t.Helper()
	nodes := newClusterWith(t, 2, func(cfg *Config) { patientLeader(cfg); cfg.PeerTimeout = testTimeout })
	killAll(nodes)
	return nodes[0].open(), nodes[1].open()
}

// idleVoter returns one of idleVoters and its term.
func idleVoter(t *testing.T) (*node, uint64) {
	t.Helper()
	_, n := idleVoters(t)
	return n, n.raft.CurrentTerm()
}

func headerOf(id string) raft.RPCHeader {
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(id), Addr: []byte(id)}
}

// voteRequest returns the request of a candidate whose log is up to date.
func voteRequest(candidate string, term uint64) *raft.RequestVoteRequest {
	return &raft.RequestVoteRequest{RPCHeader: headerOf(candidate), Term: term, LastLogTerm: term}
}

// votes sends a request to the node, and reports whether it was granted.
func (n *node) votes(request *raft.RequestVoteRequest) bool {
	n.tb.Helper()
	var reply raft.RequestVoteResponse
	if err := n.transport.NetworkTransport.RequestVote(raft.ServerID(n.cfg.ID), raft.ServerAddress(n.cfg.ID), request, &reply); err != nil {
		n.tb.Error(err)
	}
	return reply.Granted
}

// beginVote makes the node store a term for a vote. finish completes the write, and reports whether the vote was granted.
func (n *node) beginVote(term uint64) (finish func() bool) {
	release, granted := n.hangDisk(), make(chan bool, 1)
	go func() { granted <- n.votes(voteRequest("a", term)) }()
	finish = sync.OnceValue(func() bool { release(); return <-granted })
	n.tb.Cleanup(func() { finish() })
	resptest.WaitFor(n.tb, "the write of the term", func() bool { return n.logs.termPending.Load() != 0 })
	return finish
}

func TestVoteTakesOneWrite(t *testing.T) {
	t.Parallel()
	n, term := idleVoter(t)
	var writes atomic.Int64
	n.logs.before.Store(new(func() error { writes.Add(1); return nil }))
	before := n.logs.Stats().TxStats
	for i := range 2 {
		if !n.votes(voteRequest("a", term+1)) {
			t.Errorf("request %d of the first candidate was refused", i+1)
		}
	}
	if n.votes(voteRequest("b", term+1)) {
		t.Error("a second candidate got a vote")
	}
	after := n.logs.Stats().TxStats
	if spills := after.GetSpill() - before.GetSpill(); writes.Load() != 1 || spills != 1 {
		t.Errorf("got %d writes and %d written nodes, want 1 of each", writes.Load(), spills)
	}
}

func TestRestartedNodeDoesNotVoteTwice(t *testing.T) {
	t.Parallel()
	n, term := idleVoter(t)
	if !n.votes(voteRequest("a", term+1)) {
		t.Fatal("the vote was refused")
	}
	n.kill()
	if n.open().votes(voteRequest("b", term+1)) {
		t.Error("a second candidate got a vote")
	}
	if !n.votes(voteRequest("b", term+2)) {
		t.Error("the vote in the next term was refused")
	}
}

// TestDowngradedNodeDoesNotVoteTwice opens the log with raft-boltdb as the stable store, as versions up to 1.1.0 do.
func TestDowngradedNodeDoesNotVoteTwice(t *testing.T) {
	t.Parallel()
	n, term := idleVoter(t)
	if !n.votes(voteRequest("a", term+1)) {
		t.Fatal("the vote was refused")
	}
	config := n.raftConfig()
	config.Logger, config.LogOutput, config.RestoreCommittedLogs = nil, io.Discard, false
	n.kill()
	store, err := raftboltdb.NewBoltStore(filepath.Join(n.cfg.Dir, raftFile))
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	addr, link := raft.NewInmemTransportWithTimeout("", testTimeout)
	link.Connect(addr, link)
	old, err := raft.NewRaft(config, &raft.MockFSM{}, store, store, raft.NewInmemSnapshotStore(), link)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = old.Shutdown().Error() }()
	for i, want := range []bool{false, true} {
		var reply raft.RequestVoteResponse
		request := voteRequest("n1", term+1+uint64(i))
		if err := link.RequestVote("", addr, request, &reply); err != nil || reply.Granted != want {
			t.Errorf("term %d after a vote in term %d: got %v, %v; want %v", request.Term, term+1, reply.Granted, err, want)
		}
	}
}

func TestHeartbeatDoesNotLowerTheTerm(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	for name, ahead := range map[string]uint64{"of the current term": 0, "of a term in between": 1} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n, term := idleVoter(t)
			finish := n.beginVote(term + 2)
			time.AfterFunc(100*time.Millisecond, func() { finish() }) // the heartbeat's arrival cannot be observed
			if n.heartbeat(n.cfg.ID, term+ahead) {
				t.Error("the heartbeat was accepted")
			}
			if !finish() {
				t.Error("the vote was refused")
			}
			if _, stored, err := n.StoredTerm(); err != nil || stored != term+2 || n.Status().Term != term+2 {
				t.Errorf("got term %d, stored %d, %v; want %d", n.Status().Term, stored, err, term+2)
			}
		})
	}
}

// TestNoPreVoteDuringAnElection checks that a rival gets no pre-vote from a voter that is storing its vote, or from its candidate.
func TestNoPreVoteDuringAnElection(t *testing.T) {
	t.Parallel()
	candidate, voter := idleVoters(t)
	term := candidate.raft.CurrentTerm() + 2
	wantPreVotes := func(want bool) {
		t.Helper()
		for _, n := range []*node{candidate, voter} {
			var reply raft.RequestPreVoteResponse
			request := &raft.RequestPreVoteRequest{RPCHeader: headerOf("rival"), Term: term, LastLogTerm: term}
			err := n.transport.NetworkTransport.RequestPreVote(raft.ServerID(n.cfg.ID), raft.ServerAddress(n.cfg.ID), request, &reply)
			if err != nil || reply.Granted != want {
				t.Errorf("%s: got %v, %v; want %v", n.cfg.ID, reply.Granted, err, want)
			}
		}
	}
	wantPreVotes(true)
	defer voter.hangDisk()()
	id := raft.ServerID(candidate.cfg.ID)
	if err := voter.transport.TimeoutNow(id, raft.ServerAddress(id), &raft.TimeoutNowRequest{RPCHeader: voter.header()}, &raft.TimeoutNowResponse{}); err != nil {
		t.Fatal(err)
	}
	resptest.WaitFor(t, "the write of the vote", func() bool { return voter.logs.termPending.Load() != 0 })
	wantPreVotes(false)
}
