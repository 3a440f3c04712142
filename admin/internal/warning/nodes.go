package warning

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"codis/raftstore"
	"codis/raftstore/topology"
)

// maxBehind is the lag, in changes, that triggers a warning. A healthy node never reaches it.
const maxBehind = 20

// nodes warns about unreachable members and mixed versions.
func (c *collector) nodes() {
	for _, id := range slices.Sorted(slices.Values(c.Status.Unreachable)) {
		if !c.reportsDisk(id) { // a stalled disk also fails heartbeats
			c.unreachable(id)
		}
	}
	for _, id := range c.State.Fleet.Awaited {
		if c.State.Sites.IsFormer(id) { // reported as site-abandoned
			continue
		}
		c.addOutage(c.withRemoval(Problem{Level: LevelDegraded, Code: "node-awaited", Subject: Node(id),
			Cause:  fmt.Sprintf("node %s was removed by a recovery or reset, and its servers may still have data", id),
			Remedy: Advise("to rejoin node %s with its servers, %s", id, resetAdvice)}, id), id)
	}
	versions := map[string]bool{}
	for _, n := range c.State.Nodes {
		versions[n.Version] = true
	}
	if len(versions) > 1 {
		c.add(Problem{Level: LevelNotice, Code: "versions", Subject: Cluster(),
			Cause: "the nodes run different versions: " + sortedList(slices.Collect(maps.Keys(versions))), Remedy: Advise("finish the upgrade")})
	}
}

func (c *collector) unreachable(id string) {
	var contact raftstore.Laggard
	for _, l := range c.Status.Laggards {
		if l.ID == id && l.Silent {
			contact = l
		}
	}
	p := Problem{Level: LevelDegraded, Code: "node-unreachable", Subject: Node(id),
		Cause: fmt.Sprintf("node %s (%s) is unreachable from the leader%s", id, c.State.Nodes[id].Addr, because(contact.Why))}
	if slices.Contains(c.Status.Voters, id) && faultTolerance(c.Status) == 0 {
		p.Evidence = []string{"one more voter failure would lose quorum"}
	}
	switch contact.Reason {
	case raftstore.ReasonSecret:
		p.Remedy = Advise("it is probably running with a different secret: restart it with the cluster's secret; %s", raftstore.SecretAdvice)
	case raftstore.ReasonDiskStalled:
		p.Remedy = Advise("check its disk")
	case raftstore.ReasonOtherCluster:
		p.Remedy = Advise("a node of another cluster answers at its address; if that node belongs here, %s and --bootstrap-expect", resetAdvice)
	default:
		p.Remedy = Advise("restart it; if it is running, check that the other nodes can reach its peer port %s", c.State.Nodes[id].PeerAddr)
	}
	c.addOutage(c.withRemoval(p, id), c.outages[p.Subject])
}

// faultTolerance returns how many more voters can fail without losing quorum.
func faultTolerance(st raftstore.Status) int {
	reachable := 0
	for _, id := range st.Voters {
		if !slices.Contains(st.Unreachable, id) {
			reachable++
		}
	}
	return reachable - (len(st.Voters)/2 + 1)
}

// withRemoval adds the removal of an unreachable node as an alternative remedy, with FORCE if the removal requires it. It adds
// nothing while one of the node's servers responds: the machine is not lost, and the removal would stop that server.
func (c *collector) withRemoval(p Problem, id string) Problem {
	force := c.State.Settings.Text("on-quorum-loss") == "serve"
	for _, m := range c.State.Fleet.Servers {
		if m.Node != id || m.Phase != topology.ServerMember {
			continue
		}
		if c.Servers[m.Addr].State.Alive() {
			p.Evidence = append(p.Evidence, fmt.Sprintf("its server %s still responds, so its machine is running", m.Addr))
			return p
		}
		if c.State.Groups[m.Group].Master == m.Addr {
			force, p.Evidence = true, append(p.Evidence, fmt.Sprintf("it has the master of group %d", m.Group))
		}
	}
	p.Remedy = p.Remedy.Or(ifMachineLost, forceIf(force && !c.State.Fleet.Awaits(id), Cmd("CODIS.NODE", "REMOVE", id)))
	return p
}

func forceIf(force bool, c Command) Command {
	if force {
		return append(c, "FORCE")
	}
	return c
}

