package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"codis/admin/fleet"
	"codis/admin/internal/operation"
	"codis/raftstore"
)

// StopCheck says whether a node's machine may go down now.
type StopCheck struct {
	operation.Named
	Node string `json:"node"`
	Risk Text   `json:"risk" doc:"What the cluster would lose without this node and its managed servers; null if it may go down"`
}

// stopChecks assesses every node. Only the leader has the status that it needs.
func stopChecks(v fleet.View, status raftstore.Status) (list List[StopCheck]) {
	up := slices.DeleteFunc(slices.Clone(status.Voters), func(id string) bool {
		return id != status.ID && (status.Nodes[id].Left <= 0 || slices.Contains(status.Unreachable, id))
	})
	for _, id := range sortedKeys(v.State.Nodes) {
		risk := v.StopRisk(id)
		// One or two voters tolerate no failure by design, so waiting would not help.
		if voters := len(status.Voters); voters > 2 && slices.Contains(up, id) && len(up)-1 <= voters/2 {
			risk = fmt.Sprintf("the quorum needs it, because only %d of the %d voters are up", len(up), voters)
		}
		list = append(list, StopCheck{Node: id, Risk: Text(risk)})
	}
	return list
}

// ErrStopUnknown is returned by Fleet.OKToStop if the leader has not assessed the nodes.
var ErrStopUnknown = errors.New("cannot check the nodes: the leader is unreachable or runs an earlier version")

// ErrNoSuchNode is returned by Fleet.OKToStop for a node that is not a member.
var ErrNoSuchNode = errors.New("no such node")

// OKToStop returns nil if the machine of a node may go down, or else the reason. If node is empty, it checks every node.
func (f Fleet) OKToStop(node string) error {
	if len(f.StopChecks) == 0 {
		return ErrStopUnknown
	}
	if node != "" && !slices.ContainsFunc(f.StopChecks, func(c StopCheck) bool { return c.Node == node }) {
		return fmt.Errorf("%w: %q", ErrNoSuchNode, node)
	}
	for _, c := range f.StopChecks {
		if c.Risk != "" && (node == "" || node == c.Node) {
			return fmt.Errorf("node %s must stay up: %s", c.Node, c.Risk)
		}
	}
	return nil
}

// stopTTL is how long Ops.OKToStop caches the leader's reply. The cache bounds the cost of unauthenticated requests.
const stopTTL = 250 * time.Millisecond

type stopCache struct {
	mu    sync.Mutex
	fleet Fleet
	at    time.Time
}

// OKToStop is like Fleet.OKToStop, and queries the leader.
func (o *Ops) OKToStop(ctx context.Context, node string) error {
	c := &o.stops
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.at) > stopTTL {
		ctx = context.WithoutCancel(ctx) // other requests share the result
		if c.fleet = (Fleet{}); !o.queryLeaderJSON(ctx, Caller{}, "CODIS.SERVERS", &c.fleet) {
			c.fleet, _ = o.servers(ctx, Caller{}, none{}) // never fails
		}
		c.at = time.Now()
	}
	return c.fleet.OKToStop(node)
}
