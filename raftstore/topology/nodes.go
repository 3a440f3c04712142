package topology

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// MaxVoters is the maximum number of voting nodes. Additional nodes are learners.
const MaxVoters = 5

// ClusterInit is the first command of a cluster. It sets the cluster ID and adds the first node.
type ClusterInit struct {
	ClusterID string `json:"cluster_id"`
	Node      Node   `json:"node"`
	// Format is the cluster's initial format, the newest that the first node supports.
	Format Format `json:"format,omitempty"`
}

func (b ClusterInit) typeName() string { return "cluster-init" }

func (b ClusterInit) describe(*State) string {
	return fmt.Sprintf("cluster %s started by node %s", b.ClusterID, b.Node.ID)
}

func (b ClusterInit) apply(s *State, c Command, _ uint64) *Error {
	if s.ClusterID != "" {
		return refuse(CodeExists, "the cluster already has the ID %s", s.ClusterID)
	}
	if b.ClusterID == "" {
		return refuse(CodeBadArg, "the cluster ID is empty")
	}
	if err := checkFields(field{"cluster ID", b.ClusterID}); err != nil {
		return err
	}
	if err := b.Node.check(); err != nil {
		return err
	}
	node := b.Node
	node.Voter, node.JoinedAt = true, c.At
	s.ClusterID = b.ClusterID
	s.Format = max(oldestFormat, b.Format)
	s.Nodes[node.ID] = node
	s.Sites.Primary, s.Sites.Unlabelled = node.Site, node.Site
	return nil
}

// NodeJoin adds a node as a learner. Repeating it with the same incarnation updates the node's addresses.
type NodeJoin struct {
	Node Node `json:"node"`
}

func (b NodeJoin) typeName() string { return "node-join" }

func (b NodeJoin) describe(*State) string {
	return fmt.Sprintf("node %s joined at %s", b.Node.ID, b.Node.Addr)
}

func (b NodeJoin) apply(s *State, c Command, index uint64) *Error {
	if err := b.Node.check(); err != nil {
		return err
	}
	if old, ok := s.Nodes[b.Node.ID]; ok {
		if old.Incarnation != b.Node.Incarnation {
			return refuse(CodeExists, "node ID %s is taken by the node at %s", old.ID, old.Addr).
				hint("choose another ID, or run CODIS.NODE REMOVE %s if that node is permanently lost", old.ID)
		}
		return NodeAnnounce(b).apply(s, c, index)
	}
	node := b.Node
	node.Voter, node.JoinedAt = false, c.At
	s.Nodes[node.ID] = node
	return nil
}

// NodeAnnounce updates a node's addresses, zone, site, version and protection.
type NodeAnnounce struct {
	Node Node `json:"node"`
}

func (b NodeAnnounce) typeName() string { return "node-announce" }

func (b NodeAnnounce) describe(*State) string {
	return fmt.Sprintf("node %s is at %s, peers at %s, version %s", b.Node.ID, b.Node.Addr, b.Node.PeerAddr, b.Node.Version)
}

func (b NodeAnnounce) apply(s *State, _ Command, _ uint64) *Error {
	if err := b.Node.check(); err != nil {
		return err
	}
	old, ok := s.Nodes[b.Node.ID]
	if !ok {
		return noNode(b.Node.ID)
	}
	if old.Incarnation != b.Node.Incarnation {
		return refuse(CodeExists, "node ID %s belongs to another data directory, at %s", old.ID, old.Addr)
	}
	if err := s.CheckRelabel(old.ID, b.Node.Site); err != nil {
		return asRefusal(err)
	}
	node := b.Node
	node.Voter, node.JoinedAt, node.Site = old.Voter, old.JoinedAt, cmp.Or(node.Site, old.Site)
	if node.Site != old.Site {
		s.renameSite(node.Site)
	}
	s.Nodes[node.ID] = node
	return nil
}

// NodeRemove permanently removes a member, or a node that the cluster awaits.
type NodeRemove struct {
	ID string `json:"id"`
}

func (b NodeRemove) typeName() string { return "node-remove" }

func (b NodeRemove) describe(*State) string { return "node " + b.ID + " removed" }

func (b NodeRemove) apply(s *State, _ Command, _ uint64) *Error {
	node, ok := s.Nodes[b.ID]
	if !ok && !s.Awaits(b.ID) {
		return noNode(b.ID)
	}
	if node.Voter && s.Voters() == 1 {
		return refuse(CodeBusy, "node %s is the last voter", b.ID).hint("a cluster needs at least one voter; add another node first")
	}
	delete(s.Nodes, b.ID)
	s.Sites.forget(func(n Node) bool { return n.ID == b.ID })
	s.Fleet.Awaited = slices.DeleteFunc(slices.Clone(s.Fleet.Awaited), func(id string) bool { return id == b.ID })
	return nil
}

// NodeSetVoter records whether a node votes. It mirrors the Raft configuration, which is authoritative.
type NodeSetVoter struct {
	ID    string `json:"id"`
	Voter bool   `json:"voter"`
	// Reason is an optional explanation for the history.
	Reason string `json:"reason,omitempty"`
}

