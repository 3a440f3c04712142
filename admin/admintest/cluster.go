// Package admintest provides fakes for testing admin operations: the replicated state of several nodes in one process, and
// simulated Redis servers with fault injection. The tests in admin/node use real nodes and servers.
package admintest

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"codis/migrate/failover"
	"codis/raftstore"
	"codis/raftstore/topology"
)

// Cluster simulates several nodes that share one state. It runs the real topology.Apply without Raft.
type Cluster struct {
	mu sync.Mutex
	// Table is the shared state. Leader is the leader's node ID, or "" if there is no leader.
	Table  *topology.State
	Leader string
	Nodes  map[string]*Node
	index  uint64
	// Watchers holds the active subscriptions.
	Watchers map[chan struct{}]bool
}

// Node implements admin.Store for one node of a Cluster.
type Node struct {
	*Cluster
	ID string
	// Serve handles commands that other nodes forward to this node.
	Serve func(ctx context.Context, caller string, args [][]byte) []byte
	// RenewalDelay is added to the time since the node's last lease renewal.
	RenewalDelay time.Duration
	// Left is the remaining lease time. Acks records the acknowledged epochs.
	Left time.Duration
	Acks []uint64
	// Waited records the last epoch passed to WaitEpoch, and Forwards counts the calls of ForwardAdmin. ForwardErr and ProposeErr,
	// if set, make ForwardAdmin and Propose fail.
	Waited                 uint64
	Forwards               int
	ForwardErr, ProposeErr error
	// Proposing, if set, is called before each proposal.
	Proposing func()
}

// NewCluster returns nodes n1 (the leader), n2 and n3, all of them voters.
func NewCluster(tb testing.TB) *Cluster {
	tb.Helper()
	c := &Cluster{Table: topology.NewState(), Leader: "n1", Nodes: map[string]*Node{}, Watchers: map[chan struct{}]bool{}}
	for i := range 3 {
		id := fmt.Sprintf("n%d", i+1)
		n := topology.Node{ID: id, Incarnation: "inc-" + id, Addr: fmt.Sprintf("127.0.0.1:%d", 19000+i),
			PeerAddr: fmt.Sprintf("127.0.0.1:%d", 29000+i), HTTPAddr: fmt.Sprintf("127.0.0.1:%d", 39000+i), Version: "1.0.0"}
		if i == 0 {
			c.MustApply(tb, topology.ClusterInit{ClusterID: "c0ffee", Node: n, Format: topology.StateFormat})
		} else {
			c.MustApply(tb, topology.NodeJoin{Node: n})
			c.MustApply(tb, topology.NodeSetVoter{ID: id, Voter: true})
		}
		c.Nodes[id] = &Node{Cluster: c, ID: id, Left: 4 * time.Second}
	}
	return c
}

// MustApply applies a command, and fails the test if it is rejected.
func (c *Cluster) MustApply(tb testing.TB, body topology.Body) {
	tb.Helper()
	if err := c.Apply(topology.Command{Who: "test", Body: body}).Err(); err != nil {
		tb.Fatal(err)
	}
}

// Apply applies a command, and panics if the new state violates an invariant.
func (c *Cluster) Apply(cmd topology.Command) topology.Outcome {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.index++
	cmd.RequestID = fmt.Sprintf("r%d", c.index)
	cmd.At = 1_700_000_000_000 + int64(c.index)*1000
	next, out := topology.Apply(c.Table, c.index, cmd)
	if err := next.CheckInvariants(); err != nil {
		panic(err)
	}
	c.Table = next
	for changed := range c.Watchers {
		select {
		case changed <- struct{}{}:
		default:
		}
	}
	return out
}

// State returns the current state.
func (c *Cluster) State() *topology.State {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.Table
}

// Subscribe returns a channel that is signalled after each change, and a function that cancels the subscription.
func (c *Cluster) Subscribe() (<-chan struct{}, func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	changed := make(chan struct{}, 1)
	c.Watchers[changed] = true
	return changed, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.Watchers, changed)
	}
}

// IsLeader reports whether the node is the leader.
func (n *Node) IsLeader() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.Leader == n.ID
}

