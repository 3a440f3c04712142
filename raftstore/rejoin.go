package raftstore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"codis/raftstore/peer"
	"codis/raftstore/topology"
)

// formerFile is the file that stores a formerNode between a reset and the node's rejoining.
const formerFile = "rejoin.json"

// formerNode records a directory's membership before a reset. Fields that could not be read are empty.
type formerNode struct {
	NodeID    string `json:"node_id,omitempty"`
	ClusterID string `json:"cluster_id,omitempty"`
	// Incarnations lists the directory's former incarnations, which the cluster may still have as members.
	Incarnations []string `json:"incarnations,omitempty"`
	// Peers are the client addresses of the other members.
	Peers []string `json:"peers,omitempty"`
	// Archive is the subdirectory with the Raft state of the last membership.
	Archive string `json:"archive,omitempty"`
	// Moving is the subdirectory that an unfinished reset moves the files to.
	Moving string `json:"moving,omitempty"`
	// Automatic marks a reset that Open has begun, and finishes after an interruption.
	Automatic bool `json:"automatic,omitempty"`
	// Site is the site that the node belonged to.
	Site string `json:"site,omitempty"`
	// State describes the credentials that the node knew before its reset, so that the cluster can detect changes that a recovery has
	// undone.
	State topology.FormerState `json:"state,omitzero"`
}

// readFormer returns nil unless the directory was reset and has not rejoined.
func readFormer(dir string) (*formerNode, error) {
	data, err := os.ReadFile(filepath.Join(dir, formerFile))
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	former := &formerNode{}
	if err := json.Unmarshal(data, former); err != nil {
		return nil, fmt.Errorf("%s: %w: %w; %s", filepath.Join(dir, formerFile), errDamaged, err, resetAdvice(dir))
	}
	return former, nil
}

func forgetFormer(dir string) error { return os.RemoveAll(filepath.Join(dir, formerFile)) }

// addresses returns the client addresses at which a new node looks for its cluster.
func (jn *joiner) addresses() []string {
	addrs := slices.Clone(jn.cfg.Join)
	if former := jn.local.former; former != nil {
		for _, addr := range former.Peers {
			if !slices.Contains(addrs, addr) {
				addrs = append(addrs, addr)
			}
		}
	}
	return addrs
}

// rejoin makes one attempt to join the cluster that this node was in before its reset. Nodes may start in any order, so an address
// can lead to a member of the cluster as it was before a recovery, or to a wiped node that has bootstrapped its own cluster.
func (jn *joiner) rejoin(ctx context.Context) error {
	bound := jn.local.current().ClusterID
	newest := bound
	if former := jn.local.former; newest == "" && len(former.Peers) > 0 {
		newest = former.ClusterID
	}
	var addrs []string
	var errs []error
	for _, at := range jn.survey(ctx) {
		switch {
		case at.err != nil:
			errs = append(errs, at.err)
		case at.cluster == newest:
			addrs = append(addrs, at.addr)
		case newest == "" || peer.RecoveredFrom(at.cluster, newest):
			newest, addrs = at.cluster, []string{at.addr}
		case peer.RecoveredFrom(newest, at.cluster):
			errs = append(errs, fmt.Errorf("the node at %s has not been reset since the recovery", at.addr))
		default:
			errs = append(errs, fmt.Errorf("the node at %s is in cluster %s, not %s; to join that cluster instead, remove the file %s and restart this node",
				at.addr, at.cluster, newest, filepath.Join(jn.cfg.Dir, formerFile)))
		}
	}
	if len(addrs) == 0 {
		return fmt.Errorf("no member of its former cluster is reachable; if one has another address, restart this node with --join and that address: %w", errors.Join(errs...))
	}
	if bound != "" && bound != newest && jn.raft.LastIndex() == 0 { // an earlier attempt reached the pre-recovery cluster
		if err := jn.local.setCluster(newest, phaseJoining); err != nil {
			return err
		}
	}
	return jn.joinAny(ctx, addrs)
}
