// Package door implements node discovery for Redis Cluster and Sentinel clients: it builds the replies to CLUSTER and SENTINEL. Any
// node serves any key, so the replies only need to balance the clients and omit unavailable nodes (rules D1 to D8 in COMMANDS.md).
// The package does no I/O; the router supplies the node list and the requests.
package door

import (
	"cmp"
	"crypto/sha1"
	"encoding/hex"
	"net"
	"slices"
	"strings"
)

// Node is one node that serves clients.
type Node struct {
	ID string
	// Addr is the main client address. ClusterAddr and SentinelAddr are the optional addresses for Redis Cluster and Sentinel
	// clients.
	Addr, ClusterAddr, SentinelAddr string
	// Hosts lists the client hosts that stay assigned to the node, separated by spaces.
	Hosts string
}

// name returns the node's ID in the format of Redis Cluster and Sentinel: 40 hexadecimal digits.
func (n Node) name() string {
	sum := sha1.Sum([]byte(n.ID))
	return hex.EncodeToString(sum[:])
}

// Nodes is an immutable set of the nodes that serve clients.
type Nodes struct {
	// all is sorted by ID. cluster is the subset that has a ClusterAddr.
	all, cluster []Node
	// pinned maps a host to the nodes that list it in Hosts.
	pinned map[string][]Node
}

// NewNodes returns the set of the listed nodes. It takes ownership of list.
func NewNodes(list []Node) *Nodes {
	slices.SortFunc(list, func(a, b Node) int { return cmp.Compare(a.ID, b.ID) })
	n := &Nodes{all: list, pinned: map[string][]Node{}}
	for i, node := range list {
		list[i].Hosts = "" // Equal ignores them
		for host := range strings.FieldsSeq(node.Hosts) {
			n.pinned[host] = append(n.pinned[host], list[i])
		}
		if node.ClusterAddr != "" {
			n.cluster = append(n.cluster, node)
		}
	}
	return n
}

// Len returns the number of nodes.
func (n *Nodes) Len() int { return len(n.all) }

// Equal reports whether both sets have the same nodes and addresses.
func (n *Nodes) Equal(other *Nodes) bool { return slices.Equal(n.all, other.all) }

// hostPort splits a node address, which the configuration has already validated.
func hostPort(addr string) (host, port string) {
	host, port, _ = net.SplitHostPort(addr)
	return host, port
}