// Status returns the node's simulated Raft status. The leader's includes all leases.
func (n *Node) Status() raftstore.Status {
	n.mu.Lock()
	defer n.mu.Unlock()
	st := raftstore.Status{ID: n.ID, Role: raftstore.RoleFollower, LeaderID: n.Leader, Joined: true, Term: 2, CommitIndex: n.index, AppliedIndex: n.index, LeaseLeft: n.Left}
	if n.Leader != "" {
		st.LeaderAddr = n.Table.Nodes[n.Leader].Addr
	}
	if n.Leader == n.ID {
		st.Role, st.Nodes = raftstore.RoleLeader, map[string]raftstore.NodeLease{}
	}
	for i, id := range slices.Sorted(maps.Keys(n.Table.Nodes)) {
		if st.Nodes != nil {
			st.Nodes[id] = raftstore.NodeLease{Age: n.Nodes[id].RenewalDelay + time.Duration(i)*100*time.Millisecond, Acked: n.Table.Epoch, Left: n.Nodes[id].Left}
		}
		if n.Table.Nodes[id].Voter {
			st.Voters = append(st.Voters, id)
		} else {
			st.Nonvoters = append(st.Nonvoters, id)
		}
	}
	return st
}

// Propose applies a command immediately.
func (n *Node) Propose(_ context.Context, c topology.Command) (topology.Outcome, error) {
	if n.ProposeErr != nil {
		return topology.Outcome{}, n.ProposeErr
	}
	if n.Proposing != nil {
		n.Proposing()
	}
	return n.Apply(c), nil
}

// WaitEpoch records the epoch and returns immediately, since all nodes share one state.
func (n *Node) WaitEpoch(_ context.Context, epoch uint64) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.Waited = epoch
	return nil
}

// ForwardAdmin runs a command on the leader.
func (n *Node) ForwardAdmin(ctx context.Context, caller string, args [][]byte) ([]byte, error) {
	n.mu.Lock()
	leader, err := n.Nodes[n.Leader], n.ForwardErr
	n.Forwards++
	n.mu.Unlock()
	if err != nil {
		return nil, err
	}
	if leader == nil {
		return nil, fmt.Errorf("forward: %w", raftstore.ErrNoLeader)
	}
	return leader.Serve(ctx, caller, args), nil
}

// RemoveNode removes a node. Removing the leader requires Force, and transfers leadership to the node with the lowest ID.
func (n *Node) RemoveNode(ctx context.Context, r raftstore.Removal) error {
	leads := r.ID == n.Leader
	if leads && !r.Force {
		return fmt.Errorf("remove node %s: no majority would be left; say FORCE", r.ID)
	}
	if err := n.Apply(topology.Command{Who: r.Who, Body: topology.NodeRemove{ID: r.ID}}).Err(); err != nil || !leads {
		return err
	}
	return n.TransferLeadership(ctx, slices.Min(slices.Collect(maps.Keys(n.State().Nodes))))
}

// TransferLeadership makes another node the leader.
func (n *Node) TransferLeadership(_ context.Context, id string) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.Leader = id
	return nil
}

// PeerInfo implements admin.Store.
func (n *Node) PeerInfo() (clusterID, nodeID, peerAddr string) {
	state := n.State()
	return state.ClusterID, n.ID, state.Nodes[n.ID].PeerAddr
}

// Barrier returns immediately, since all nodes share one state.
func (n *Node) Barrier(context.Context, uint64) ([]topology.Node, error) { return nil, nil }

// Acked records an acknowledgement.
func (n *Node) Acked(epoch uint64) { n.Acks = append(n.Acks, epoch) }

// Promoter is a fake admin.Promoter that records its calls and returns Result and Err.
type Promoter struct {
	Calls  []string
	Result failover.Result
	Err    error
	Alarm  []failover.Alarm
}

// Promote implements admin.Promoter.
func (p *Promoter) Promote(_ context.Context, r failover.Promote) (failover.Result, error) {
	p.Calls = append(p.Calls, fmt.Sprintf("promote %d %s %v by %s", r.Group, r.Addr, r.Force, r.Who))
	return p.Result, p.Err
}

// Replace implements admin.Promoter.
func (p *Promoter) Replace(_ context.Context, r failover.Replace) (failover.Result, error) {
	p.Calls = append(p.Calls, fmt.Sprintf("replace %d %s", r.Group, r.Addr))
	return p.Result, p.Err
}

// Alarms implements admin.Promoter.
func (p *Promoter) Alarms() []failover.Alarm { return p.Alarm }
