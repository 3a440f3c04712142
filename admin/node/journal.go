package node

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"slices"
	"sync"
	"time"

	"codis/admin"
	"codis/admin/config"
	"codis/admin/internal/journal"
	"codis/admin/internal/scratch"
	"codis/migrate/failover"
	"codis/migrate/position"
	"codis/raftstore/topology"
)

const (
	// requestKept sends a JSON-encoded keptRequest to the other nodes. Earlier versions know it, and reply to a request that they do
	// not understand with their list of copies.
	requestKept = "KEPT"
	// locateTimeout applies to keptRequest.Locate, which reads files, and keptTimeout to all other requests.
	keptTimeout   = 3 * time.Second
	locateTimeout = 10 * time.Minute
)

// keptRequest is an operation on a node's journal. The zero value lists the kept copies.
type keptRequest struct {
	// Delete is the ID of the copy to delete. SetAside is the ID of the managed server whose files to keep.
	Delete   string       `json:"delete,omitempty"`
	SetAside string       `json:"set_aside,omitempty"`
	Copy     journal.Copy `json:"copy,omitzero"`
	// Search is the ID of the managed server in whose files to search for Tail.
	Search string        `json:"search,omitempty"`
	Tail   position.Tail `json:"tail,omitzero"`
	// Survey requests the journal's status.
	Survey bool `json:"survey,omitempty"`
	// Locate and Load are the requests of a rewind.
	Locate *journal.Moment   `json:"locate,omitempty"`
	Load   *admin.RewindLoad `json:"load,omitempty"`
	// Destination requests a test of a destination of backups.
	Destination *admin.BackupDestination `json:"destination,omitempty"`
}

func (r keptRequest) timeout() time.Duration {
	if r.Locate != nil {
		return locateTimeout
	}
	if r.Destination != nil {
		return destinationTimeout + keptTimeout
	}
	return keptTimeout
}

// keptReply is the reply to a keptRequest. It is empty if the node does not have the requested copy or server.
type keptReply struct {
	Copies []journal.Copy  `json:"copies,omitempty"`
	Found  *bool           `json:"found,omitempty"`
	Status *journal.Status `json:"status,omitempty"`
	// Located is the ID of the node that has searched for Sources, or tested a destination.
	Located string           `json:"located,omitempty"`
	Sources []journal.Source `json:"sources,omitempty"`
	Scratch *scratch.Status  `json:"scratch,omitempty"`
	Error   string           `json:"error,omitempty"`
	// Warnings is about a destination that works.
	Warnings admin.DestinationWarnings `json:"warnings,omitempty"`
}