// protection warns about members through which clients can bypass authentication.
func (c *collector) protection() {
	required := c.State.Protection()
	for _, id := range slices.Sorted(maps.Keys(c.State.Nodes)) {
		n := c.State.Nodes[id]
		switch missing := strings.Join(n.Protection.Lacks(required), " and "); {
		case missing == "":
		case n.Protection.Waived:
			c.add(Problem{Level: LevelNotice, Code: "node-unprotected", Subject: Node(id),
				Cause:  fmt.Sprintf("node %s (%s) lacks %s, which --allow-unprotected permits", id, n.Addr, missing),
				Remedy: Advise("make sure that only trusted clients reach it")})
		default:
			c.add(Problem{Level: LevelCritical, Code: "node-unprotected", Subject: Node(id),
				Cause:  fmt.Sprintf("node %s (%s) lacks %s, so clients can bypass the authentication of the other nodes", id, n.Addr, missing),
				Remedy: Advise("configure it like them, or start it with --allow-unprotected")})
		}
	}
}

// leaseless reports whether this node has no lease. It may then have missed a promotion, so it cannot judge the servers' roles.
func (c *collector) leaseless() bool {
	return c.Status.Joined && !c.Status.Removed && c.Status.LeaseLeft <= 0
}

// leases warns about this node's lease and, on the leader, about nodes whose lease is not renewed.
func (c *collector) leases() {
	st, loss, limit := c.Status, c.State.Settings.Text("on-quorum-loss"), c.State.Settings.Duration("lease")
	if c.leaseless() {
		effect, level := "rejects all data commands", LevelCritical
		switch loss {
		case "reads":
			effect = "serves only reads, which may be stale"
		case "serve":
			effect, level = "keeps serving with a possibly stale topology", LevelDegraded
		}
		c.add(Problem{Level: level, Code: "no-lease", Subject: Node(st.ID),
			Cause: fmt.Sprintf("node %s has no lease, so it %s (on-quorum-loss %s)", st.ID, effect, loss), Remedy: Advise("it gets one when %s", leaseNeeds(st))})
	}
	for _, id := range slices.Sorted(maps.Keys(st.Nodes)) {
		n, unreachable := st.Nodes[id], slices.Contains(st.Unreachable, id)
		name := fmt.Sprintf("node %s (%s)", id, c.State.Nodes[id].Addr)
		switch {
		case c.reportsDisk(id):
			c.disk(id, n.Disk)
		case n.Fenced && n.Age <= limit && !unreachable:
			c.add(Problem{Level: LevelDegraded, Code: "node-behind", Subject: Node(id),
				Cause: name + " lost its lease because it has not adopted the current slot table", Remedy: Advise("check its log and disk, or restart it")})
		case c.State.Nodes[id].ID == "", unreachable && loss != "serve": // already reported as node-unreachable
		case n.Age > limit:
			effect := "migrations wait until its lease expires"
			if loss == "serve" {
				effect = "it may still be serving (on-quorum-loss serve), which blocks all migrations"
			}
			c.addOutage(c.withRemoval(Problem{Level: LevelDegraded, Code: "node-silent", Subject: Node(id),
				Cause:    fmt.Sprintf("%s has not renewed its lease for %s", name, n.Age.Round(time.Second)),
				Evidence: []string{effect}, Remedy: Advise("restart it")}, id), c.outages[Node(id)])
		case !unreachable && n.Acked > 0 && changesSince(c.State, n.Acked) > maxBehind:
			c.add(Problem{Level: LevelDegraded, Code: "node-behind", Subject: Node(id),
				Cause: fmt.Sprintf("%s renews its lease but uses topology epoch %d instead of %d", name, n.Acked, c.State.Epoch), Remedy: Advise("check its log and disk")})
		}
	}
}

// leaseNeeds returns the condition under which a node without a lease will get one.
func leaseNeeds(st raftstore.Status) string {
	if st.DiskError != nil {
		return "it can write its Raft log again"
	}
	if st.LeaderID == st.ID {
		return "a majority of the voters stores its log entries"
	}
	return "it reaches a leader that has a quorum"
}

// changesSince counts the history entries after an epoch. The difference of epochs would be too large, because they
// are indexes of the Raft log, which also has other entries.
func changesSince(s *topology.State, epoch uint64) int {
	n := 0
	for _, c := range s.History {
		if c.Epoch > epoch {
			n++
		}
	}
	return n
}
