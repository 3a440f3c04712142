package raftstore

import (
	"strings"
	"testing"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// expecting returns unopened nodes that share a join list and have BootstrapExpect set to 3.
func expecting(t *testing.T, ids ...string) (nodes []*node) {
	var join []string
	for _, id := range ids {
		n := newNode(t, id)
		nodes, join = append(nodes, n), append(join, n.cfg.ClientAdvertise)
	}
	for _, n := range nodes {
		fastElections(&n.cfg)
		n.cfg.Join, n.cfg.BootstrapExpect = join, 3
	}
	return nodes
}

func openAll(nodes []*node) {
	for _, n := range nodes {
		n.open()
	}
}

func (n *node) waitJoinError(text string) {
	n.tb.Helper()
	resptest.WaitFor(n.tb, "a join error with "+text, func() bool {
		err := n.Status().JoinError
		return err != nil && strings.Contains(err.Error(), text)
	})
}

// TestBootstrapAndRejoin checks that the nodes form one cluster, and that after a full stop a wiped leader that starts first
// rejoins that cluster.
func TestBootstrapAndRejoin(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	for name, ids := range map[string][]string{"named": {"n3", "n2", "n1"}, "generated IDs": {"", "", ""}, "more than expected": {"a", "b", "c", "d", "e"}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			nodes := expecting(t, ids...)
			openAll(nodes)
			resptest.WaitFor(t, "one cluster", func() bool { return settled(nodes...) })
			mustPropose(t, nodes[0], group(1))
			wiped := nodes[0]
			for _, n := range nodes {
				if n.IsLeader() {
					wiped = n
				}
				n.kill()
			}
			wiped.cfg.Dir = t.TempDir()
			wiped.open().waitJoinError("not now")
			openAll(others(nodes, wiped))
			resptest.WaitFor(t, "the wiped node to rejoin", func() bool { return settled(nodes...) && len(wiped.State().Groups) == 1 })
			sameTables(t, nodes...)
		})
	}
}

func TestBootstrapWaits(t *testing.T) {
	t.Parallel()
	for want, change := range map[string]func(a, c *node){
		"found 2 of the 3":           func(_, c *node) { c.client.Close() },
		"--bootstrap-expect 2":       func(_, c *node) { c.cfg.BootstrapExpect = 2 },
		"without --bootstrap-expect": func(_, c *node) { c.cfg.BootstrapExpect = 0 },
		"same secret":                func(_, c *node) { c.cfg.Secret = "other" },
		"same --join list":           func(_, c *node) { c.cfg.Join = c.cfg.Join[1:] },
		"found 3 of the 4": func(a, _ *node) {
			for range 3 {
				down := newNode(a.tb, "down")
				down.client.Close()
				a.cfg.Join = append(a.cfg.Join, down.cfg.ClientAdvertise)
			}
		},
		"lacks --password": func(a, c *node) {
			a.cfg.Protection, c.cfg.Protection = topology.Protection{Known: true}, topology.Protection{Known: true, Password: true}
		},
	} {
		t.Run(want, func(t *testing.T) {
			nodes := expecting(t, "a", "b", "c")
			change(nodes[0], nodes[2])
			openAll(nodes)
			nodes[0].waitJoinError(want)
			for _, n := range nodes {
				if n.local.current().Phase != phaseJoining {
					t.Errorf("node %s is %s", n.ID(), n.local.current().Phase)
				}
			}
		})
	}
}

func TestFormerMemberIgnoresBootstrapExpect(t *testing.T) {
	t.Parallel()
	nodes := expecting(t, "a", "b", "c")
	for _, n := range nodes {
		n.cfg.NeverBootstrap = true
	}
	openAll(nodes[1:])
	nodes[0].open().waitJoinError("no member of the existing cluster is reachable")
	if phase := nodes[0].local.current().Phase; phase != phaseJoining {
		t.Errorf("the node is %s", phase)
	}
}

func TestBootstrapWithSpareAddress(t *testing.T) {
	t.Parallel()
	nodes := expecting(t, "a", "b", "c", "d")
	nodes[0].client.Close()
	openAll(nodes[1:])
	resptest.WaitFor(t, "a cluster of three", func() bool { return settled(nodes[1:]...) })
}

func TestRejoinDoesNotGuess(t *testing.T) {
	t.Parallel()
	nodes := expecting(t, "a", "b", "a")
	nodes[0].cfg.Join, nodes[1].cfg.Join = nil, nil
	openAll(nodes[:2])
	resptest.WaitFor(t, "two clusters", func() bool { return settled(nodes[0]) && settled(nodes[1]) })
	nodes[2].open().waitJoinError("different clusters")
	nodes[1].kill()
	nodes[2].waitJoinError("which is running")
}