// startJournal opens and maintains this node's journal and kept copies.
func (n *Node) startJournal(context.Context, *config.Ports) error {
	store, err := journal.Open(journal.Config{Node: n.store.ID(), Dir: n.Config.Dir, State: n.leasedState, Poll: n.platform.PollFiles, Logger: n.log})
	if err != nil {
		return err
	}
	n.journal.Store(store)
	n.metrics.MustRegister(store.Collector())
	ctx, cancel := context.WithCancel(n.ctx)
	var running sync.WaitGroup
	running.Go(func() { store.Run(ctx) })
	n.onStop("the journal", func(context.Context) error {
		cancel()
		running.Wait()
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
	ctx, cancel := context.WithTimeout(n.ctx, r.timeout())
	defer cancel()
	store := n.journal.Load()
	var err error
	switch {
	case r.Delete != "":
		err = store.Delete(r.Delete)
		reply.Copies = []journal.Copy{{ID: r.Delete}}
	case r.SetAside != "":
		r.Copy, err = store.SetAside(r.SetAside, r.Copy)
		reply.Copies = []journal.Copy{r.Copy}
	case r.Search != "":
		reply.Found = new(bool)
		*reply.Found, err = store.Contains(ctx, r.Search, r.Tail)
	case r.Survey:
		reply.Status = store.Survey(time.Now())
	case r.Locate != nil:
		reply.Located, reply.Sources = n.store.ID(), store.Locate(ctx, *r.Locate)
	case r.Destination != nil:
		reply.Located = n.store.ID()
		reply.Warnings, reply.Error = n.testDestination(ctx, *r.Destination, n.store.State().ClusterID)
	case r.Load != nil:
		reply.Scratch = n.serveLoad(*r.Load)
	default:
		reply.Copies = store.List()
	}
	if errors.Is(err, journal.ErrNotFound) {
		return keptReply{}
	} else if err != nil {
		return keptReply{Error: err.Error()}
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

// queryKept sends a request to this node and then to all reachable nodes, and yields their replies.
func (n *Node) queryKept(ctx context.Context, r keptRequest) iter.Seq[keptReply] {
	return func(yield func(keptReply) bool) {
		if !yield(n.serveKept(r)) {
			return
		}
		ctx, cancel := context.WithTimeout(ctx, r.timeout())
		defer cancel()
		request, _ := json.Marshal(r)
		for text := range n.store.AskNodes(ctx, requestKept, string(request)) {
			var reply keptReply
			if json.Unmarshal(text, &reply) == nil && !yield(reply) {
				return
			}
		}
	}
}

// changeKept sends a request for one copy or server. It returns nil if no reachable node has that.
func (n *Node) changeKept(ctx context.Context, r keptRequest) (*journal.Copy, error) {
	for reply := range n.queryKept(ctx, r) {
		if reply.Error != "" {
			return nil, errors.New(reply.Error)
		} else if reply.Copies != nil {
			return &reply.Copies[0], nil
		}
	}
	return nil, nil
}

// keptCopies returns the copies of all reachable nodes, newest first.
func (n *Node) keptCopies(ctx context.Context) (list []journal.Copy) {
	for reply := range n.queryKept(ctx, keptRequest{}) {
		list = append(list, reply.Copies...)
	}
	slices.SortFunc(list, func(a, b journal.Copy) int { return cmp.Or(cmp.Compare(b.At, a.At), cmp.Compare(a.ID, b.ID)) })
	return list
}

func (n *Node) deleteKept(ctx context.Context, id string) (found bool, err error) {
	deleted, err := n.changeKept(ctx, keptRequest{Delete: id})
	return deleted != nil, err
}

// journals returns the status of the reachable nodes' journals, by node ID.
func (n *Node) journals(ctx context.Context) map[string]journal.Status {
	all := map[string]journal.Status{}
	for reply := range n.queryKept(ctx, keptRequest{Survey: true}) {
		if reply.Status != nil {
			all[reply.Status.Node] = *reply.Status
		}
	}
	return all
}

// keep preserves a server's data before it is overwritten, unless the master's files show that it has all of that data. The node of
// a managed server sets the server's files aside. For an external server, or if that fails, this node fetches a snapshot.
func (n *Node) keep(ctx context.Context, o failover.Overwrite) (location string, err error) {
	if o.Tail != nil && n.masterHas(ctx, o) {
		return "", nil
	}
	var c *journal.Copy
	if o.ManagedID != "" {
		if c, err = n.changeKept(ctx, keptRequest{SetAside: o.ManagedID, Copy: journal.Describe(o)}); err != nil {
			n.log.Warn("cannot set a server's files aside; fetching a snapshot", "server", o.Server.Addr, "error", err)
		}
	}
	if c == nil {
		c = new(journal.Copy)
		if *c, err = n.journal.Load().Fetch(ctx, o); err != nil {
			return "", err
		}
	}
	return fmt.Sprintf("copy %s on node %s", c.ID, c.Node), nil
}

func (n *Node) masterHas(ctx context.Context, o failover.Overwrite) bool {
	for reply := range n.queryKept(ctx, keptRequest{Search: o.MasterID, Tail: *o.Tail}) {
		if reply.Found != nil {
			return *reply.Found
		}
	}
	return false
}
