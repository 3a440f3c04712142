package raftstore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// ofFormat makes a node claim that f is the newest format it supports.
func ofFormat(f topology.Format) func(*Config) {
	return func(cfg *Config) { cfg.seams.format = f }
}

// newest returns a command that needs the newest format.
func newest() topology.Body {
	return topology.RulesImport{Rules: []topology.Rule{{Name: "r", DB: new(0), Kind: topology.RuleObject, Prefixes: []string{"{id}:tags"}, Base: "{id}"}}}
}

// refusalOf proposes, through n, a command that needs the newest format, and returns the text of the expected UPGRADE error.
func refusalOf(t *testing.T, n *node) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	outcome, err := n.Propose(ctx, topology.Command{Who: "test", Body: newest()})
	if err == nil {
		err = outcome.Err()
	}
	if !errors.Is(err, &topology.Error{Code: topology.CodeUpgrade}) {
		t.Fatalf("through %s: %v", n.cfg.ID, err)
	}
	return err.Error()
}

// TestFormatFollowsTheNodes checks that new commands are refused, naming the outdated nodes, until all nodes are upgraded, and that
// an old node cannot join afterward.
func TestFormatFollowsTheNodes(t *testing.T) {
	t.Parallel()
	nodes := newClusterWith(t, 3, ofFormat(topology.StateFormat-1))
	for i, n := range nodes {
		for j, other := range nodes {
			// A restarted node counts as outdated until it has reported in the current term.
			if err := refusalOf(t, other); j >= i && !strings.Contains(err, other.cfg.ID) {
				t.Errorf("with %d nodes upgraded, %s is not named: %v", i, other.cfg.ID, err)
			}
		}
		if got := nodes[0].State().Format; got != topology.StateFormat-1 {
			t.Errorf("with %d nodes upgraded, the cluster uses format %d", i, got)
		}
		mustPropose(t, n, setting(i+1)) // other commands still work
		n.close()
		n.cfg.seams.format = 0
		n.open()
		resptest.WaitFor(t, "the node to be back, and a leader with a ledger", func() bool {
			return settled(nodes...) && slices.ContainsFunc(nodes, func(n *node) bool { return n.leadership.leases.Load() != nil })
		})
	}
	resptest.WaitFor(t, "the cluster to follow", func() bool { return nodes[0].State().Format == topology.StateFormat })
	mustPropose(t, nodes[1], newest())
	sameTables(t, nodes...)

	late := newNode(t, "n9", nodes[0])
	late.cfg.seams.format = topology.StateFormat - 1
	_, err := Open(t.Context(), late.cfg)
	if !errors.Is(err, ErrJoinRefused) || !strings.Contains(err.Error(), fmt.Sprintf("format %d", topology.StateFormat-1)) {
		t.Errorf("an older version joins: %v", err)
	}
}

// TestFormatWaitsForUnreachableNode checks that an unreachable node blocks the upgrade until it is removed.
func TestFormatWaitsForUnreachableNode(t *testing.T) {
	t.Parallel()
	nodes := newClusterWith(t, 3, ofFormat(topology.StateFormat-1))
	nodes[2].kill()
	for _, n := range nodes[:2] {
		n.close()
		n.cfg.seams.format = 0
		n.open()
	}
	resptest.WaitFor(t, "only the unreachable node to be named", func() bool {
		err := refusalOf(t, nodes[0])
		return strings.Contains(err, "n3 (unreachable, last seen with version 1.0)") && !strings.Contains(err, "n2 (")
	})
	if got := nodes[0].State().Format; got != topology.StateFormat-1 {
		t.Errorf("format %d", got)
	}
	nodes[0].mustRemove(Removal{ID: "n3", Force: true})
	resptest.WaitFor(t, "the others to upgrade", func() bool { return nodes[1].State().Format == topology.StateFormat })
}

func TestNewClusterHasTheNewestFormat(t *testing.T) {
	t.Parallel()
	n := newCluster(t, 1)[0]
	if got := n.State().Format; got != topology.StateFormat {
		t.Errorf("format %d", got)
	}
}
