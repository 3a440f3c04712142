package raftstore

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/tidwall/redcon"

	"codis/raftstore/lease"
	"codis/raftstore/peer"
	"codis/raftstore/period"
	"codis/raftstore/topology"
)

// discovery exchanges addresses with peers and keeps this node's entry in the table current.
type discovery struct {
	*core
	local      *localNode
	events     *raftEvents
	peers      *peerClient
	proposer   *proposer
	leadership *leadership
}

// greeting is what peers exchange: their identity, their epoch, and the announcements that they have received.
type greeting struct {
	announcement
	// Run is a random ID that identifies the sending process.
	Run   string         `json:"run,omitempty"`
	Epoch uint64         `json:"epoch"`
	Heard []announcement `json:"heard,omitempty"`
	// Table lists the responder's members if its table is newer than the requester's. It is set only in replies.
	Table []topology.Node `json:"table,omitempty"`
	// Removed tells the requester that it is no longer a member: it is absent from Raft's configuration and from a table at least
	// as new as its own. It is set only in replies.
	Removed bool `json:"removed,omitempty"`
	// Confirm is set by a requester that has joined but has no table that lists it yet, so that its epoch proves nothing. In the
	// reply, it means that the responder is the leader and its table is current.
	Confirm bool `json:"confirm,omitempty"`
	// Copied tells the requester that the leader has already accepted another process with the same node identity. It is set only
	// in replies.
	Copied bool `json:"twin,omitempty"`
}

// announce runs as a goroutine. While there is no leader, it greets all known peers, which lets nodes find each other after an
// address change and lets a removed node learn of its removal. It also keeps this node's entry in the table up to date.
func (ds *discovery) announce() {
	changed, stop := ds.table.subscribe()
	defer stop()
	pause := ds.cfg.RetryMin
	for {
		leaderChanged := ds.events.leaderChanged.next()
		settled := ds.announceOnce()
		if settled {
			pause = ds.cfg.RetryMin
		}
		// Even if there is nothing to announce, check every RetryMax that there is still a leader.
		wait := pause
		if settled {
			wait = ds.cfg.RetryMax
		}
		select {
		case <-changed:
		case <-leaderChanged:
		case <-time.After(wait):
			pause = period.Backoff{Min: ds.cfg.RetryMin, Max: ds.cfg.RetryMax}.After(pause)
		case <-ds.ctx.Done():
			return
		}
	}
}

// announceOnce reports whether there is a leader and this node's entry is current.
func (ds *discovery) announceOnce() bool {
	if !ds.local.joined.Load() && (ds.local.current().Phase != phaseMember || ds.leaderID() != "") {
		return true // joining has its own loop, and the leader sends the table
	}
	wrong := ds.outdated()
	if ds.leaderID() == "" {
		ds.greetAll()
		return false
	}
	var news topology.Body
	switch former := ds.local.former; {
	case wrong:
		news = topology.NodeAnnounce{Node: ds.local.described(ds.state().Format)}
	case former != nil && len(former.State.Undone(ds.state())) > 0:
		news = former.State
	default:
		return true
	}
	ctx, cancel := context.WithTimeout(ds.ctx, ds.cfg.PeerTimeout)
	defer cancel()
	outcome, err := ds.proposer.propose(ctx, topology.Command{Who: "node " + ds.self.ID, Body: news})
	if err == nil {
		err = outcome.Err()
	}
	if err != nil && ds.ctx.Err() == nil {
		ds.log.Warn("cannot announce this node's new addresses or version yet", "error", err)
		ds.greetAll()
		return false
	}
	return err == nil
}

// outdated reports whether this node's entry in the table is stale.
func (ds *discovery) outdated() bool {
	state := ds.state()
	known, ok := state.Nodes[ds.self.ID]
	if known.Voter, known.JoinedAt = false, 0; ds.self.Site == "" {
		known.Site = ""
	}
	return ok && known != ds.local.described(state.Format)
}

// greetAll greets every peer. If one is unreachable, it also tries the join addresses, which may be the only valid ones
// left.
func (ds *discovery) greetAll() {
	ctx, cancel := context.WithTimeout(ds.ctx, ds.cfg.PeerTimeout)
	defer cancel()
	var greeted sync.WaitGroup
	var missed atomic.Bool
	hello, ids := ds.newGreeting(), slices.Collect(maps.Keys(ds.state().Nodes))
	if hello.Confirm {
		ids = ds.peers.addresses.reportedIDs()
		missed.Store(true)
	}
	for _, id := range ids {
		if id == ds.self.ID {
			continue
		}
		greeted.Go(func() {
			var reply greeting
			if err := ds.peers.callJSON(ctx, &reply, id, "ANNOUNCE", encodeMessage(hello)); !ds.handleReply(ctx, hello, reply, err) {
				missed.Store(true)
			}
		})
	}
	greeted.Wait()
	if !missed.Load() {
		return
	}
	for _, addr := range ds.cfg.Join {
		reply, err := ds.greetAt(ctx, addr, hello)
		ds.handleReply(ctx, hello, reply, err)
	}
}

