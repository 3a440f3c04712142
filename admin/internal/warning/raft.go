package warning

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"codis/raftstore"
	"codis/raftstore/topology"
)

const (
	// leaderContactLimit is the time without contact with the leader that triggers a warning.
	leaderContactLimit = 5 * time.Second
	// unconfirmedAfter is the commit delay that triggers a warning. The leader stops granting leases at the same time.
	unconfirmedAfter = 8 * time.Second
)

// resetAdvice explains how to rejoin a node without touching the data of its servers.
const resetAdvice = "stop it, run codis node reset --dir DIR --yes on its machine, and start it with --join"

// raft warns about the quorum as this node sees it.
func (c *collector) raft() {
	st := c.Status
	if st.Removed {
		c.add(Problem{Level: LevelDegraded, Code: "removed", Subject: Node(st.ID),
			Cause:  fmt.Sprintf("node %s was removed from the cluster and receives no topology updates", st.ID),
			Remedy: Advise("leave it stopped, or to rejoin, %s", resetAdvice)})
	} else if !st.Joined {
		c.add(Problem{Level: LevelDegraded, Code: "joining", Subject: Node(st.ID),
			Cause:  fmt.Sprintf("node %s is not a member yet, so its topology may be stale or empty", st.ID),
			Remedy: Advise("its log shows what it is waiting for")})
	}
	if st.DiskError != nil {
		c.disk(st.ID, st.DiskError.Error())
	}
	if format := c.State.Format; c.State.ClusterID != "" && format < topology.StateFormat {
		c.add(Problem{Level: LevelNotice, Code: "upgrade", Subject: Cluster(),
			Cause:  fmt.Sprintf("the cluster uses storage format %d, and this node supports %d", format, topology.StateFormat),
			Remedy: Advise("new features become available once every node is upgraded; CODIS.NODES shows their versions")})
	}
	if st.LeaderID == "" {
		level := LevelDegraded
		if st.Joined && st.LeaseLeft <= 0 && c.State.Settings.Text("on-quorum-loss") != "serve" {
			level = LevelCritical // no-leader causes no-lease, so it must sort first
		}
		c.add(Problem{Level: level, Code: "no-leader", Subject: Cluster(),
			Cause:  "there is no leader: changes are impossible, and nodes stop serving data when their leases expire (setting on-quorum-loss)",
			Remedy: Advise("%s", LeaderHint(st))})
	} else if st.LastContact > leaderContactLimit {
		c.add(Problem{Level: LevelDegraded, Code: "leader-silent", Subject: Node(st.ID),
			Cause:  fmt.Sprintf("node %s has had no contact with the leader %s for %s, so its topology may be stale", st.ID, st.LeaderID, st.LastContact.Round(time.Second)),
			Remedy: Advise("check the network between their peer ports")})
	}
	if st.LeaderID == st.ID {
		c.unconfirmed()
	}
	c.voters()
}

func (c *collector) voters() {
	notice := func(code, cause, advice string) {
		c.add(Problem{Level: LevelNotice, Code: code, Subject: Cluster(), Cause: cause, Remedy: Remedy{Advice: advice}})
	}
	switch voters := len(c.Status.Voters); {
	case voters == 1:
		notice("voters-few", "there is only one voter: losing its disk loses the topology", "for high availability, add two nodes with codis join or codis start --join")
	case voters == 2:
		notice("voters-few", "there are only 2 voters: if either fails, quorum is lost", "add a third node with codis join or codis start --join")
	case voters > 0 && voters%2 == 0:
		notice("voters-even", fmt.Sprintf("the number of voters is even: %d voters tolerate the loss of %d, the same as %d", voters, (voters-1)/2, voters-1), "add or remove a node")
	}
	waiting := slices.DeleteFunc(slices.Clone(c.Status.Nonvoters), func(id string) bool { return c.State.Nodes[id].Site != c.State.Sites.Primary })
	if len(c.Status.Voters) < topology.MaxVoters && len(waiting) > 0 {
		notice("nonvoters", "not voting yet: "+sortedList(waiting), "they become voters when they have caught up")
	}
}

func sortedList(ids []string) string { return strings.Join(slices.Sorted(slices.Values(ids)), ", ") }

// LeaderHint explains how to restore a quorum, and names the missing voters.
func LeaderHint(st raftstore.Status) string {
	if st.DiskError != nil {
		return fmt.Sprintf("node %s cannot write to its disk (%v): free some space", st.ID, st.DiskError)
	}
	if len(st.Voters) == 0 {
		return "start the other nodes"
	}
	need := fmt.Sprintf("a majority (%d of %d) of the voters %s must be running and reach each other's peer ports", len(st.Voters)/2+1, len(st.Voters), sortedList(st.Voters))
	return joinNonEmpty("; ", need, strings.Join(laggards(st), "; "), "if they are permanently lost, see codis recover --help")
}

// unconfirmed warns on the leader about stalled commits and failing voter disks.
func (c *collector) unconfirmed() {
	st := c.Status
	if st.Unconfirmed > unconfirmedAfter {
		c.add(Problem{Level: LevelDegraded, Code: "unconfirmed", Subject: Cluster(),
			Cause: fmt.Sprintf("leader %s has been unable to commit to a majority (%d of %d) of the voters for %s, so changes fail and leases expire",
				st.ID, len(st.Voters)/2+1, len(st.Voters), st.Unconfirmed.Round(time.Second)),
			Evidence: laggards(st), Remedy: Advise("check the voters' logs and disks")})
	}
	for _, l := range st.Laggards {
		if !l.Silent && l.Why != "" && l.ID != st.ID && !c.reportsDisk(l.ID) {
			c.disk(l.ID, l.Why)
		}
	}
}

func (c *collector) disk(id, why string) {
	c.add(Problem{Level: LevelDegraded, Code: "disk", Subject: Node(id),
		Cause:  fmt.Sprintf("node %s cannot write its Raft log and gets no lease: %s", id, why),
		Remedy: Advise("free some space or repair the disk, and the node recovers automatically")})
}

// reportsDisk reports whether another running node has reported a disk failure to the leader.
func (c *collector) reportsDisk(id string) bool {
	n := c.Status.Nodes[id]
	return id != c.Status.ID && n.Disk != "" && n.Age <= c.State.Settings.Duration("lease")
}

// laggards describes the voters that delay commits.
func laggards(st raftstore.Status) (list []string) {
	for _, l := range st.Laggards {
		switch {
		case l.Silent:
			list = append(list, "node "+l.ID+" is unreachable"+because(l.Why))
		case l.Why != "":
			list = append(list, "node "+l.ID+" cannot write to its disk"+because(l.Why))
		default:
			list = append(list, "node "+l.ID+" is not storing log entries, see its log")
		}
	}
	return list
}