func (b NodeSetVoter) typeName() string { return "node-set-voter" }

func (b NodeSetVoter) describe(*State) string {
	if b.Voter {
		return "node " + b.ID + " became a voter"
	}
	if b.Reason != "" {
		return "node " + b.ID + " is no longer a voter: " + b.Reason
	}
	return "node " + b.ID + " is no longer a voter"
}

func (b NodeSetVoter) apply(s *State, _ Command, _ uint64) *Error {
	node, ok := s.Nodes[b.ID]
	switch {
	case !ok:
		return noNode(b.ID)
	case node.Voter == b.Voter:
		return nil
	case b.Voter && s.Voters() == MaxVoters:
		return refuse(CodeBusy, "the cluster already has %d voters", MaxVoters)
	case !b.Voter && s.Voters() == 1:
		return refuse(CodeBusy, "node %s is the last voter", b.ID)
	}
	node.Voter = b.Voter
	s.Nodes[b.ID] = node
	return nil
}

// Voters returns the number of voting nodes.
func (s *State) Voters() int {
	count := 0
	for _, node := range s.Nodes {
		if node.Voter {
			count++
		}
	}
	return count
}

func noNode(id string) *Error {
	return refuse(CodeNoNode, "there is no node %q", clip(id)).hint("see CODIS.NODES")
}

// CheckNode returns an error if any field of n is invalid.
func CheckNode(n Node) error {
	if err := n.check(); err != nil {
		return err
	}
	return nil
}

func (n Node) check() *Error {
	if err := CheckNodeID(n.ID); err != nil {
		return asRefusal(err)
	}
	if n.Incarnation == "" {
		return refuse(CodeBadArg, "node %s has no incarnation", n.ID)
	}
	for _, addr := range []string{n.Addr, n.PeerAddr} {
		if err := CheckAddr(addr); err != nil {
			return asRefusal(err)
		}
	}
	// A node may run without an HTTP listener.
	if n.HTTPAddr != "" {
		if err := CheckAddr(n.HTTPAddr); err != nil {
			return asRefusal(err)
		}
	}
	return cmp.Or(checkLabel(n.Site), checkFields(field{"incarnation", n.Incarnation}, field{"zone", n.Zone}, field{"version", n.Version}))
}

// Recovery holds the parameters for rebuilding a cluster from one node's state after permanent quorum loss.
type Recovery struct {
	// NodeID is the surviving node, which becomes the only member and voter.
	NodeID string
	// ClusterID is the new cluster ID. It prevents former members from reconnecting.
	ClusterID string
	// Epoch is the epoch of the new state. It must exceed any epoch that the lost nodes may have used, because servers are fenced
	// by epoch and must reject late commands from former leaders.
	Epoch uint64
	// Who and At are the operator and the time in Unix milliseconds, for the history.
	Who string
	At  int64
	// Takeover also promotes the surviving node's site by force.
	Takeover bool
}

// Recover returns the initial state of the recovered cluster. It does not modify s.
func Recover(s *State, r Recovery) (*State, error) {
	node, ok := s.Nodes[r.NodeID]
	switch {
	case !ok:
		return nil, fmt.Errorf("node %s is not a member in its own cluster state", r.NodeID)
	case r.Epoch <= s.Epoch:
		return nil, fmt.Errorf("epoch %d does not come after %d", r.Epoch, s.Epoch)
	}
	next := s.clone()
	next.ClusterID, next.Epoch = r.ClusterID, r.Epoch
	next.Tokens = nil // the lost entries may have revoked them
	if s.Format >= FencingFormat {
		next.Recovered = recoveredFrom(s)
	}
	node.Voter = true
	next.Nodes = map[string]Node{node.ID: node}
	for id, g := range next.Groups {
		// The lost nodes may have promoted another master. Raise the group's epoch, which fences role changes on its servers.
		g.Epoch = r.Epoch
		next.Groups[id] = g
	}
	left := slices.DeleteFunc(slices.Sorted(maps.Keys(s.Nodes)), func(id string) bool { return id == node.ID })
	next.recoverFleet(left)
	what := fmt.Sprintf("cluster %s recovered as %s from node %s at epoch %d; removed nodes: %s",
		s.ClusterID, r.ClusterID, node.ID, s.Epoch, cmp.Or(strings.Join(left, " "), "no node"))
	if (r.Takeover || node.Site != s.Sites.Primary) && len(left) > 0 { // a repeated recovery keeps the first one's list
		next.Sites.leaveBehind(s, left)
	}
	if r.Takeover {
		promotion := SitePromote{Site: node.Site, Force: true}
		if err := promotion.apply(next, Command{At: r.At}, r.Epoch); err != nil {
			return nil, err
		}
		next.restamp(s)
		next.settleFleet()
		what = promotion.describe(next) + ": " + what
	}
	next.record(Change{Epoch: r.Epoch, At: r.At, Who: r.Who, What: what}, Event{Kind: kindRecovery})
	return next, next.CheckInvariants()
}