// greetAt greets the node at a client address.
func (ds *discovery) greetAt(ctx context.Context, addr string, hello greeting) (reply greeting, err error) {
	found, err := ds.peers.lookUpMember(ctx, addr)
	if err != nil {
		return reply, err
	}
	c, err := ds.peers.port.Dial(ctx, found.peerAddr, peer.Identity{ID: found.node}, peer.KindRPC)
	if err != nil {
		return reply, err
	}
	defer c.Close()
	err = callOn(ctx, c, &reply, "ANNOUNCE", encodeMessage(hello))
	return reply, err
}

// handleReply processes the reply to a greeting and reports whether there was one.
func (ds *discovery) handleReply(ctx context.Context, hello, reply greeting, err error) bool {
	if err != nil {
		if ctx.Err() == nil {
			ds.log.Debug("cannot reach a peer", "error", err)
		}
		return false
	}
	if reply.Removed && (reply.Confirm || !hello.Confirm) {
		ds.local.leave(ErrRemoved)
		return true
	}
	if reply.Copied {
		ds.local.failAsDuplicate(lease.ErrCopy)
		return true
	}
	// Check whether this process runs from a copy of another node's directory. If the copy has been a member for a while, its own table
	// has the copy's address, so only a peer's table reveals the address of the original.
	for _, known := range reply.Table {
		if known.PeerAddr == ds.self.PeerAddr {
			continue
		} else if err := ds.local.checkDuplicate(ctx, known); err != nil {
			ds.fail(err)
		}
	}
	ds.learn(reply)
	return true
}

func (ds *discovery) newGreeting() greeting {
	listed := ds.local.joined.Load() // before the epoch is read
	return greeting{announcement: announcement{Node: ds.self, Starts: ds.local.current().Starts}, Run: ds.local.runID, Epoch: ds.state().Epoch,
		Heard: ds.peers.addresses.known(), Confirm: !listed}
}

// learn records the addresses in a greeting. Addresses relayed by other nodes are safe to use, because the handshake verifies each
// peer.
func (ds *discovery) learn(g greeting) {
	ds.peers.addresses.learnTable(g.Table...)
	for i, seen := range append(g.Heard, g.announcement) {
		if seen.firstHand = i == len(g.Heard); seen.Node.ID != ds.self.ID && topology.CheckNode(seen.Node) == nil {
			ds.peers.addresses.learn(seen)
		}
	}
}

// serveAnnounce handles ANNOUNCE.
func (ds *discovery) serveAnnounce(ctx context.Context, conn redcon.Conn, args [][]byte) (any, error) {
	var g greeting
	if len(args) != 1 || json.Unmarshal(args[0], &g) != nil || callerOf(conn) != g.Node.ID {
		return nil, errArguments
	}
	ds.local.logDuplicate(g)
	reply := ds.newGreeting()
	reply.Confirm = g.Confirm && ds.leadership.confirm(ctx) == nil
	state := ds.state()
	if state.Epoch > g.Epoch {
		reply.Table = slices.Collect(maps.Values(state.Nodes))
	}
	if known := state.Nodes[g.Node.ID]; known.Incarnation != g.Node.Incarnation {
		// A table older than the requester's proves nothing, since it may predate the join. If another node now has the ID, the
		// requester was removed, because an ID is reused only after it has left Raft's configuration.
		reply.Removed = state.Epoch >= g.Epoch && (known.ID != "" || ds.gone(g.Node.ID))
		return reply, nil
	}
	// Detect a duplicate process here too: one that cannot find the leader sends no renewals, but still sends greetings.
	if leases := ds.leadership.leases.Load(); leases != nil && leases.refusesCopy(g) {
		reply.Copied = true
		return reply, nil
	}
	ds.learn(g)
	return reply, nil
}

// announcement is a node's description of itself, including its addresses.
type announcement struct {
	Node topology.Node `json:"node"`
	// Starts is the number of times the node's directory has been opened. It orders announcements regardless of who relayed them.
	Starts uint64 `json:"starts"`
	// firstHand is set if the announcement came from the node itself. It then takes precedence regardless of Starts, since a copy of the
	// node's directory may have been opened more often than the original.
	firstHand bool
}
