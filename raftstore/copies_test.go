package raftstore

import (
	"errors"
	"log/slog"
	"os"
	"strings"
	"testing"
	"time"

	"codis/router/resp/resptest"
)

// copyOf returns a node with a copy of the stopped node n's directory.
func copyOf(t *testing.T, n *node) *node {
	t.Helper()
	copied := newNode(t, n.cfg.ID)
	if err := os.CopyFS(copied.cfg.Dir, os.DirFS(n.cfg.Dir)); err != nil {
		t.Fatal(err)
	}
	return copied
}

// TestCopyDoesNotStart checks that a copy of a running node's directory fails to open, and that the original logs the conflict.
func TestCopyDoesNotStart(t *testing.T) {
	t.Parallel()
	nodes := newCluster(t, 3)
	n := nodes[1]
	n.kill()
	copied := copyOf(t, n)
	log := resptest.NewLog(slog.LevelInfo)
	n.cfg.Logger = slog.New(log)
	n.open()
	if err := copied.tryOpen(); !errors.Is(err, ErrCopy) || !strings.Contains(err.Error(), n.cfg.ClientAdvertise) {
		t.Errorf("the copy: %v", err)
	}
	resptest.WaitFor(t, "the original to log the copy", func() bool { return log.Count(copied.cfg.ClientAdvertise) > 0 })
	resptest.WaitFor(t, "all to be well", func() bool { return settled(nodes...) })
}

// TestLeaderDetectsCopy checks that if a node started from a copied directory does not detect the original, the leader stops
// exactly one of them and notifies the other.
func TestLeaderDetectsCopy(t *testing.T) {
	t.Parallel()
	c := newLeased(t, 3, 2*time.Second, nil)
	nodes := c.nodes
	n := others(nodes, leaderOf(t, nodes))[0]
	n.kill()
	copied := copyOf(t, n)
	log := resptest.NewLog(slog.LevelInfo)
	n.cfg.Logger = slog.New(log)
	copied.cfg.Logger = n.cfg.Logger
	// Change the original's address, so that neither process finds the other through the table.
	n.cfg.PeerAddr = freeAddr(t)
	c.route(n.open())
	switch err := copied.tryOpen(); {
	case err == nil:
		c.route(copied)
	case !errors.Is(err, ErrCopy):
		t.Fatal(err)
	}
	resptest.WaitFor(t, "one of them to stop", func() bool {
		return errors.Is(n.Err(), ErrCopy) || copied.Store == nil || errors.Is(copied.Err(), ErrCopy)
	})
	if copied.Store != nil && errors.Is(n.Err(), ErrCopy) && errors.Is(copied.Err(), ErrCopy) {
		t.Error("both have stopped")
	}
	resptest.WaitFor(t, "the other one to be notified", func() bool { return log.Count("with a copy of this node's directory") > 0 })
	mustPropose(t, nodes[0], setting(1))
}
