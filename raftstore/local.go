package raftstore

import (
	"context"
	"crypto/rand"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"

	"codis/raftstore/peer"
	"codis/raftstore/topology"
)

// localNode owns this node's persistent identity and tracks its membership.
type localNode struct {
	*core
	keys       *keyring
	disk       *disk
	runID      string // random per process; distinguishes copies of a directory
	protection atomic.Pointer[topology.Protection]
	joined     atomic.Bool // this node has been in the published table
	removed    atomic.Bool
	started    atomic.Bool // Raft is running
	// cloned is the Boottime at which another process with this directory was last refused, or 0.
	cloned atomic.Int64
	former *formerNode // set by identify if the directory was reset and has not rejoined

	mu       sync.Mutex
	identity identity // guarded by mu once Raft has started
}

// checkRunning returns an error if the store has stopped or this node was removed.
func (ln *localNode) checkRunning() error {
	if ln.ctx.Err() != nil {
		return context.Cause(ln.ctx)
	}
	if ln.removed.Load() {
		return ErrRemoved
	}
	return nil
}

func (ln *localNode) setPhase(p phase) error {
	ln.mu.Lock()
	defer ln.mu.Unlock()
	if ln.identity.Phase == p || ln.identity.Phase == phaseRemoved || ln.identity.Phase == phaseSuperseded { // removal is final, even if a stale table still lists this node
		return nil
	}
	next := ln.identity
	next.Phase = p
	if err := ln.disk.setIdentity(next); err != nil {
		return err
	}
	ln.identity = next
	if p == phaseMember && ln.former != nil {
		return forgetFormer(ln.cfg.Dir)
	}
	return nil
}

// checkMembership detects that this node has joined or was removed, and reports whether to check again soon. Absence from
// the table means nothing before the first join, because a new node replays older tables. A removed node keeps voting until
// Raft's configuration drops it, since that change may need its vote.
func (ln *localNode) checkMembership() (again bool) {
	state := ln.state()
	if ln.isSelf(state.Nodes[ln.self.ID]) {
		if !ln.joined.Swap(true) {
			ln.log.Info("this node is a cluster member", "cluster", state.ClusterID, "epoch", state.Epoch)
		}
		if err := ln.setPhase(phaseMember); err != nil {
			ln.log.Error("cannot record that this node is a member", "error", err)
		}
		return false
	}
	if !ln.joined.Load() {
		return false
	}
	if !ln.removed.Swap(true) {
		ln.log.Warn("this node was removed from the cluster")
	}
	if !ln.gone(ln.self.ID) {
		return true
	}
	ln.leave(ErrRemoved)
	return false
}

// leave permanently stops a node that was removed (ErrRemoved) or whose cluster was recovered without it (ErrLeftBehind). Several
// such nodes could otherwise form a second cluster that uses the same Redis servers.
func (ln *localNode) leave(why error) {
	ln.removed.Store(true)
	if err := ln.setPhase(phaseRemoved); err != nil {
		ln.log.Error("cannot record that this node is no longer a member", "error", err)
	}
	ln.fail(fmt.Errorf("%w; to rejoin, %s", why, resetAdvice(ln.cfg.Dir)))
}

// current returns a copy of the identity.
func (ln *localNode) current() identity {
	ln.mu.Lock()
	defer ln.mu.Unlock()
	return ln.identity
}

