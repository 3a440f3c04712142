package raftstore

import (
	"maps"
	"slices"
	"sync"

	"github.com/hashicorp/raft"

	"codis/raftstore/topology"
)

// addresses collects candidate peer addresses from the table, the Raft log, announcements, and newer tables of peers. They may
// be stale; the peer handshake verifies them.
type addresses struct {
	table *table

	// mu guards the fields below.
	mu        sync.Mutex
	announced map[string]announcement  // from the nodes' own announcements
	reported  map[string]topology.Node // from peers' tables
	// initial is the table at startup. logged is that table with the rest of the Raft log applied.
	initial, logged *topology.State
}

func newAddresses(t *table) *addresses {
	return &addresses{table: t, announced: map[string]announcement{}, reported: map[string]topology.Node{}}
}

// learn stores the newest announcement of each node.
func (a *addresses) learn(announcements ...announcement) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, s := range announcements {
		old, ok := a.announced[s.Node.ID]
		if !ok || old.Node.Incarnation != s.Node.Incarnation || old.Starts < s.Starts || s.firstHand {
			a.announced[s.Node.ID] = s
		}
	}
	members := a.table.state.Load().Nodes
	if len(a.announced) > len(members)+len(a.reported)+maxNonMembers {
		maps.DeleteFunc(a.announced, func(id string, _ announcement) bool { return members[id].ID == "" && a.reported[id].ID == "" })
	}
}

// maxNonMembers is the maximum number of remembered nodes that are not in the table. Such nodes may have just joined, but without a
// limit, removed nodes would be gossiped forever.
const maxNonMembers = 256

// learnTable remembers the nodes of a peer's table.
func (a *addresses) learnTable(nodes ...topology.Node) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.reported) > len(a.table.state.Load().Nodes)+len(nodes)+maxNonMembers {
		clear(a.reported)
	}
	for _, node := range nodes {
		a.reported[node.ID] = node
	}
}

// learnLog scans the Raft log for nodes that joined or changed address after the table was last saved. Raft may need their votes
// before it can apply the entries that contain their addresses. The entries may be uncommitted, so the result is never published.
func (a *addresses) learnLog(logs raft.LogStore) {
	initial := a.table.state.Load()
	state := replay(initial, logs) // errors are reported later, by Raft or the FSM
	a.mu.Lock()
	defer a.mu.Unlock()
	for id, node := range state.Nodes {
		if node != initial.Nodes[id] {
			a.reported[id] = node
		}
	}
	a.initial, a.logged = initial, state
}

// replay applies the readable entries that follow a state, including uncommitted ones.
func replay(state *topology.State, logs raft.LogStore) *topology.State {
	first, _ := logs.FirstIndex()
	var entry raft.Log
	for index := max(first, state.Epoch+1); logs.GetLog(index, &entry) == nil; index++ {
		if c, err := topology.DecodeCommand(entry.Data); entry.Type == raft.LogCommand && err == nil {
			state, _ = topology.Apply(state, index, c)
		}
	}
	return state
}

// reportedIDs returns the nodes in the tables of peers.
func (a *addresses) reportedIDs() []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Collect(maps.Keys(a.reported))
}

// known returns the stored announcements, for relaying to peers.
func (a *addresses) known() []announcement {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Collect(maps.Values(a.announced))
}

// find returns one record for each known address of a node. For a member, it omits records of other incarnations.
func (a *addresses) find(id string) []topology.Node {
	a.mu.Lock()
	defer a.mu.Unlock()
	var found []topology.Node
	state := a.table.state.Load()
	if state == a.initial && a.logged.Nodes[id].ID != "" {
		state = a.logged // the node may have been replaced
	}
	known, member := state.Nodes[id]
	if member {
		found = append(found, known)
	}
	for _, node := range []topology.Node{a.announced[id].Node, a.reported[id]} {
		if node.ID == "" || member && node.Incarnation != known.Incarnation {
			continue
		}
		if !slices.ContainsFunc(found, func(other topology.Node) bool { return other.PeerAddr == node.PeerAddr }) {
			found = append(found, node)
		}
	}
	return found
}
