package raftstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"codis/raftstore/lease"
	"codis/raftstore/topology"
)

// verb is a kind of membership change.
type verb string

const (
	addServer     verb = "add to raft"
	removeServer  verb = "remove from raft"
	promote       verb = "promote to voter"
	demote        verb = "demote to learner"
	transfer      verb = "transfer leadership to"
	recordVoter   verb = "record as voter"
	recordLearner verb = "record as learner"
)

// change is one step in reconciling Raft's configuration with the table.
type change struct {
	verb verb
	id   string
}

func (c change) String() string { return string(c.verb) + " " + c.id }

// nextChange returns the next step in reconciling Raft's servers with the table's nodes. Removals come first, to make room for new
// voters. The leader, self, is removed last, because that ends its leadership.
func nextChange(self string, nodes map[string]topology.Node, servers []raft.Server) (change, bool) {
	voter, known := map[string]bool{}, map[string]bool{}
	for _, server := range servers {
		id := string(server.ID)
		known[id], voter[id] = true, server.Suffrage == raft.Voter
		if _, ok := nodes[id]; !ok && id != self {
			return change{removeServer, id}, true
		}
	}
	ids := slices.Sorted(maps.Keys(nodes))
	for _, rule := range []struct {
		verb verb
		due  func(id string) bool
	}{
		{recordLearner, func(id string) bool { return nodes[id].Voter && !voter[id] }},
		{addServer, func(id string) bool { return !known[id] }},
		{recordVoter, func(id string) bool { return voter[id] && !nodes[id].Voter }},
	} {
		if at := slices.IndexFunc(ids, rule.due); at >= 0 {
			return change{rule.verb, ids[at]}, true
		}
	}
	if _, ok := nodes[self]; !ok && known[self] {
		return change{removeServer, self}, true
	}
	return change{}, false
}

// promotable returns the learners that may become voters, in the order in which they
// joined. It returns none when there are enough voters.
func promotable(nodes map[string]topology.Node, servers []raft.Server) []string {
	voters := 0
	var learners []topology.Node
	for _, server := range servers {
		if server.Suffrage == raft.Voter {
			voters++
		} else if node, ok := nodes[string(server.ID)]; ok {
			learners = append(learners, node)
		}
	}
	if voters >= topology.MaxVoters {
		return nil
	}
	slices.SortFunc(learners, func(a, b topology.Node) int {
		return cmp.Or(cmp.Compare(a.JoinedAt, b.JoinedAt), cmp.Compare(a.ID, b.ID))
	})
	ids := make([]string, len(learners))
	for i, node := range learners {
		ids[i] = node.ID
	}
	return ids
}

// atSite returns the nodes of one site. In a cluster without sites, that is all of them.
func atSite(nodes map[string]topology.Node, site string) map[string]topology.Node {
	nodes = maps.Clone(nodes)
	maps.DeleteFunc(nodes, func(_ string, n topology.Node) bool { return n.Site != site })
	return nodes
}

// vacate returns the next step in taking the votes away from other sites than primary. It is called when no learner can be promoted.
// Only a leader at the primary site reduces the number of voters, so a quorum never depends on nodes that have not shown that they
// can form one. reachable filters node IDs: Raft refuses all entries while it waits for the target of a transfer.
func vacate(self, primary string, nodes map[string]topology.Node, reachable func([]string) []string) (change, bool) {
	var local, remote []string
	for _, id := range slices.Sorted(maps.Keys(nodes)) {
		if n := nodes[id]; n.Voter && n.Site == primary {
			local = append(local, id)
		} else if n.Voter && id != self {
			remote = append(remote, id)
		}
	}
	switch leads := nodes[self].Site == primary; {
	case !leads && len(local) > 0:
		if local = reachable(local); len(local) > 0 {
			return change{transfer, local[0]}, true
		}
	case len(remote) > 0 && (leads || len(remote)+1 == topology.MaxVoters):
		// Unreachable voters go first, so that the quorum never depends on them.
		up := reachable(remote)
		return change{demote, remote[max(0, slices.IndexFunc(remote, func(id string) bool { return !slices.Contains(up, id) }))]}, true
	}
	return change{}, false
}

// minLiveVoters is the number of live voters required to replace an unreachable one. Fewer could not tolerate another failure.
const minLiveVoters = 3

// liveness is the leader's view of which nodes are reachable.
type liveness struct {
	// self is the leader.
	self string
	// age is the time since each node's last message in this term.
	age map[string]time.Duration
	// live is the maximum time since a node's last message for it to count as live.
	live time.Duration
	// after is how long a voter may be unreachable before it is replaced, or 0 for never.
	after time.Duration
}

func (a liveness) isLive(id string) bool {
	age, known := a.age[id]
	return id == a.self || known && age < a.live
}

