package raftstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/tidwall/redcon"

	"codis/raftstore/peer"
	"codis/raftstore/topology"
)

// A takeover is a quorum recovery among running nodes. The site's newest node records it in its identity and restarts its store, and
// Open then recovers the directory. Every other node, at either site, is superseded: it restarts too, and Open resets it, so that it
// rejoins. Both intents are on disk first, so a crash at any point only delays them.

const (
	// takeoverTimeout bounds the query of a node that may be gone.
	takeoverTimeout = 1500 * time.Millisecond
	// quietFor is how long no node of the site may have had contact with a leader. A leader sends ten heartbeats per second.
	quietFor = 750 * time.Millisecond
	// replyGrace delays a restart, so that the reply to the request for it can be sent.
	replyGrace = 100 * time.Millisecond
)

// Takeover describes how a site takes over.
type Takeover struct {
	// Node has the newest state, whose epoch is at least Epoch.
	Node  string
	Epoch uint64
}

// TakeOver makes this node's site the primary site of a recovered cluster, without a quorum. It is refused while the cluster has a
// leader or could elect one, and without a majority of the site's nodes. It returns once the takeover is certain; the stores then
// fail with ErrRestart. With dryRun, it only checks.
func (s *Store) TakeOver(ctx context.Context, who string, dryRun bool) (Takeover, error) {
	state := s.state()
	site := state.Nodes[s.self.ID].Site
	local := state.NodesAt(site)
	quiet := time.After(quietFor)
	seen := s.peers.statuses(ctx, slices.DeleteFunc(slices.Collect(maps.Keys(state.Nodes)), func(id string) bool { return slices.Contains(local, id) }), nil)
	<-quiet // query the site's own nodes last, so that a leader that has just failed no longer counts
	maps.Copy(seen, s.peers.statuses(ctx, local, nil))
	if err := s.err(); err != nil {
		return Takeover{}, err
	}
	chosen, err := chooseSuccessor(state, site, seen)
	if err != nil {
		return Takeover{}, err
	}
	if dryRun {
		return Takeover{chosen, seen[chosen].Epoch}, nil
	}
	notify := func(id string) error {
		ctx, cancel := context.WithTimeout(ctx, takeoverTimeout)
		defer cancel()
		_, err := s.peers.call(ctx, id, "TAKEOVER", chosen, who)
		return err
	}
	if err := notify(chosen); err != nil {
		return Takeover{}, fmt.Errorf("start the recovery on node %s: %w", chosen, err)
	}
	// Supersede the others now, so that a repeated command cannot recover a second node.
	var others sync.WaitGroup
	for _, id := range local {
		if _, reachable := seen[id]; reachable && id != chosen {
			others.Go(func() { _ = notify(id) }) // a node that misses this is superseded on its first contact
		}
	}
	others.Wait()
	return Takeover{chosen, seen[chosen].Epoch}, nil
}

// chooseSuccessor returns the node of a site that has the newest log, given the statuses of the reachable nodes. It is pure.
func chooseSuccessor(state *topology.State, site string, seen map[string]peerStatus) (string, error) {
	refuse := func(hint, format string, args ...any) error {
		return &topology.Error{Code: topology.CodeBusy, Message: fmt.Sprintf(format, args...), Hint: hint}
	}
	const planned = "without FORCE, the promotion loses nothing"
	voters, local := 0, []string(nil)
	for _, id := range slices.Sorted(maps.Keys(seen)) {
		status := seen[id]
		if status.Leader == id || status.Leader != "" && status.Quiet < quietFor {
			return "", refuse(planned, "the leader %s is reachable", status.Leader)
		}
		if state.Nodes[id].Voter {
			voters++
		}
		if state.Nodes[id].Site == site {
			local = append(local, id)
		}
	}
	switch all := len(state.NodesAt(site)); {
	case 2*voters > state.Voters():
		return "", refuse(planned, "a majority of the voters is reachable, so they can elect a leader")
	case 2*len(local) <= all:
		return "", refuse("start the others; if they are lost, run codis recover on this node, and then repeat this command", "only %d of the %d nodes of site %s are reachable, and the others may have newer state", len(local), all, site)
	}
	return slices.MaxFunc(local, func(a, b string) int {
		return cmp.Or(cmp.Compare(seen[a].LastTerm, seen[b].LastTerm), cmp.Compare(seen[a].LastIndex, seen[b].LastIndex))
	}), nil
}

