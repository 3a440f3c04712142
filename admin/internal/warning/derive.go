package warning

import (
	"slices"
	"time"

	"codis/migrate/failover"
	"codis/migrate/probe"
	"codis/raftstore"
	"codis/raftstore/topology"
	"codis/router/affinity"
)

// Observation is the input from which warnings are derived.
type Observation struct {
	State  *topology.State
	Status raftstore.Status
	// Now is the time of the observation.
	Now time.Time
	// Servers holds the probe results by address. Missing servers have an unknown state.
	Servers map[string]probe.Health
	// PeerSecret is set if a cluster secret protects the peer port.
	PeerSecret bool
	// Prospects holds the failover readiness by group ID. It may be nil.
	Prospects map[int]failover.Prospect
	// Alarms are the groups' alarms. Only the leader has them.
	Alarms []failover.Alarm
	// Errors are this node's client error rates, or all nodes' on the leader.
	Errors []ErrorRate
	// TLSErrors holds, by node ID, the reason why a node's backend TLS files are unusable, or "" if they are valid.
	TLSErrors map[string]string
	// ReloadErrors holds, by node ID, the reason why a node's last reload failed, or "" if it succeeded.
	ReloadErrors map[string]string
	// Certificates holds the expiry time of each node's TLS certificate, by node ID.
	Certificates map[string]time.Time
	// Fleet holds the warnings about server placement and managed servers.
	Fleet []Warning
	// Kept is the number of kept copies, by node ID.
	Kept map[string]int
	// Nodes holds the nodes' reports by ID. It supersedes TLSErrors, ReloadErrors, Kept and Secrets.Outdated.
	Nodes map[string]NodeReport
	// Secrets describes the rotations.
	Secrets Secrets
	// Skew is the load of the automatic co-location rules. Only the leader has it.
	Skew *Skew
	// RuleFits returns why a suggested rule cannot be added, or "". known is false until the leader has checked it. It must not block,
	// and may be nil.
	RuleFits func(affinity.Suggestion) (obstacle string, known bool)
	// Contents describes the data of the groups that lack memory, by ID. Only the leader has it.
	Contents map[int]Contents
	// Held is the pause duration of each batch, by epoch.
	Held map[uint64]time.Duration
}

// Derive returns the warnings of an observation, most severe first.
func Derive(obs Observation) []Warning {
	c := &collector{Observation: obs, outages: outagesOf(obs), owned: SlotsPerGroup(obs.State)}
	c.raft()
	c.nodes()
	c.leases()
	c.nodeReports()
	c.certificates()
	c.protection()
	c.secrets()
	c.jobs()
	c.slots()
	c.groups()
	c.alarms()
	for _, w := range obs.Fleet {
		w.Machine = c.outages[w.Subject]
		c.list = append(c.list, w)
	}
	c.sites()
	c.refusals()
	c.suggestions()
	c.skew()
	c.backup()
	if !obs.PeerSecret {
		c.add(Problem{Level: LevelNotice, Code: "no-secret", Subject: Cluster(),
			Cause: "the peer port has no secret, so all nodes must run on this machine", Remedy: Advise("start every node with the same --secret")})
	}
	for i, w := range c.list {
		c.list[i].Host = hostOfMachine(obs.State, w.Machine)
	}
	return finish(c.list)
}

// collector is the working state of Derive.
type collector struct {
	Observation
	outages outages
	// owned is the number of slots by group ID.
	owned map[int]int
	list  []Warning
}

func (c *collector) add(p Problem) { c.addOutage(p, "") }

// addOutage adds a problem and attributes it to an unreachable machine, unless machine is empty.
func (c *collector) addOutage(p Problem, machine string) {
	if c.Status.LeaderID == "" && len(p.Remedy.Commands)+len(p.Remedy.Alternatives) > 0 { // admin commands fail without a leader
		p.Remedy = Remedy{Advice: joinNonEmpty("; ", p.Remedy.Advice, "admin commands require a leader")}
	}
	w := p.Warning()
	w.Machine = machine
	c.list = append(c.list, w)
}

// Merge combines a follower's warnings with the leader's, and sorts the result. If both report a problem, the leader's
// version wins, because only the leader has the alarms and knows which nodes are unreachable.
func Merge(local, leader []Warning) []Warning {
	merged := slices.Clone(leader)
	for _, w := range local {
		if reportedBy(leader, local, w) {
			continue
		}
		if w.Code == "server-down" { // never suggest abandoning a server that the leader reaches
			w = w.withRemedy(Advise("the leader does not report this; if it persists, check the network between the queried node and the server"))
		}
		merged = append(merged, w)
	}
	return finish(merged)
}

// reportedBy reports whether the leader also reports the local warning w. Warnings from an older leader have no subject, so they
// are matched by code: w counts as reported if the leader has at least as many warnings with that code as this node.
func reportedBy(leader, local []Warning, w Warning) bool {
	surplus := 0
	for _, l := range leader {
		if l.Code == w.Code && l.Subject == w.Subject && l.Subject != (Subject{}) {
			return true
		}
		if l.Code == w.Code && l.Subject == (Subject{}) {
			surplus++
		}
	}
	for _, l := range local {
		if l.Code == w.Code {
			surplus--
		}
	}
	return surplus >= 0
}

// heldBack lists the warning codes for a replica that the leader deliberately keeps from replicating.
var heldBack = []string{"foreign-data", "resync-blocked", "replica-incompatible", "sync-failing"}

// finish drops warnings that merely follow from a replica being held back, and sorts the rest, most severe first.
func finish(list []Warning) []Warning {
	explained := map[Subject]bool{}
	for _, w := range list {
		explained[w.Subject] = explained[w.Subject] || slices.Contains(heldBack, w.Code)
	}
	list = slices.DeleteFunc(list, func(w Warning) bool {
		return explained[w.Subject] && (w.Code == "replica-role" || w.Code == "replica-link" || w.Code == "server-syncing")
	})
	slices.SortStableFunc(list, func(a, b Warning) int { return b.Level.rank() - a.Level.rank() })
	return list
}

// because puts a reason in parentheses, if there is one.
func because(reason string) string {
	if reason == "" {
		return ""
	}
	return " (" + reason + ")"
}
