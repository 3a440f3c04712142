package node

import (
	"context"

	"codis/raftstore"
	"codis/router/door"
)

// startPresence tells the other nodes whether this one serves clients. If it has a port for clients
// that want to know the nodes, it also follows who else does.
func (n *Node) startPresence() {
	n.store.SetPresence(func() raftstore.Presence {
		ready, _ := n.ready()
		return raftstore.Presence{Serves: ready, ClusterAddr: n.Config.Reached(n.Config.ClusterAddr), SentinelAddr: n.Config.Reached(n.Config.SentinelAddr)}
	})
	if n.Config.ClusterAddr == "" && n.Config.SentinelAddr == "" {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() { // ends with ctx; onStop waits
		defer close(done)
		n.store.WatchPresence(ctx, n.tellRouter)
	}()
	n.onStop("the peer monitor", func(context.Context) error {
		cancel()
		<-done
		return nil
	})
}

// tellRouter gives the router the nodes that serve clients.
func (n *Node) tellRouter(present map[string]raftstore.Presence) {
	members := n.store.State().Nodes
	var list []door.Node
	for id, p := range present {
		if member, known := members[id]; known && p.Serves {
			list = append(list, door.Node{ID: id, Addr: member.Addr, ClusterAddr: p.ClusterAddr, SentinelAddr: p.SentinelAddr})
		}
	}
	n.router.SetNodes(list)
}
