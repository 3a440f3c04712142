package raftstore

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/tidwall/redcon"

	"codis/raftstore/lease"
	"codis/raftstore/peer"
	"codis/raftstore/topology"
)

// greeting is what two nodes tell each other: who they are, the epoch of their
// table, and what they have heard of other nodes.
type greeting struct {
	place
	// Run names the process.
	Run   string  `json:"run,omitempty"`
	Epoch uint64  `json:"epoch"`
	Heard []place `json:"heard,omitempty"`
	// Table is set in an answer only. It has the nodes of the answering node's table,
	// if that is newer than the table of the node that greeted.
	Table []topology.Node `json:"table,omitempty"`
	// Removed is set in an answer only. It says that the node that greeted is neither
	// in Raft's configuration nor in a table that is at least as new as its own.
	// Another node may have its ID by now.
	Removed bool `json:"removed,omitempty"`
	// Copied is set in an answer of the leader only. It says that another process
	// already speaks for the node that greeted.
	Copied bool `json:"twin,omitempty"`
}

// announce is a goroutine. While this node has no leader, as after a start, it
// greets the peers that it knows, so that nodes find each other again after they
// have moved. In this way a node also learns that it was removed. When the table is
// wrong about this node, announce has it corrected.
func (s *Store) announce() {
	changed, stop := s.Subscribe()
	defer stop()
	pause := s.cfg.RetryMin
	for {
		leaderChanged := s.leaderChanged.next()
		settled := s.announceOnce()
		if settled {
			pause = s.cfg.RetryMin
		}
		// A settled node looks again when its table changes, and after RetryMax to see
		// whether it still has a leader.
		wait := pause
		if settled {
			wait = s.cfg.RetryMax
		}
		select {
		case <-changed:
		case <-leaderChanged:
		case <-time.After(wait):
			pause = min(2*pause, s.cfg.RetryMax)
		case <-s.ctx.Done():
			return
		}
	}
}

// announceOnce reports whether all is well: there is a leader, and the table is
// right about this node.
func (s *Store) announceOnce() bool {
	if !s.seen.Load() {
		return true // joining has its own loop
	}
	wrong := s.differs()
	if s.leaderID() == "" {
		s.greetAll()
		return false
	}
	if !wrong {
		return true
	}
	ctx, cancel := context.WithTimeout(s.ctx, s.cfg.PeerTimeout)
	defer cancel()
	outcome, err := s.Propose(ctx, topology.Command{Who: "node " + s.self.ID, Body: topology.NodeAnnounce{Node: s.described(s.State().Format)}})
	if err == nil {
		err = outcome.Err()
	}
	if err != nil && s.ctx.Err() == nil {
		s.log.Warn("cannot announce this node's new addresses or version yet", "error", err)
		s.greetAll()
		return false
	}
	return err == nil
}

// differs says whether the table is wrong about this node.
func (s *Store) differs() bool {
	state := s.State()
	known, ok := state.Nodes[s.self.ID]
	known.Voter, known.JoinedAt = false, 0
	return ok && known != s.described(state.Format)
}

// greetAll greets every peer. If one of them does not answer, it also greets the
// nodes at the join addresses: when all nodes have moved, only those addresses may
// still be right.
func (s *Store) greetAll() {
	ctx, cancel := context.WithTimeout(s.ctx, s.cfg.PeerTimeout)
	defer cancel()
	var greeted sync.WaitGroup
	var mu sync.Mutex
	peers, answers := 0, 0
	for id := range s.State().Nodes {
		if id == s.self.ID {
			continue
		}
		peers++
		greeted.Go(func() {
			if s.greet(ctx, func() (answer greeting, err error) {
				err = s.callJSON(ctx, &answer, id, "ANNOUNCE", s.greeting())
				return answer, err
			}) {
				mu.Lock()
				defer mu.Unlock()
				answers++
			}
		})
	}
	greeted.Wait()
	if answers == peers {
		return
	}
	for _, addr := range s.cfg.Join {
		s.greet(ctx, func() (greeting, error) { return s.greetAt(ctx, addr) })
	}
}