// checkDuplicate returns an error if another process already responds as this node at the address in a table's entry.
//
// A cloned virtual machine or a restored disk would duplicate the node's vote and lease, which the directory lock cannot
// prevent. As a second check, the leader accepts renewals from one process only: the last one started, or on a tie the first
// one seen (lease.Ledger). The other stops. Both processes log the conflict, but by then the copy may have voted, and barriers
// rely on one process's acknowledgements while the other still has a lease. So a copied directory must never be started.
func (ln *localNode) checkDuplicate(ctx context.Context, known topology.Node) error {
	id := ln.current()
	if known.ID != id.NodeID || known.Incarnation != id.Incarnation {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, ln.cfg.HeartbeatTimeout)
	defer cancel()
	self := peer.Identity{ID: id.NodeID, Incarnation: id.Incarnation}
	c, err := peer.Visit(ctx, ln.peerConfig(), id.ClusterID, known.PeerAddr, self)
	if err != nil {
		return nil // most likely nothing is listening
	}
	defer c.Close()
	hello := greeting{Run: ln.runID, announcement: announcement{Starts: id.Starts, Node: topology.Node{
		ID: self.ID, Incarnation: self.Incarnation, Addr: ln.cfg.ClientAdvertise, PeerAddr: ln.cfg.PeerAddr,
	}}}
	var reply greeting
	err = callOn(ctx, c, &reply, "ANNOUNCE", encodeMessage(hello))  // makes the other process report the conflict too
	if ln.started.Load() && (err != nil || reply.Run == ln.runID) { // once its port is open, this process may have replied itself
		return nil
	}
	return fmt.Errorf("%w: node %s is running at %s (peer address %s); stop it first. To join as another node, %s with a new --id",
		ErrCopy, self.ID, known.Addr, known.PeerAddr, resetAdvice(ln.cfg.Dir))
}

// logDuplicate logs an error if a greeting comes from another process with this node's identity.
func (ln *localNode) logDuplicate(g greeting) {
	if g.Node.ID == ln.self.ID && g.Node.Incarnation == ln.self.Incarnation && g.Run != ln.runID {
		ln.cloned.Store(ln.now())
		ln.log.Error("rejected another process that was started with a copy of this node's directory", "id", ln.self.ID,
			"its_address", g.Node.Addr, "its_peer_address", g.Node.PeerAddr)
	}
}

// failAsDuplicate stops this process because the leader has accepted another process with this node's identity.
func (ln *localNode) failAsDuplicate(why error) {
	ln.fail(fmt.Errorf("%w: the leader has accepted another process as node %s: %w. If that process has stopped, start this node again. To join as another node, %s with a new --id",
		ErrCopy, ln.self.ID, why, resetAdvice(ln.cfg.Dir)))
}

func (ln *localNode) checkCluster(addr, cluster string) error {
	ln.mu.Lock()
	defer ln.mu.Unlock()
	ours := ln.identity.ClusterID
	if peer.RecoveredFrom(cluster, ours) {
		return fmt.Errorf("%w: cluster %s at %s was recovered from cluster %s, to which %s belongs; to rejoin, %s",
			ErrOtherCluster, cluster, addr, ours, ln.cfg.Dir, resetAdvice(ln.cfg.Dir))
	}
	if ours != "" && ours != cluster {
		return fmt.Errorf("%w: %s belongs to node %s of cluster %s, but the node at %s is in cluster %s; correct the address, or use a different directory",
			ErrOtherCluster, ln.cfg.Dir, ln.identity.NodeID, ours, addr, cluster)
	}
	return nil
}

// setCluster stores the ID of the cluster that this node is joining or bootstrapping. A cluster to join must have been
// authenticated.
func (ln *localNode) setCluster(cluster string, p phase) error {
	return ln.changeIdentity(func(id *identity) {
		if id.ClusterID = cluster; id.Phase == phaseJoining { // an earlier attempt may have succeeded meanwhile
			id.Phase = p
		}
	})
}

// changeIdentity stores a modified identity.
func (ln *localNode) changeIdentity(change func(*identity)) error {
	ln.mu.Lock()
	defer ln.mu.Unlock()
	next := ln.identity
	change(&next)
	if err := ln.disk.setIdentity(next); err != nil {
		return err
	}
	ln.identity = next
	return nil
}

// abandonJoin resets the directory after a refusal. The cluster has no record of this node, so it may retry with another ID.
func (ln *localNode) abandonJoin(refusal error) error {
	if err := ln.disk.forget(); err != nil {
		ln.log.Error("cannot reset this node's identity after the join was refused", "error", err)
	}
	return fmt.Errorf("%w: %w", ErrJoinRefused, refusal)
}

