package raftstore

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/tidwall/redcon"

	"codis/raftstore/peer"
	"codis/raftstore/topology"
)

// removePredecessor removes the old member record of a node that rejoins after losing its Raft state, provided that the old member
// is unreachable. The joining node must present that member's incarnation or listen at its peer address. It runs on the leader.
func (ld *leadership) removePredecessor(ctx context.Context, node joinRequest) error {
	for _, old := range ld.state().Nodes {
		named, sameAddr := slices.Contains(node.Replaces, old.Incarnation), old.PeerAddr == node.PeerAddr
		if old.Incarnation == node.Incarnation || !named && (!sameAddr || old.ID != node.ID && !node.Unnamed) {
			continue
		}
		if _, err := ld.peers.status(ctx, old.ID); err == nil {
			continue
		}
		c, err := ld.peers.dialNode(ctx, node.Node, peer.KindRPC)
		if err != nil {
			return err
		}
		c.Close()
		// Force is safe if the new node has both the old member's directory and its address: the old process cannot still be
		// serving.
		removal := Removal{ID: old.ID, Who: "node " + node.ID + ", rejoining without its Raft state", Force: named && sameAddr, rejoins: node.HasServers}
		if err := ld.removeNode(ctx, removal); err != nil {
			return permanent{err}
		}
	}
	return nil
}

// serveJoin handles JOIN on any node, forwarding it to the leader at most once.
func (ld *leadership) serveJoin(ctx context.Context, conn redcon.Conn, args [][]byte) (any, error) {
	if len(args) < 1 || len(args) > 2 {
		return nil, errArguments
	}
	var node joinRequest
	if err := json.Unmarshal(args[0], &node); err != nil {
		return nil, errArguments
	}
	ctx, cancel := context.WithTimeoutCause(ctx, ld.cfg.ProposeTimeout, ErrNoLeader)
	defer cancel()
	if len(args) == 2 {
		return ld.admit(ctx, node)
	}
	var nodes []topology.Node
	err := ld.proposer.withLeader(ctx, func(leader string) error {
		if leader == ld.self.ID {
			var err error
			nodes, err = ld.admit(ctx, node)
			return err
		}
		err := ld.peers.callJSON(ctx, &nodes, leader, "JOIN", string(args[0]), forwarded)
		if refused(err) {
			return permanent{asTopologyError(err)}
		}
		return err
	})
	return nodes, err
}

// admit adds a node to the table and returns all members. It runs on the leader.
func (ld *leadership) admit(ctx context.Context, node joinRequest) ([]topology.Node, error) {
	if ld.leases.Load() == nil {
		// A new leader may not yet have applied the entries that freed this node ID or upgraded the state format.
		return nil, ErrNotLeader
	}
	if err := node.check(ld.state().Format); err != nil {
		return nil, permanent{err}
	}
	if ld.state().Format < topology.ProtectionFormat {
		node.Protection = topology.Protection{} // the node announces it after the format upgrade
	}
	if node.Rejoins {
		if err := ld.removePredecessor(ctx, node); err != nil {
			return nil, err
		}
	}
	old, member := ld.state().Nodes[node.ID]
	if member && old.Incarnation != node.Incarnation {
		return nil, permanent{ld.refuseTakenID(ctx, old)}
	}
	if voters, learners := ld.servers(); !member && slices.Contains(slices.Concat(voters, learners), node.ID) {
		// The new node would inherit the old one's vote without having its log entries.
		return nil, fmt.Errorf("a removed node %s is still in the Raft configuration: try again shortly", node.ID)
	}
	data, err := topology.Command{Who: "node " + node.ID, At: time.Now().UnixMilli(), Body: topology.NodeJoin{Node: node.Node}}.Encode()
	if err != nil {
		return nil, permanent{err}
	}
	done, err := ld.proposer.applyHere(ctx, data)
	if err != nil {
		return nil, err
	}
	if err := done.Outcome.Err(); err != nil {
		return nil, permanent{err}
	}
	ld.wake()
	return slices.Collect(maps.Values(ld.state().Nodes)), nil
}

// refuseTakenID returns the error for a node ID that is already in use. The error says whether the ID's owner is running.
func (ld *leadership) refuseTakenID(ctx context.Context, old topology.Node) *topology.Error {
	refusal := &topology.Error{Code: topology.CodeExists}
	if _, err := ld.peers.status(ctx, old.ID); err == nil {
		refusal.Message = fmt.Sprintf("node ID %s is taken by the node at %s, which is running", old.ID, old.Addr)
		refusal.Hint = "choose another ID"
		return refusal
	}
	refusal.Message = fmt.Sprintf("node ID %s is taken by the node at %s, which is unreachable", old.ID, old.Addr)
	force := ""
	if slices.ContainsFunc(ld.state().Fleet.Servers, func(m topology.ManagedServer) bool { return m.Node == old.ID }) {
		force = " FORCE"
	}
	refusal.Hint = fmt.Sprintf("choose another ID, or, if that node is permanently lost, run CODIS.NODE REMOVE %s%s and try again", old.ID, force)
	return refusal
}
