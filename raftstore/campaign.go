package raftstore

import (
	"reflect"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// campaign keeps a candidate in its term while votes are being stored. Raft would start the next term after one or two election
// timeouts, and discard every vote that a slow disk has delayed for longer. The candidate waits only for voters that have just granted
// its pre-vote, so an unreachable voter delays no election.
type campaign struct {
	// timeout is Config.ElectionTimeout.
	timeout time.Duration
	// peerTimeout is Config.PeerTimeout.
	peerTimeout time.Duration
	// voteTimeout is how long a vote request is repeated.
	voteTimeout time.Duration
	// raft returns nil during startup.
	raft func() *raft.Raft

	mu sync.Mutex // guards the fields below
	// backers holds the term of the last pre-vote that each voter has granted.
	backers map[raft.ServerID]uint64
	// preVotes counts the pre-votes that were just granted, and votes the requests that the candidate waits for.
	preVotes, votes int
}

// preVoteGranted must be called before Raft counts a pre-vote. Raft then restarts its timer and stores the term, so the timeout must
// already be extended: a timer that expires during the write cannot be stopped.
func (c *campaign) preVoteGranted(id raft.ServerID, term uint64) {
	c.update(func() { c.backers[id] = term; c.preVotes++ })
	grace := c.timeout / 20
	// Raft's loop picks at random between the new timeout and the pre-vote. Only a private channel shows that it has taken the timeout.
	if r := c.raft(); r != nil {
		notices := reflect.ValueOf(r).Elem().FieldByName("followerNotifyCh")
		for began := time.Now(); notices.Len() > 0 && time.Since(began) < grace; {
			time.Sleep(100 * time.Microsecond)
		}
	}
	time.AfterFunc(grace, func() { c.update(func() { c.preVotes-- }) })
}

// requestVote calls send. If the vote is worth waiting for, it extends the election and repeats a request that times out.
func (c *campaign) requestVote(id raft.ServerID, args *raft.RequestVoteRequest, send func() error) error {
	c.mu.Lock()
	backer := c.backers[id] == args.Term
	c.mu.Unlock()
	if !backer && !args.LeadershipTransfer { // a transfer has no pre-vote
		return send()
	}
	c.update(func() { c.votes++ })
	defer c.update(func() { c.votes-- })
	for began := time.Now(); ; {
		sent := time.Now()
		err := send()
		timedOut := err != nil && time.Since(sent) >= c.peerTimeout // Raft's decoder does not wrap its errors
		if !timedOut || time.Since(began) > c.voteTimeout || !c.awaitsVotes() || c.raft().CurrentTerm() != args.Term {
			return err
		}
	}
}

// awaitsVotes reports whether this node is a candidate that waits for a vote.
func (c *campaign) awaitsVotes() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	r := c.raft()
	return c.votes > 0 && r != nil && r.State() == raft.Candidate
}

// won restores the election timeout, which also limits a leadership transfer.
func (c *campaign) won() { c.update(func() {}) }

// update calls change with the mutex held, and then adjusts Raft's election timeout.
func (c *campaign) update(change func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	change()
	r := c.raft()
	if r == nil {
		return
	}
	config, candidate := r.ReloadableConfig(), r.State() == raft.Candidate
	extended, want := c.timeout+c.voteTimeout, c.timeout
	if candidate && c.preVotes+c.votes > 0 {
		want = extended
	}
	if config.ElectionTimeout == want {
		return
	}
	// A candidate restarts its timer with the new timeout only when the heartbeat timeout decreases. Both configurations are valid.
	if candidate {
		longer := config
		longer.HeartbeatTimeout, longer.ElectionTimeout = config.HeartbeatTimeout+1, extended
		_ = r.ReloadConfig(longer)
	}
	config.ElectionTimeout = want
	_ = r.ReloadConfig(config)
}