// identify loads the directory's identity, or creates one.
func (ln *localNode) identify(hasLog bool) error {
	id, err := ln.disk.identity()
	if err != nil {
		return err
	}
	if ln.former != nil && id != nil && id.Phase != phaseJoining { // the node has rejoined, or its reset was undone
		if err := forgetFormer(ln.cfg.Dir); err != nil {
			return err
		}
		ln.former = nil
	}
	if id != nil && id.Phase == phaseJoining && ln.cfg.ID != "" && ln.cfg.ID != id.NodeID && !hasLog {
		ln.log.Warn("an earlier attempt to join under another ID did not finish; if CODIS.NODES lists that node, remove it",
			"earlier", id.NodeID, "id", ln.cfg.ID)
		id = nil
	}
	if id == nil {
		if hasLog {
			return fmt.Errorf("%w: %s has a log but no identity; to rejoin, %s", ErrDirectory, ln.cfg.Dir, resetAdvice(ln.cfg.Dir))
		}
		id = ln.newIdentity()
	}
	id.Starts++
	ln.identity = *id
	switch {
	case ln.cfg.ID != "" && ln.cfg.ID != id.NodeID:
		return fmt.Errorf("%w: %s belongs to node %s, not to %s", ErrDirectory, ln.cfg.Dir, id.NodeID, ln.cfg.ID)
	case id.Phase == phaseSuperseded || id.Takeover != "":
		return ErrRestart
	case id.Phase == phaseRemoved:
		return fmt.Errorf("%w: %s belongs to node %s of cluster %s; to rejoin, %s",
			ErrRemoved, ln.cfg.Dir, id.NodeID, id.ClusterID, resetAdvice(ln.cfg.Dir))
	case id.Recovering != "":
		return fmt.Errorf("%w: a recovery of %s was interrupted; run codis recover --dir %s again", ErrDirectory, ln.cfg.Dir, ln.cfg.Dir)
	case ln.former != nil && len(ln.former.Peers)+len(ln.cfg.Join) == 0:
		return fmt.Errorf("%w: %s was reset and knows no other node; start it with --join and the address of a member", ErrDirectory, ln.cfg.Dir)
	case id.Phase == phaseJoining && len(ln.cfg.Join) == 0 && ln.former == nil:
		return fmt.Errorf("%w: %s belongs to node %s, which has not finished joining; specify the join address again",
			ErrDirectory, ln.cfg.Dir, id.NodeID)
	case id.Phase == phaseBootstrapping && len(ln.cfg.Join) > 0 && ln.cfg.BootstrapExpect == 0:
		return fmt.Errorf("%w: %s belongs to node %s, which bootstrapped its own cluster; to join another one, %s",
			ErrDirectory, ln.cfg.Dir, id.NodeID, resetAdvice(ln.cfg.Dir))
	}
	return ln.disk.setIdentity(*id)
}

func (ln *localNode) newIdentity() *identity {
	id := &identity{NodeID: ln.cfg.ID, Incarnation: rand.Text(), Phase: phaseJoining}
	if id.NodeID == "" && ln.former != nil {
		id.NodeID = ln.former.NodeID
	}
	if id.NodeID == "" {
		id.NodeID = "n-" + strings.ToLower(rand.Text()[:8])
	}
	if len(ln.cfg.Join) == 0 && ln.former == nil {
		id.ClusterID, id.Phase = newClusterID(), phaseBootstrapping
	}
	return id
}

func (ln *localNode) peerConfig() peer.Config {
	return peer.Config{
		Network: ln.cfg.Network, Addr: ln.cfg.PeerAddr, Secret: []byte(ln.keys.current()[0]), TokenKey: ln.tokenKey, Superseded: func() {
			if ln.started.Load() { // the port opens before Raft, and the recovered cluster calls again
				ln.supersede()
			}
		},
		Self:             peer.Identity{ID: ln.identity.NodeID, Incarnation: ln.identity.Incarnation},
		HandshakeTimeout: ln.cfg.PeerTimeout, MaxPending: maxPending, Logger: ln.log,
	}
}

// tokenKey returns the handshake key of a join token. Used tokens keep their key, so that a second use gets a clear error.
func (ln *localNode) tokenKey(name string) []byte { return []byte(ln.state().Tokens[name].Key) }
