package node

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"codis/admin/config"
	"codis/admin/internal/kept"
	"codis/migrate/failover"
	"codis/raftstore/topology"
)

const (
	// requestKept sends a JSON-encoded keptRequest to the other nodes.
	requestKept = "KEPT"
	keptTimeout = 3 * time.Second
)

// keptRequest is an operation on a node's kept copies. If Delete and SetAside are empty, it lists them.
type keptRequest struct {
	// Delete is the ID of the copy to delete. SetAside is the ID of the managed server whose files to keep.
	Delete   string    `json:"delete,omitempty"`
	SetAside string    `json:"set_aside,omitempty"`
	Copy     kept.Copy `json:"copy,omitzero"`
}

// keptReply is the reply to a keptRequest. It is empty if the node does not have the requested copy or server.
type keptReply struct {
	Copies []kept.Copy `json:"copies,omitempty"`
	Error  string      `json:"error,omitempty"`
}

// startKept opens this node's store of kept copies and periodically deletes the expired copies.
func (n *Node) startKept(context.Context, *config.Ports) error {
	store, err := kept.Open(kept.Config{Node: n.store.ID(), Dir: n.Config.Dir, State: n.leasedState})
	if err != nil {
		return err
	}
	n.kept.Store(store)
	ctx, cancel := context.WithCancel(context.Background())
	var pruning sync.WaitGroup
	pruning.Go(func() {
		repeat(ctx, func() {
			deleted, _ := store.Prune(time.Now()) // a copy that cannot be deleted stays listed
			for _, c := range deleted {
				n.log.Info("deleted a kept copy because of its age or lack of space", "id", c.ID, "group", c.Group)
			}
		})
	})
	n.onStop("the kept copies", func(context.Context) error {
		cancel()
		pruning.Wait()
		return nil
	})
	return nil
}

// leasedState returns the topology and reports whether this node holds a lease, which proves that the topology is current.
func (n *Node) leasedState() (*topology.State, bool) {
	leased := n.store.Status().LeaseLeft > 0 // read first, so that the topology is no older than the lease
	return n.store.State(), leased
}

func (n *Node) serveKept(r keptRequest) (reply keptReply) {
	store := n.kept.Load()
	var err error
	switch {
	case r.Delete != "":
		r.Copy.ID, err = r.Delete, store.Delete(r.Delete)
	case r.SetAside != "":
		r.Copy, err = store.SetAside(r.SetAside, r.Copy)
	default:
		return keptReply{Copies: store.List()}
	}
	if err == nil {
		reply.Copies = []kept.Copy{r.Copy}
	} else if !errors.Is(err, kept.ErrNotFound) {
		reply.Error = err.Error()
	}
	return reply
}

func (n *Node) serveKeptJSON(request []byte) []byte {
	var r keptRequest
	if json.Unmarshal(request, &r) != nil {
		return nil
	}
	text, _ := json.Marshal(n.serveKept(r))
	return text
}

// queryKept sends a request to all reachable nodes. A request for one copy or server returns as soon as its owner replies.
func (n *Node) queryKept(ctx context.Context, r keptRequest) ([]kept.Copy, error) {
	ctx, cancel := context.WithTimeout(ctx, keptTimeout)
	defer cancel()
	all := n.serveKept(r)
	done := func() bool { return r.Delete+r.SetAside != "" && (all.Copies != nil || all.Error != "") }
	if request, _ := json.Marshal(r); !done() {
		for text := range n.store.AskNodes(ctx, requestKept, string(request)) {
			var reply keptReply
			_ = json.Unmarshal(text, &reply) // older versions have no copies
			if all.Copies, all.Error = append(all.Copies, reply.Copies...), reply.Error; done() {
				break
			}
		}
	}
	if all.Error != "" {
		return nil, errors.New(all.Error)
	}
	return all.Copies, nil
}

// keptCopies returns the copies of all reachable nodes, newest first.
func (n *Node) keptCopies(ctx context.Context) []kept.Copy {
	list, _ := n.queryKept(ctx, keptRequest{}) // listing cannot fail
	slices.SortFunc(list, func(a, b kept.Copy) int { return cmp.Or(cmp.Compare(b.At, a.At), cmp.Compare(a.ID, b.ID)) })
	return list
}

func (n *Node) deleteKept(ctx context.Context, id string) (found bool, err error) {
	deleted, err := n.queryKept(ctx, keptRequest{Delete: id})
	return deleted != nil, err
}

// keep preserves a server's data before it is overwritten. The node of a managed server sets the server's files aside. For an
// external server, or if that fails, this node fetches a snapshot.
func (n *Node) keep(ctx context.Context, o failover.Overwrite) (location string, err error) {
	var copies []kept.Copy
	if o.ManagedID != "" {
		if copies, err = n.queryKept(ctx, keptRequest{SetAside: o.ManagedID, Copy: kept.Describe(o)}); err != nil {
			n.log.Warn("cannot set a server's files aside; fetching a snapshot", "server", o.Server.Addr, "error", err)
		}
	}
	if copies == nil {
		c, err := n.kept.Load().Fetch(ctx, o)
		if err != nil {
			return "", err
		}
		copies = []kept.Copy{c}
	}
	return fmt.Sprintf("copy %s on node %s", copies[0].ID, copies[0].Node), nil
}

// keptCounts returns the number of kept copies by node ID, for this node and the nodes that report to it.
func (n *Node) keptCounts() map[string]int {
	counts := map[string]int{}
	for id, r := range n.received.read(n.store.Reports()) {
		counts[id] = r.Kept
	}
	counts[n.store.ID()] = n.keptCount()
	return counts
}

func (n *Node) keptCount() int {
	if store := n.kept.Load(); store != nil {
		return store.Count()
	}
	return 0
}
