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

// raiseFormat upgrades the state format once every member has reported support for it in this term. An unreachable member may run
// an old version, so it blocks the upgrade until it returns or is removed. ExpectEpoch rejects the upgrade if an old node joins in
// the meantime.
func (ld *leadership) raiseFormat(ctx context.Context) error {
	state, leases := ld.state(), ld.leases.Load()
	if leases == nil || state.Format >= ld.format() {
		return nil
	}
	known, _ := leases.formats(state)
	if known <= state.Format {
		return nil
	}
	c := topology.Command{ExpectEpoch: state.Epoch, Body: topology.FormatRaise{Format: min(known, ld.format())}}
	err := ld.commitCommand(ctx, c)
	if errors.Is(err, &topology.Error{Code: topology.CodeStale}) {
		return nil // the state has changed; the next round retries
	}
	if err != nil {
		return fmt.Errorf("upgrade the cluster to format %d: %w", known, err)
	}
	ld.log.Info("upgraded the cluster's storage format", "format", known, "before", state.Format)
	return nil
}

// formats returns the newest state format that all members support, and the members that do not support this version's newest
// format.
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

// namingOutdated adds the IDs of the nodes that need upgrading to the hint of an UPGRADE error.
func (ld *leadership) namingOutdated(err error) error {
	var refusal *topology.Error
	leases := ld.leases.Load()
	if leases == nil || !errors.As(err, &refusal) || refusal.Code != topology.CodeUpgrade {
		return err
	}
	if _, outdated := leases.formats(ld.state()); len(outdated) > 0 {
		named := *refusal
		named.Hint = "upgrade " + strings.Join(outdated, ", ") + "; the storage format is then upgraded automatically"
		return &named
	}
	return err
}