// statuses queries nodes concurrently, and returns the replies by node ID. It returns early once enough, if set, accepts them.
func (pc *peerClient) statuses(ctx context.Context, ids []string, enough func(map[string]peerStatus) bool) map[string]peerStatus {
	ctx, cancel := context.WithTimeout(ctx, takeoverTimeout)
	defer cancel()
	var mu sync.Mutex // guards seen
	seen := map[string]peerStatus{}
	var queries sync.WaitGroup
	for _, id := range ids {
		queries.Go(func() {
			if status, err := pc.status(ctx, id); err == nil {
				mu.Lock()
				defer mu.Unlock()
				if seen[id] = status; enough != nil && enough(seen) {
					cancel()
				}
			}
		})
	}
	queries.Wait()
	return seen
}

// StoredAt reports whether at least half of a site's nodes have stored the table of an epoch, so that any takeover will find it.
func (s *Store) StoredAt(ctx context.Context, site string, epoch uint64) bool {
	ids := s.state().NodesAt(site)
	enough := func(seen map[string]peerStatus) bool {
		stored := 0
		for _, status := range seen {
			if status.Applied >= epoch {
				stored++
			}
		}
		return 2*stored >= len(ids)
	}
	return enough(s.peers.statuses(ctx, ids, enough))
}

// lastEntry returns the term and index of the last entry in the log or the snapshot.
func (co *core) lastEntry() (term, index uint64) {
	stats := co.raft.Stats()
	for _, name := range []string{"last_log_term", "last_snapshot_term"} {
		n, _ := strconv.ParseUint(stats[name], 10, 64) // Raft has formatted it
		term = max(term, n)
	}
	return term, co.raft.LastIndex()
}

// serveTakeover handles TAKEOVER, whose arguments are the node that recovers the cluster and the operator.
func (ln *localNode) serveTakeover(_ context.Context, _ redcon.Conn, args [][]byte) (any, error) {
	if len(args) != 2 {
		return nil, errArguments
	}
	var err error
	if string(args[0]) == ln.self.ID {
		err = ln.changeIdentity(func(id *identity) { // choose the ID now: if this node fails, a repeated command must supersede it
			id.Takeover, id.Recovering = cmp.Or(string(args[1]), "node "+ln.self.ID), cmp.Or(id.Recovering, peer.GenerationAt(id.ClusterID, time.Now()))
		})
	} else {
		err = ln.setPhase(phaseSuperseded)
	}
	if err == nil {
		ln.spawn(func() {
			select {
			case <-time.After(replyGrace):
				ln.fail(ErrRestart)
			case <-ln.ctx.Done():
			}
		})
	}
	return []byte("OK"), err
}

// supersede restarts a member of a cluster with sites once it has met the cluster that was recovered from its own. It reports
// whether this node is such a member; any other waits for an operator.
func (ln *localNode) supersede() bool {
	if ln.state().Sites.Primary == "" {
		return false
	}
	if err := ln.setPhase(phaseSuperseded); err != nil {
		ln.log.Error("cannot record that this node is no longer a member", "error", err)
	}
	ln.fail(fmt.Errorf("%w: %w", ErrRestart, ErrLeftBehind))
	return true
}

// resume recovers or resets a directory, as its identity or an interrupted reset requires.
func resume(cfg Config, id identity) error {
	if id.Takeover == "" || id.Phase == phaseSuperseded {
		r, err := PlanReset(cfg.Dir)
		if err != nil {
			return err
		}
		r.former.Automatic = true
		cfg.Logger.Warn("another node has recovered the cluster; rejoining it", "raft-state-moved-to", r.Archive)
		return r.Commit()
	}
	r, err := OpenRecovery(RecoveryConfig{Dir: cfg.Dir, Who: id.Takeover, Logger: cfg.Logger, LockTimeout: cfg.LockTimeout, PeerTimeout: cfg.PeerTimeout})
	if err != nil {
		return err
	}
	cfg.Logger.Warn("recovering the cluster at this site", "site", r.After.Sites.Primary, "epoch", r.Before.Epoch, "cluster", r.After.ClusterID)
	return errors.Join(r.Commit(), r.Close())
}

// callFormer contacts the nodes in Sites.Former, until ctx is done. The handshake alone supersedes them, so an old
// site stops serving as soon as the link returns.
func (ld *leadership) callFormer(ctx context.Context) {
	for len(ld.state().Sites.Former) > 0 { // only a recovery adds to the list, and it starts a new term
		next := time.After(ld.cfg.ReconcileInterval)
		var calls sync.WaitGroup
		for _, node := range ld.state().Sites.Former {
			calls.Go(func() {
				if c, err := ld.peers.dialNode(ctx, node, peer.KindRPC); err == nil {
					c.Close()
				}
			})
		}
		calls.Wait()
		select {
		case <-next:
		case <-ctx.Done():
			return
		}
	}
}
