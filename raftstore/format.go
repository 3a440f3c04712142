package raftstore

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"codis/raftstore/lease"
	"codis/raftstore/topology"
)

// format returns the newest format that this node knows.
func (s *Store) format() topology.Format {
	if f := s.cfg.seams.format; f != 0 {
		return f
	}
	return topology.StateFormat
}

// raiseFormat switches the cluster to a newer format once every member has said, in
// this term, that it knows that format. A silent member may run an old version, so
// it has to answer or to be removed first. ExpectEpoch makes sure that no node joins
// in between that does not know the format.
func (s *Store) raiseFormat(ctx context.Context) error {
	state, leases := s.State(), s.leases.Load()
	if leases == nil || state.Format >= s.format() {
		return nil
	}
	known, _ := leases.formats(state)
	if known <= state.Format {
		return nil
	}
	c := topology.Command{ExpectEpoch: state.Epoch, Body: topology.FormatRaise{Format: min(known, s.format())}}
	err := s.settleCommand(ctx, c)
	if errors.Is(err, &topology.Error{Code: topology.CodeStale}) {
		return nil // something else was changed: look again
	}
	if err != nil {
		return fmt.Errorf("upgrade the cluster to format %d: %w", known, err)
	}
	s.log.Info("upgraded the cluster's storage format", "format", known, "before", state.Format)
	return nil
}

// formats returns the newest format that all members know, and the members that do
// not know the newest format of this version.
func (b *leases) formats(state *topology.State) (known topology.Format, outdated []string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	known = topology.StateFormat
	for _, id := range slices.Sorted(maps.Keys(state.Nodes)) {
		node := state.Nodes[id]
		account, _ := b.ledger.Account(lease.HolderOf(node))
		format := account.Format
		switch {
		case format == 0:
			outdated = append(outdated, fmt.Sprintf("%s (unreachable, last seen with version %s)", id, node.Version))
		case format < topology.StateFormat:
			outdated = append(outdated, fmt.Sprintf("%s (version %s)", id, node.Version))
		}
		known = min(known, format)
	}
	return known, outdated
}

// namingOutdated adds to a refusal the names of the nodes that have to be upgraded.
func (s *Store) namingOutdated(err error) error {
	var refusal *topology.Error
	leases := s.leases.Load()
	if leases == nil || !errors.As(err, &refusal) || refusal.Code != topology.CodeUpgrade {
		return err
	}
	if _, outdated := leases.formats(s.State()); len(outdated) > 0 {
		named := *refusal
		named.Hint = "upgrade " + strings.Join(outdated, ", ") + "; the storage format is then upgraded automatically"
		return &named
	}
	return err
}
