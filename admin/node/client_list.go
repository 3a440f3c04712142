package node

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"time"

	"codis/admin/api"
	"codis/router"
)

// requestClients requests a node's client list. Its arguments are the User and Text of a router.ClientFilter.
const requestClients = "CLIENTS"

const clientsTimeout = 3 * time.Second

type nodeClients struct {
	Node string `json:"node"`
	router.ClientList
}

// clients lists the client connections of all nodes, and the nodes that did not reply.
func (n *Node) clients(ctx context.Context, f router.ClientFilter) api.Clients {
	all := api.Clients{ClientList: router.ClientList{Clients: []router.ClientInfo{}}, Missing: slices.Sorted(maps.Keys(n.store.State().Nodes))}
	add := func(reply []byte) {
		var one nodeClients
		if json.Unmarshal(reply, &one) == nil { // an older version sends an empty reply
			all.Add(one.ClientList)
			all.Missing = slices.DeleteFunc(all.Missing, func(id string) bool { return id == one.Node })
		}
	}
	add(n.localClients(f))
	ctx, cancel := context.WithTimeout(ctx, clientsTimeout)
	defer cancel()
	for reply := range n.store.AskNodes(ctx, requestClients, f.User, f.Text) {
		add(reply)
	}
	return all
}

// localClients encodes the reply to requestClients. It returns nil if the router is not running.
func (n *Node) localClients(f router.ClientFilter) []byte {
	r := n.proxy()
	if r == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(n.ctx, clientsTimeout)
	defer cancel()
	list, err := r.Clients(ctx, f)
	if err != nil {
		return nil
	}
	reply, _ := json.Marshal(nodeClients{n.store.ID(), list}) // strings and integers always encode
	return reply
}
