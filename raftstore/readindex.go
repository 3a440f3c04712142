package raftstore

import (
	"context"
	"errors"
	"fmt"

	"github.com/hashicorp/raft"
)

// errNoMajority is returned when too few voters accept the heartbeats of a round.
var errNoMajority = errors.New("a majority of the voters has not confirmed its term")

// confirmTerm sends a heartbeat to the voters, and returns nil once a majority has accepted it. If this node is still in that term
// afterwards, no later leader had been elected before the call (Raft dissertation, section 6.4). An entry of the term must have
// committed: the next leader's configuration then differs from this one by at most one voter, so their majorities overlap.
//
// Followers handle heartbeats outside Raft's main loop, which blocks on the disk. raft.VerifyLeader needs that loop on the leader, and
// counts replies to heartbeats that were sent before the call.
func (co *core) confirmTerm(term uint64) error {
	if !co.isLeader() { // a heartbeat would delay the election
		return raft.ErrNotLeader
	}
	voters, _ := co.servers()
	accepted := make(chan bool, len(voters))
	for _, id := range voters {
		if !co.spawn(func() { accepted <- id == co.self.ID || co.heartbeat(id, term) }) {
			return ErrClosed
		}
	}
	count := 0
	for range voters {
		if <-accepted {
			count++
		}
		if count > len(voters)/2 {
			return nil
		}
	}
	return errNoMajority
}

// heartbeat reports whether a node accepts this one as the leader of a term.
func (co *core) heartbeat(id string, term uint64) bool {
	var reply raft.AppendEntriesResponse
	err := co.transport.AppendEntries(raft.ServerID(id), raft.ServerAddress(id), &raft.AppendEntriesRequest{RPCHeader: co.header(), Term: term}, &reply)
	return err == nil && reply.Success
}

// waitCommitted waits until every committed command is applied, and returns the commit index. known is an earlier result, or 0.
func (co *core) waitCommitted(ctx context.Context, known uint64) (uint64, error) {
	committed := co.raft.CommitIndex()
	// No-op entries bypass the FSM, so search for the last command.
	for index := committed; index > max(known, co.table.applied.Load()); index-- {
		var entry raft.Log
		switch err := co.logs.GetLog(index, &entry); {
		case errors.Is(err, raft.ErrLogNotFound): // only applied entries are compacted
			return committed, nil
		case err != nil:
			return 0, fmt.Errorf("read log entry %d: %w", index, err)
		case entry.Type == raft.LogCommand:
			return committed, co.waitApplied(ctx, index)
		}
	}
	return committed, nil
}
