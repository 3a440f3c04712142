package node

import (
	"context"

	"codis/raftstore"
	"codis/router/door"
)

// startPresence announces to the other nodes whether this node serves clients. If the node has a cluster-mode or Sentinel port,
// whose clients discover nodes, it also watches the other nodes' announcements.
func (n *Node) startPresence() {
	n.announce("")
	if n.Config.ClusterAddr == "" && n.Config.SentinelAddr == "" {
		return
	}
	ctx, cancel := context.WithCancel(n.ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		n.store.WatchPresence(ctx, n.updateRouterNodes)
	}()
	n.onStop("the peer monitor", func(context.Context) error {
		cancel()
		<-done
		return nil
	})
}

// announce publishes this node's presence, with the client hosts that are pinned to it.
func (n *Node) announce(hosts string) {
	n.store.SetPresence(func() raftstore.Presence {
		ready, _ := n.Ready()
		return raftstore.Presence{Serves: ready && !n.withdrawn.Load(), Hosts: hosts,
			ClusterAddr: n.Config.Reached(n.Config.ClusterAddr), SentinelAddr: n.Config.Reached(n.Config.SentinelAddr)}
	})
}

// updateRouterNodes passes the serving nodes of this site to the router.
func (n *Node) updateRouterNodes(present map[string]raftstore.Presence) {
	members := n.store.State().Nodes
	var list []door.Node
	for id, p := range present {
		if member, known := members[id]; known && p.Serves && member.Site == members[n.store.ID()].Site {
			list = append(list, door.Node{ID: id, Addr: member.Addr, ClusterAddr: p.ClusterAddr, SentinelAddr: p.SentinelAddr, Hosts: p.Hosts})
		}
	}
	n.router.SetNodes(list)
}