// greetAt greets the node at a client address.
func (s *Store) greetAt(ctx context.Context, addr string) (answer greeting, err error) {
	found, err := s.lookUp(ctx, addr)
	if err != nil {
		return answer, err
	}
	if err := s.checkCluster(addr, found.cluster); err != nil {
		return answer, err
	}
	c, err := s.port.Dial(ctx, found.peerAddr, peer.Identity{ID: found.node}, peer.KindRPC)
	if err != nil {
		return answer, err
	}
	defer c.Close()
	text, err := peer.Call(ctx, c, "ANNOUNCE", s.greeting())
	if err == nil {
		err = json.Unmarshal(text, &answer)
	}
	return answer, err
}

// greet sends a greeting by calling ask, handles the answer, and reports whether
// there was one.
func (s *Store) greet(ctx context.Context, ask func() (greeting, error)) bool {
	answer, err := ask()
	if err != nil {
		if ctx.Err() == nil {
			s.log.Debug("cannot reach a peer", "error", err)
		}
		return false
	}
	if answer.Removed {
		s.leaveForGood(ErrRemoved)
		return true
	}
	if answer.Copied {
		s.refusedAsCopy(lease.ErrCopy)
		return true
	}
	s.learn(answer)
	return true
}

func (s *Store) greets() greeting {
	s.mu.Lock()
	starts := s.identity.Starts
	s.mu.Unlock()
	return greeting{place: place{Node: s.self, Starts: starts}, Run: s.run, Epoch: s.State().Epoch, Heard: s.addresses.known()}
}

func (s *Store) greeting() string {
	text, err := json.Marshal(s.greets())
	if err != nil {
		panic("raftstore: greeting: " + err.Error()) // strings and numbers only
	}
	return string(text)
}

// learn records where nodes are. It also records what the greeting node has heard of
// others, since every address is verified when it is used.
func (s *Store) learn(g greeting) {
	s.addresses.learnTable(g.Table...)
	for _, seen := range append(g.Heard, g.place) {
		if seen.Node.ID != s.self.ID && topology.CheckNode(seen.Node) == nil {
			s.addresses.learn(seen)
		}
	}
}

// serveAnnounce answers a greeting.
func (s *Store) serveAnnounce(_ context.Context, conn redcon.Conn, args [][]byte) (any, error) {
	var g greeting
	if len(args) != 1 || json.Unmarshal(args[0], &g) != nil || callerOf(conn) != g.Node.ID {
		return nil, errArguments
	}
	s.meetCopy(g)
	state := s.State()
	answer := s.greets()
	if known := state.Nodes[g.Node.ID]; known.Incarnation != g.Node.Incarnation {
		// An older table proves nothing: it may be from before that node joined. A table
		// in which another directory has this ID does prove it: the ID is only given
		// away when Raft's configuration no longer has this node.
		answer.Removed = state.Epoch >= g.Epoch && (known.ID != "" || s.gone(g.Node.ID))
		return answer, nil
	}
	// A copy that can't find the leader does not ask for a lease, but it still greets.
	if leases := s.leases.Load(); leases != nil && leases.refusesCopy(g) {
		answer.Copied = true
		return answer, nil
	}
	if state.Epoch > g.Epoch {
		answer.Table = slices.Collect(maps.Values(state.Nodes))
	}
	s.learn(g)
	return answer, nil
}

// place is what a node has said about itself, such as its addresses.
type place struct {
	Node topology.Node `json:"node"`
	// Starts counts how often the node's data directory was started. The place with
	// the higher count is newer, no matter which nodes have passed it on.
	Starts uint64 `json:"starts"`
}

// addresses knows where nodes may be. Its sources are the table, what nodes have said
// themselves since they were started, and the table of a peer, if that is newer. It
// may be wrong: the challenge of the peer port shows who really is at an address.
type addresses struct {
	table *table

	// mu guards what follows.
	mu        sync.Mutex
	announced map[string]place         // by the nodes themselves
	reported  map[string]topology.Node // in the tables of peers
}

func newAddresses(t *table) *addresses {
	return &addresses{table: t, announced: map[string]place{}, reported: map[string]topology.Node{}}
}

