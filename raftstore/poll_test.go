package raftstore

import (
	"net"
	"slices"
	"testing"
)

// TestPollNodesKeepsOneConnection also checks that a poll survives the loss of that connection. The peer sees only ASK
// commands, which every version serves.
func TestPollNodesKeepsOneConnection(t *testing.T) {
	t.Parallel()
	nodes := newCluster(t, 2)
	nodes[1].SetNodeHandler(func(query [][]byte) []byte { return query[0] })
	used := map[net.Conn]bool{}
	for i := range 20 {
		if got := slices.Collect(nodes[0].PollNodes(t.Context(), "lines")); len(got) != 1 || string(got[0]) != "lines" {
			t.Fatalf("poll %d: got %q", i, got)
		}
		conn := nodes[0].peers.idle.take("n2")
		if used[conn] = true; i == 10 {
			conn.Close()
		}
		nodes[0].peers.idle.put("n2", conn)
	}
	if len(used) != 2 {
		t.Errorf("got %d connections, want one before and one after the loss", len(used))
	}
}
