package door

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"

	"codis/router/resp"
)

// ClusterSlots is the number of slots that Redis Cluster clients use. Their hash function differs from Codis's, which is harmless
// because any node serves any key.
const ClusterSlots = 16384

const noNodeText = "-CLUSTERDOWN no node has a lease now, see CODIS.NODES\r\n"

// firstSlot returns the first cluster slot assigned to the i-th node.
func (n *Nodes) firstSlot(i int) int { return i * ClusterSlots / len(n.cluster) }

// Redirect returns the MOVED target for a client that must refresh its slot map. That is the address of node self if it is listed,
// since any node serves all slots, and otherwise the address of the slot's node. It returns "" if there are no nodes.
func (n *Nodes) Redirect(self string, slot int) (addr string) {
	for i, node := range n.cluster {
		if node.ID == self {
			return node.ClusterAddr
		}
		if n.firstSlot(i) <= slot {
			addr = node.ClusterAddr
		}
	}
	return addr
}

// Cluster returns node self's RESP3 reply to CLUSTER, or nil for an unsupported subcommand. The caller must have checked the arity.
func (n *Nodes) Cluster(self string, args [][]byte) []byte {
	sub := strings.ToLower(string(args[1]))
	switch sub {
	case "keyslot":
		return resp.AppendInt(nil, int64(KeySlot(args[2])))
	case "myid":
		return resp.AppendBulkString(nil, Node{ID: self}.name())
	case "countkeysinslot":
		return resp.AppendInt(nil, 0)
	case "links", "replicas", "slaves", "getkeysinslot":
		return resp.AppendArray(nil, 0)
	case "slots", "shards", "nodes", "info":
		if len(n.cluster) == 0 {
			return []byte(noNodeText)
		}
	}
	switch sub {
	case "slots", "shards":
		return resp.Append(nil, n.ranges(sub == "shards"))
	case "nodes":
		return resp.AppendVerbatim(nil, n.describe(self))
	case "info":
		return resp.AppendVerbatim(nil, fmt.Sprintf("cluster_state:ok\r\ncluster_slots_assigned:%d\r\ncluster_slots_ok:%[1]d\r\ncluster_slots_pfail:0\r\n"+
			"cluster_slots_fail:0\r\ncluster_known_nodes:%d\r\ncluster_size:%[2]d\r\ncluster_current_epoch:1\r\ncluster_my_epoch:1\r\n", ClusterSlots, len(n.cluster)))
	}
	return nil
}

// ranges returns the rows of CLUSTER SLOTS or CLUSTER SHARDS.
func (n *Nodes) ranges(shards bool) (rows resp.List) {
	for i, node := range n.cluster {
		host, port := hostPort(node.ClusterAddr)
		number, _ := strconv.Atoi(port)
		first, last := n.firstSlot(i), n.firstSlot(i+1)-1
		if shards {
			master := resp.Map{"port", number, "replication-offset", 0, "id", node.name(), "ip", host, "endpoint", host, "role", "master", "health", "online"}
			rows = append(rows, resp.Map{"slots", resp.List{first, last}, "nodes", resp.List{master}})
		} else {
			rows = append(rows, resp.List{first, last, resp.List{host, number, node.name(), resp.List{}}})
		}
	}
	return rows
}

// describe returns the text of CLUSTER NODES.
func (n *Nodes) describe(self string) string {
	var b strings.Builder
	for i, node := range n.cluster {
		flags := "master"
		if node.ID == self {
			flags = "myself,master"
		}
		_, port := hostPort(node.ClusterAddr)
		fmt.Fprintf(&b, "%s %s@%s %s - 0 0 1 connected %d-%d\n", node.name(), node.ClusterAddr, port, flags, n.firstSlot(i), n.firstSlot(i+1)-1)
	}
	return b.String()
}

// KeySlot returns a key's Redis Cluster slot, from the CRC-16 (XMODEM) of its hash tag. Unlike in Codis, an empty tag is ignored.
func KeySlot(key []byte) int {
	if open := bytes.IndexByte(key, '{'); open >= 0 {
		if length := bytes.IndexByte(key[open+1:], '}'); length > 0 {
			key = key[open+1 : open+1+length]
		}
	}
	crc := uint16(0)
	for _, c := range key {
		crc ^= uint16(c) << 8
		for range 8 {
			if crc&0x8000 != 0 {
				crc = crc<<1 ^ 0x1021
			} else {
				crc <<= 1
			}
		}
	}
	return int(crc) % ClusterSlots
}
