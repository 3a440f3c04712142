package door

import (
	"fmt"
	"strings"
	"testing"

	"codis/router/resp"
)

func nodes(n int) *Nodes {
	var list []Node
	for i := n; i > 0; i-- {
		list = append(list, Node{ID: fmt.Sprint("n", i), Addr: fmt.Sprintf("127.0.0.1:%d", i), ClusterAddr: fmt.Sprintf("127.0.0.1:10%d", i), SentinelAddr: fmt.Sprintf("127.0.0.1:20%d", i)})
	}
	return NewNodes(list)
}

// TestKeySlot uses values from the Redis Cluster specification and from redis-server.
func TestKeySlot(t *testing.T) {
	t.Parallel()
	for key, want := range map[string]int{"123456789": 12739, "foo": 12182, "": 0, "{foo}bar": 12182, "a{foo}{bar}": 12182, "{}foo": 9500} {
		if got := KeySlot([]byte(key)); got != want {
			t.Errorf("%q: got slot %d, want %d", key, got, want)
		}
	}
}

// TestClusterSlotsAreDividedEvenly checks rule D3: each slot has exactly one node, and the shares are similar.
func TestClusterSlotsAreDividedEvenly(t *testing.T) {
	t.Parallel()
	for n := 1; n < 8; n++ {
		reply, _, err := resp.ParseReply(nodes(n).Cluster("n1", [][]byte{[]byte("CLUSTER"), []byte("Slots")}))
		if err != nil || len(reply.Array) != n {
			t.Fatalf("%d nodes: %v, %v", n, reply, err)
		}
		next := int64(0)
		for i, row := range reply.Array {
			first, last := row.Array[0].Int, row.Array[1].Int
			if first != next || (last-first+1)*int64(n)/ClusterSlots > 1 {
				t.Errorf("%d nodes: the %d. has %d-%d", n, i+1, first, last)
			}
			next = last + 1
		}
		if next != ClusterSlots {
			t.Errorf("%d nodes: the last slot is %d", n, next-1)
		}
	}
}

// TestSentinelHostsAreBalancedAndStable checks rule D5: hosts are spread over the nodes, and only those of a departing node are
// reassigned.
func TestSentinelHostsAreBalancedAndStable(t *testing.T) {
	t.Parallel()
	three, two := nodes(3), nodes(2)
	hosts := map[string]int{}
	for i := range 300 {
		host := fmt.Sprintf("10.0.%d.%d", i/256, i%256)
		was := three.NodeFor(host)
		hosts[was.ID]++
		message := two.Switch(three, host, "m")
		if (was.ID == "n3") != (message != "") {
			t.Errorf("%s was assigned %s, then received %q", host, was.ID, message)
		}
		if want := "m 127.0.0.1 3 127.0.0.1 "; was.ID == "n3" && !strings.HasPrefix(message, want) {
			t.Errorf("got %q, want %q", message, want)
		}
	}
	for id, n := range hosts {
		if n < 60 {
			t.Errorf("%s has %d of 300 hosts", id, n)
		}
	}
}