// replaceable returns a change that demotes the longest-unreachable voter, if its downtime exceeds a.after and a live learner can
// take its place (see promotable). The voter is not removed: it comes back as a learner with all its data.
func (a liveness) replaceable(nodes map[string]topology.Node, servers []raft.Server) (change, bool) {
	if a.after <= 0 {
		return change{}, false
	}
	var lost []string
	live, voters, spare := 0, 0, false
	for _, server := range servers {
		id := string(server.ID)
		_, member := nodes[id]
		switch voter := server.Suffrage == raft.Voter; {
		case !voter:
			spare = spare || member && a.isLive(id)
		case a.isLive(id):
			voters, live = voters+1, live+1
		default:
			voters++
			// A node that is not in the table is removed anyway.
			if age, known := a.age[id]; member && known && age >= max(a.after, a.live) {
				lost = append(lost, id)
			}
		}
	}
	if len(lost) == 0 || !spare || live < minLiveVoters || 2*live <= voters {
		return change{}, false
	}
	slices.SortFunc(lost, func(x, y string) int { return cmp.Or(cmp.Compare(a.age[y], a.age[x]), cmp.Compare(x, y)) })
	return change{demote, lost[0]}, true
}

// liveness returns the leader's view of which nodes are reachable, based on their lease messages.
func (ld *leadership) liveness(state *topology.State) liveness {
	a := liveness{
		self: ld.self.ID, age: map[string]time.Duration{},
		live: lease.TimesOf(state).SilentAfter(), after: state.Settings.Duration("node-replace-after"),
	}
	if leases := ld.leases.Load(); leases != nil {
		for id, lease := range leases.nodes(state) {
			a.age[id] = lease.Age
		}
	}
	return a
}

// demotionReason returns the reason for a voter's demotion to learner, for the cluster history.
func (ld *leadership) demotionReason(id string) string {
	state := ld.state()
	if state.Nodes[id].Site != state.Sites.Primary {
		return "it is not at the primary site"
	}
	a := ld.liveness(state)
	if age := a.age[id]; a.after > 0 && age >= a.after {
		return "unreachable for " + age.Round(time.Second).String() + ", see node-replace-after"
	}
	return ""
}

// Removal holds the parameters of RemoveNode.
type Removal struct {
	ID string
	// Who identifies the requester in the history. It defaults to this node.
	Who string
	// Force removes the node even if too few voters are reachable, or if it may be serving without a lease.
	Force bool
	// rejoins means that the node is about to return with its managed servers.
	rejoins bool
}

func (ld *leadership) removeNode(ctx context.Context, r Removal) error {
	id := r.ID
	if err := ld.checkRemoval(ctx, id); err != nil && (!r.Force || !errors.Is(err, ErrMajority) && !errors.Is(err, ErrServes)) {
		return err
	}
	if id == ld.self.ID && ld.isLeader() {
		// Transfer leadership first to avoid an election timeout. The removal works either way.
		if err := ld.handOver(ctx, ""); err != nil {
			ld.log.Warn("cannot transfer leadership before the removal", "error", err)
		}
	}
	ctx, cancel := context.WithTimeoutCause(ctx, ld.cfg.ProposeTimeout, ErrNoLeader)
	defer cancel()
	var body topology.Body = topology.NodeRemove{ID: id}
	if r.rejoins && ld.state().Format >= topology.AdoptionFormat {
		body = topology.NodeReset{ID: id}
	}
	// Do not wait for the local apply as Propose does: a removed node may never learn that its removal committed.
	done, err := ld.proposer.commit(ctx, topology.Command{Who: cmp.Or(r.Who, "node "+ld.self.ID), Body: body})
	if err != nil {
		return fmt.Errorf("remove node %s: %w", id, err)
	}
	if err := done.Outcome.Err(); err != nil {
		return err
	}
	if id == ld.self.ID {
		return nil
	}
	return ld.waitApplied(ctx, done.Index)
}

// checkRemoval checks that enough of the remaining voters are reachable to form a quorum. With "on-quorum-loss serve", the node
// being removed must be reachable too.
func (ld *leadership) checkRemoval(ctx context.Context, id string) error {
	state := ld.state()
	nodes := state.Nodes
	if state.Awaits(id) {
		return nil
	}
	if _, ok := nodes[id]; !ok {
		return &topology.Error{Code: topology.CodeNoNode, Message: fmt.Sprintf("there is no node %q", id), Hint: "see CODIS.NODES"}
	}
	if mode := state.Settings.Text("on-quorum-loss"); mode == lease.ServeAlways && id != ld.self.ID {
		if _, err := ld.peers.status(ctx, id); err != nil {
			return fmt.Errorf("remove node %s: %w, because on-quorum-loss is %s; stop its process, then use FORCE", id, ErrServes, mode)
		}
	}
	if !nodes[id].Voter {
		return nil
	}
	var queries sync.WaitGroup
	var mu sync.Mutex
	var unreachable []string
	left := 0
	for other, node := range nodes {
		if other == id || !node.Voter {
			continue
		}
		left++
		queries.Go(func() {
			if _, err := ld.peers.status(ctx, other); err != nil {
				mu.Lock()
				defer mu.Unlock()
				unreachable = append(unreachable, other)
			}
		})
	}
	queries.Wait()
	if reachable := left - len(unreachable); left > 0 && reachable <= left/2 {
		slices.Sort(unreachable)
		return fmt.Errorf("remove node %s: %w: of %d voters only %d are reachable (unreachable: %s); restore or remove those first, or use FORCE",
			id, ErrMajority, left, reachable, strings.Join(unreachable, ", "))
	}
	return nil
}
