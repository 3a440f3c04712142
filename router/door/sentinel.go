package door

import (
	"crypto/sha1"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"codis/router/resp"
)

// AnyMaster is the name that SENTINEL MASTERS gives: some libraries look for theirs there. All other
// commands take any name.
const AnyMaster = "mymaster"

// SwitchChannel is where Sentinels tell that a master has changed.
const SwitchChannel = "+switch-master"

// NodeFor returns the node that a client's host is to use: the same whoever is asked, and another
// one for few hosts when a node comes or goes. Without nodes it has no address.
func (n *Nodes) NodeFor(host string) Node {
	var best Node
	var most [sha1.Size]byte
	for _, node := range n.all {
		if rank := sha1.Sum([]byte(node.ID + "\x00" + host)); slices.Compare(rank[:], most[:]) > 0 {
			best, most = node, rank
		}
	}
	return best
}

// Switch is the message that a client on that host is to use another node than it was told before;
// empty if it is not.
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

// Sentinel answers SENTINEL as the node self to a client on a host, in RESP3. nil stands for the
// null array, which each protocol writes in its own way.
func (n *Nodes) Sentinel(self, host string, args [][]byte) []byte {
	word, named := "", len(args) == 3
	if len(args) > 1 {
		word = strings.ToLower(string(args[1]))
	}
	node := n.NodeFor(host)
	switch {
	case word == "myid" && len(args) == 2:
		return resp.AppendBulkString(nil, Node{ID: self}.name())
	case word == "masters" && len(args) == 2:
		if node.Addr == "" {
			return resp.AppendArray(nil, 0)
		}
		return n.appendMaster(resp.AppendArray(nil, 1), AnyMaster, node)
	case word == "get-master-addr-by-name" && named:
		if node.Addr == "" {
			return nil
		}
		host, port := hostPort(node.Addr)
		return resp.AppendBulkString(resp.AppendBulkString(resp.AppendArray(nil, 2), host), port)
	case word == "master" && named && node.Addr != "":
		return n.appendMaster(nil, string(args[2]), node)
	case word == "sentinels" && named:
		others := n.sentinels(self)
		b := resp.AppendArray(nil, len(others))
		for _, other := range others {
			host, port := hostPort(other.SentinelAddr)
			b = resp.Append(b, resp.Map{"name", other.name(), "ip", host, "port", port, "runid", other.name(), "flags", "sentinel"})
		}
		return b
	case (word == "replicas" || word == "slaves") && named:
		return resp.AppendArray(nil, 0)
	case word == "ckquorum" && named && node.Addr != "":
		return resp.AppendSimple(nil, fmt.Sprintf("OK %d usable Sentinels. Quorum and failover authorization can be reached", len(n.sentinels(self))+1))
	case (word == "master" || word == "ckquorum") && named:
		return []byte("-ERR No such master with that name\r\n")
	}
	return resp.AppendError(nil, fmt.Sprintf("ERR Unknown sentinel subcommand '%.128s' or invalid arguments: this Codis node implements only Sentinel's address discovery", word))
}

// sentinels are the other nodes that answer like Sentinels.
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