// learn remembers places, the newest of each node.
func (a *addresses) learn(places ...place) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, s := range places {
		old, ok := a.announced[s.Node.ID]
		if !ok || old.Node.Incarnation != s.Node.Incarnation || old.Starts < s.Starts {
			a.announced[s.Node.ID] = s
		}
	}
	members := a.table.state.Load().Nodes
	if len(a.announced) > len(members)+len(a.reported)+maxStrangers {
		maps.DeleteFunc(a.announced, func(id string, _ place) bool { return members[id].ID == "" && a.reported[id].ID == "" })
	}
}

// maxStrangers is how many nodes are remembered that no table has. They may have joined since. But nodes that have left would
// go from one node to the next for ever.
const maxStrangers = 256

// learnTable remembers the nodes of a peer's table.
func (a *addresses) learnTable(nodes ...topology.Node) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.reported) > len(a.table.state.Load().Nodes)+len(nodes)+maxStrangers {
		clear(a.reported)
	}
	for _, node := range nodes {
		a.reported[node.ID] = node
	}
}

// known returns the places, so that this node can pass them on.
func (a *addresses) known() []place {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Collect(maps.Values(a.announced))
}

// find returns what is known of a node, one record per address. If the table has the
// node, records of another incarnation are left out.
func (a *addresses) find(id string) []topology.Node {
	a.mu.Lock()
	defer a.mu.Unlock()
	var found []topology.Node
	known, member := a.table.state.Load().Nodes[id]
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

// Two processes may run with copies of one directory, because a virtual machine was
// cloned or a disk was restored elsewhere. Together they would hold one node's vote and
// lease twice. A lock protects the directory itself. Copies are found in two ways:
//   - At its start a process looks for another one that answers as this node at
//     the address in the table. If there is one, it does not start.
//   - The leader accepts renewals of one process only: the one that was started last,
//     or, of equal starts, the one that was heard first (lease.Ledger). The other stops.
//
// Either way both processes are told. But until then a copy may have voted. And while
// the refused process still has a lease, barriers rely on what the other one
// acknowledges. So nobody must copy a directory and start the copy.

// lookForCopy returns an error if another process already runs as this node.
func (s *Store) lookForCopy(ctx context.Context) error {
	known, member := s.State().Nodes[s.identity.NodeID]
	if !member || known.Incarnation != s.identity.Incarnation {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.cfg.HeartbeatTimeout)
	defer cancel()
	self := peer.Identity{ID: s.identity.NodeID, Incarnation: s.identity.Incarnation}
	// This node's own port is not open yet. So whoever answers is another process,
	// even if the address leads back to this machine.
	c, err := peer.Visit(ctx, s.peerConfig(), s.identity.ClusterID, known.PeerAddr, self)
	if err != nil {
		return nil // most likely, nobody is there
	}
	defer c.Close()
	hello := greeting{Run: s.run, place: place{Starts: s.identity.Starts, Node: topology.Node{
		ID: self.ID, Incarnation: self.Incarnation, Addr: s.cfg.ClientAdvertise, PeerAddr: s.cfg.PeerAddr,
	}}}
	if text, err := json.Marshal(hello); err == nil {
		// This makes the other process log the conflict, too. If it fails, that changes
		// nothing here.
		_, _ = peer.Call(ctx, c, "ANNOUNCE", string(text))
	}
	return fmt.Errorf("%w: node %s is running at %s (peer address %s); stop it first, or delete %s and join as a new node",
		ErrCopy, self.ID, known.Addr, known.PeerAddr, s.cfg.Dir)
}

// meetCopy logs that another process greets as this node.
func (s *Store) meetCopy(g greeting) {
	if g.Node.ID == s.self.ID && g.Node.Incarnation == s.self.Incarnation && g.Run != s.run {
		s.log.Error("rejected another process that was started with a copy of this node's directory", "id", s.self.ID,
			"its_address", g.Node.Addr, "its_peer_address", g.Node.PeerAddr)
	}
}

// refusedAsCopy stops this process, because the leader has accepted another process
// for this node.
func (s *Store) refusedAsCopy(why error) {
	s.fail(fmt.Errorf("%w: the leader has accepted another process as node %s: stop one of the two; if %s was restored from a copy, delete it and join as a new node: %w", ErrCopy, s.self.ID, s.cfg.Dir, why))
}
