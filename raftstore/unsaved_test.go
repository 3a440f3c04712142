package raftstore

import (
	"errors"
	"testing"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// TestQuorumWithUnsavedTable checks that two of three voters elect a leader even if each is missing from the other's saved table.
func TestQuorumWithUnsavedTable(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"joined", "replaced"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			nodes := newCluster(t, 3)
			saved := topology.NewState()
			if name == "replaced" {
				saved = nodes[1].State()
				nodes[2].close()
				if err := leaderOf(t, nodes).leadership.removeNode(t.Context(), Removal{ID: "n3", Who: "test"}); err != nil {
					t.Fatal(err)
				}
				nodes[2] = newNode(t, "n3", nodes[0]).open()
				resptest.WaitFor(t, "the replacement to vote", func() bool { return settled(nodes...) })
			}
			nodes[2].kill()
			mustPropose(t, nodes[1], setting(1)) // n2 has the longer log, so it must find n3
			nodes[1].kill()
			nodes[0].kill()
			for i, table := range []*topology.State{saved, topology.NewState()} {
				n := nodes[i+1]
				d, err := openDisk(n.cfg.Dir, testTimeout)
				if err != nil {
					t.Fatal(err)
				}
				if err := errors.Join(d.setTable(table, logMark{}), d.close()); err != nil {
					t.Fatal(err)
				}
				fastElections(&n.cfg)
				n.cfg.Join = nil
				n.open()
			}
			leaderOf(t, nodes)
		})
	}
}
