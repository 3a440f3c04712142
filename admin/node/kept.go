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
	// questionKept carries a keptRequest to the other nodes.
	questionKept = "KEPT"
	keptTimeout  = 3 * time.Second
)

// keptRequest lists a node's kept copies, unless it has a Delete or a SetAside.
type keptRequest struct {
	// Delete is the ID of a copy, and SetAside that of a managed server.
	Delete   string    `json:"delete,omitempty"`
	SetAside string    `json:"set_aside,omitempty"`
	Copy     kept.Copy `json:"copy,omitzero"`
}

// keptReply is empty if the node does not have the copy or server.
type keptReply struct {
	Copies []kept.Copy `json:"copies,omitempty"`
	Error  string      `json:"error,omitempty"`
}

// startKept opens this node's kept copies, and deletes them when they expire.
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

// leasedState returns the topology, and whether a lease shows that it is current.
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

func (n *Node) answerKept(question []byte) []byte {
	var r keptRequest
	if json.Unmarshal(question, &r) != nil {
		return nil
	}
	text, _ := json.Marshal(n.serveKept(r))
	return text
}

// queryKept sends a request to all reachable nodes. A request for one copy or server ends at the node that has it.
func (n *Node) queryKept(ctx context.Context, r keptRequest) ([]kept.Copy, error) {
	ctx, cancel := context.WithTimeout(ctx, keptTimeout)
	defer cancel()
	all := n.serveKept(r)
	done := func() bool { return r.Delete+r.SetAside != "" && (all.Copies != nil || all.Error != "") }
	if question, _ := json.Marshal(r); !done() {
		for text := range n.store.AskNodes(ctx, questionKept, string(question)) {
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
	list, _ := n.queryKept(ctx, keptRequest{}) // listing has no errors
	slices.SortFunc(list, func(a, b kept.Copy) int { return cmp.Or(cmp.Compare(b.At, a.At), cmp.Compare(a.ID, b.ID)) })
	return list
}

func (n *Node) deleteKept(ctx context.Context, id string) (found bool, err error) {
	deleted, err := n.queryKept(ctx, keptRequest{Delete: id})
	return deleted != nil, err
}

// keep has a managed server's node set its files aside. For any other server, or if that fails, this node stores a snapshot.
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

// keptCounts returns how many copies this node and those that report to it have, by node ID.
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
