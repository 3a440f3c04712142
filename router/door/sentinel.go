package door

import (
	"crypto/sha1"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"codis/router/resp"
)

// AnyMaster is the master name that SENTINEL MASTERS reports. Some libraries look for their configured name in that reply. All
// other commands accept any name.
const AnyMaster = "mymaster"

// SwitchChannel is the channel on which Sentinels announce a new master.
const SwitchChannel = "+switch-master"

// NodeFor returns the node assigned to a client host, or the zero Node if there are none. It uses rendezvous hashing, so all nodes
// agree, and few hosts are reassigned when a node joins or leaves. A host that is in a node's Hosts stays there.
func (n *Nodes) NodeFor(host string) Node {
	var best Node
	var most [sha1.Size]byte
	candidates := n.pinned[host]
	if candidates == nil {
		candidates = n.all
	}
	for _, node := range candidates {
		if rank := sha1.Sum([]byte(node.ID + "\x00" + host)); slices.Compare(rank[:], most[:]) > 0 {
			best, most = node, rank
		}
	}
	return best
}

// Switch returns the +switch-master message for a client host that was assigned a different node in the previous set. It returns ""
// if the node is unchanged.
func (n *Nodes) Switch(before *Nodes, host, master string) string {
	was, is := before.NodeFor(host), n.NodeFor(host)
	if is.Addr == was.Addr || is.Addr == "" {
		return ""
	}
	if was.Addr == "" {
		was = is
	}
	oldHost, oldPort := hostPort(was.Addr)
	newHost, newPort := hostPort(is.Addr)
	return strings.Join([]string{master, oldHost, oldPort, newHost, newPort}, " ")
}

// Sentinel returns node self's RESP3 reply to a SENTINEL command from host. A nil result means the null array, whose encoding
// depends on the protocol.
func (n *Nodes) Sentinel(self, host string, args [][]byte) []byte {
	sub, named := "", len(args) == 3
	if len(args) > 1 {
		sub = strings.ToLower(string(args[1]))
	}
	node := n.NodeFor(host)
	switch {
	case sub == "myid" && len(args) == 2:
		return resp.AppendBulkString(nil, Node{ID: self}.name())
	case sub == "masters" && len(args) == 2:
		if node.Addr == "" {
			return resp.AppendArray(nil, 0)
		}
		return n.appendMaster(resp.AppendArray(nil, 1), AnyMaster, node)
	case sub == "get-master-addr-by-name" && named:
		if node.Addr == "" {
			return nil
		}
		host, port := hostPort(node.Addr)
		return resp.AppendBulkString(resp.AppendBulkString(resp.AppendArray(nil, 2), host), port)
	case sub == "master" && named && node.Addr != "":
		return n.appendMaster(nil, string(args[2]), node)
	case sub == "sentinels" && named:
		others := n.sentinels(self)
		b := resp.AppendArray(nil, len(others))
		for _, other := range others {
			host, port := hostPort(other.SentinelAddr)
			b = resp.Append(b, resp.Map{"name", other.name(), "ip", host, "port", port, "runid", other.name(), "flags", "sentinel"})
		}
		return b
	case (sub == "replicas" || sub == "slaves") && named:
		return resp.AppendArray(nil, 0)
	case sub == "ckquorum" && named && node.Addr != "":
		return resp.AppendSimple(nil, fmt.Sprintf("OK %d usable Sentinels. Quorum and failover authorization can be reached", len(n.sentinels(self))+1))
	case (sub == "master" || sub == "ckquorum") && named:
		return []byte("-ERR No such master with that name\r\n")
	}
	return resp.AppendError(nil, fmt.Sprintf("ERR Unknown sentinel subcommand '%.128s' or invalid arguments: this Codis node implements only Sentinel's address discovery", sub))
}

// sentinels returns the other nodes that have a Sentinel port.
func (n *Nodes) sentinels(self string) []Node {
	return slices.DeleteFunc(slices.Clone(n.all), func(node Node) bool { return node.ID == self || node.SentinelAddr == "" })
}

func (n *Nodes) appendMaster(b []byte, name string, node Node) []byte {
	host, port := hostPort(node.Addr)
	return resp.Append(b, resp.Map{"name", name, "ip", host, "port", port, "runid", node.name(), "flags", "master",
		"link-pending-commands", "0", "link-refcount", "1", "last-ping-sent", "0", "last-ok-ping-reply", "0", "last-ping-reply", "0",
		"down-after-milliseconds", "1000", "info-refresh", "0", "role-reported", "master", "role-reported-time", "0", "config-epoch", "0",
		"num-slaves", "0", "num-other-sentinels", strconv.Itoa(max(0, len(n.all)-1)), "quorum", "1", "failover-timeout", "1000", "parallel-syncs", "1"})
}
