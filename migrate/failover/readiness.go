package failover

import (
	"fmt"
	"time"

	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/raftstore/topology"
)

// Prospect is a group's failover readiness: whether its master would be replaced if it failed now.
type Prospect struct {
	Possible bool
	// Candidate is the server that would be promoted. If Possible is false, it is a server that an operator could promote, or
	// empty.
	Candidate string
	// Why describes what blocks a failover, or names the candidate if nothing does.
	Why string
}

// Prospects returns the failover readiness of every group, by group ID, according to this node's probes. It applies the same
// criteria as a real failover, but ignores votes.
func Prospects(s *topology.State, seen map[string]probe.Health, now time.Time) map[int]Prospect {
	all := make(map[int]Prospect, len(s.Groups))
	for id, g := range s.Groups {
		all[id] = readiness(s, g, view{seen: seen, now: now})
	}
	return all
}

func readiness(s *topology.State, g topology.Group, o view) Prospect {
	best, ok := choose(g, membersOf(g.Local(), o.seen), criteriaFor(s, g, o.seen, outage{now: o.now}))
	interval := s.Settings.Duration("failover-interval")
	next := time.UnixMilli(g.FailoverAt).Add(interval).Sub(o.now)
	switch {
	case g.Promotion != nil:
		return Prospect{Why: fmt.Sprintf("the promotion of %s is in progress", g.Promotion.To)}
	case !ok:
		return Prospect{Why: best.String()}
	case !s.Settings.Bool("failover"):
		return Prospect{Candidate: best.addr, Why: "the failover setting is no"}
	case g.FailoverAt != 0 && next > 0 && next <= 2*interval && mayBeRunning(g, o.seen): // a longer wait can only come from clock skew, and is ignored
		return Prospect{Candidate: best.addr, Why: fmt.Sprintf("the group's last failover was less than %s ago (failover-interval), and the next is allowed in %s", interval, max(time.Second, next.Round(time.Second)))}
	}
	return Prospect{Possible: true, Candidate: best.addr, Why: "to " + best.addr}
}

// mayBeRunning reports whether a master that does not reply may only be busy or cut off. Its successor could then fail in the same way.
func mayBeRunning(g topology.Group, seen map[string]probe.Health) bool {
	master := seen[g.Master]
	return master.Contact == probe.ContactAccepted || master.Failures > 0 && StillReplicating(g, seen) != ""
}

// StillReplicating returns a replica that has received data from the master after this node found the master down, or "".
func StillReplicating(g topology.Group, seen map[string]probe.Health) string {
	return fedSince(g, seen, seen[g.Master].Since)
}

func fedSince(g topology.Group, seen map[string]probe.Health, since time.Time) string {
	for _, server := range g.Servers {
		h := seen[server.Addr]
		received := h.At.Add(-h.IdleFor - time.Second) // IdleFor is rounded down to seconds
		if h.State == probe.StateUp && h.LinkUp && h.MasterAddr == g.Master && received.After(since) {
			return server.Addr
		}
	}
	return ""
}

// outage is the current time and a lower bound on the master's downtime.
type outage struct {
	now      time.Time
	downtime time.Duration
}

// criteriaFor derives the criteria for a group's promotion candidates from the state and the probes.
func criteriaFor(s *topology.State, g topology.Group, seen map[string]probe.Health, down outage) criteria {
	master, recorded := seen[g.Master], g.Servers[indexOf(g, g.Master)]
	down.downtime = max(down.downtime, downtime(master, recorded, down.now))
	r := criteria{replID: recorded.ReplID, migrated: g.Migrated, maxLinkDown: down.downtime + s.Settings.Duration("failover-max-link-down"), lastOffset: -1, runIDs: map[string]string{}, caps: map[string]redis.Capabilities{},
		durability: s.Settings.Int("durability-replicas"), diverged: g.Diverged, clock: master.Clock, volatile: master.Durable == redis.DurableNo}
	for _, server := range g.Servers {
		r.runIDs[server.Addr], r.caps[server.Addr] = server.RunID, seen[server.Addr].Capabilities
		if seen[server.Addr].Unfit() != "" {
			r.unfit = append(r.unfit, server.Addr)
		}
	}
	if run, ok := master.Run(recorded.RunID); ok && run.ReplID == recorded.ReplID {
		r.lastOffset = run.Offset
	}
	// Clock skew can make the difference negative.
	if o := g.Origin; o != nil && down.now.Sub(time.UnixMilli(o.At)).Abs() <= r.maxLinkDown {
		r.origin = o
	}
	return r
}

func membersOf(g topology.Group, seen map[string]probe.Health) []member {
	members := make([]member, 0, len(g.Servers))
	for _, server := range g.Servers {
		h := seen[server.Addr]
		h.Addr = server.Addr
		members = append(members, memberOf(h))
	}
	return members
}

// masters returns the masters of the groups that own slots.
func masters(s *topology.State) []string {
	owns := map[int]bool{}
	for _, slot := range s.Slots {
		owns[slot.Group] = true
	}
	var list []string
	for id, g := range s.Groups {
		if owns[id] {
			list = append(list, g.Master)
		}
	}
	return list
}

// indexOf returns the index of a server in a group, or -1.
func indexOf(g topology.Group, addr string) int {
	for i, server := range g.Servers {
		if server.Addr == addr {
			return i
		}
	}
	return -1
}

// downtime returns how long the recorded master process has been unreachable or replaced by another process.
func downtime(master probe.Health, recorded topology.Server, now time.Time) time.Duration {
	unreachable := master.Silence(now)
	if run, ok := master.Run(recorded.RunID); ok && master.RunID != recorded.RunID && !run.At.IsZero() {
		return max(unreachable, now.Sub(run.At))
	}
	return unreachable
}
