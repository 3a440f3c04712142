package failover

import (
	"cmp"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/raftstore/topology"
)

// linkTimeout is how long a replica's link may be down before its master address and credentials are set again.
const linkTimeout = 10 * time.Second

// eventWindow is the maximum age at which a completed synchronization or a blocking command is still recorded in the history.
const eventWindow = 5 * time.Second

// maintainRoles keeps the servers in their configured roles. It ignores probes that predate the group's current epoch.
func (d *decision) maintainRoles() {
	m := d.master
	if m.State.Alive() && m.Role == redis.RoleMaster && m.RunID == d.recorded.RunID {
		d.guarded() // needs no fresh probe, because the step queries the servers itself
	}
	if m.Failures == 0 && (d.g.Promoted != 0 || hasHeartbeat(d.s, d.g) || d.s.Format >= topology.IdentityFormat) {
		d.add(action{step: stepHeartbeat, addr: d.g.Master, input: d.membership()}) // also needs no fresh probe
	}
	if !m.At.After(d.o.since) || !m.State.Alive() || m.State == probe.StateDenied || m.State == probe.StateBusy || m.State == probe.StateLoading {
		return
	}
	switch {
	case m.Role == redis.RoleReplica:
		d.handleDemotedMaster()
		return
	case m.Role != redis.RoleMaster:
		return
	case m.RunID != d.recorded.RunID || m.ReplID != d.recorded.ReplID:
		d.record(m)
		return // replicas are compared with the recorded master
	}
	d.checkSettings()
	d.handOver()
	for _, server := range d.g.Servers {
		if h := d.o.seen[server.Addr]; server.Addr != d.g.Master && h.At.After(d.o.since) &&
			(h.State == probe.StateUp || h.State == probe.StateSyncing) && h.RunID != "" {
			d.maintainReplica(h)
		}
	}
}

// noteBlocked records the command that recently blocked a server.
func (d *decision) noteBlocked(h probe.Health) {
	if d.o.now.Sub(h.Blocked.Seen) < eventWindow {
		d.add(action{step: stepNote, addr: h.Addr + " blocked", level: slog.LevelWarn, reason: fmt.Sprintf("server %s was blocked by %s", h.Addr, h.Blocked)})
	}
}

// checkSettings raises notices for missing permissions, Sentinels, and replica settings that differ from the master's.
func (d *decision) checkSettings() {
	for _, server := range d.g.Servers {
		h := d.o.seen[server.Addr]
		d.noteBlocked(h)
		for _, text := range limitations(server.Addr, h.Capabilities) {
			d.notice("server-limits", server.Addr, "%s", text)
		}
		for _, text := range sentinelWarnings(server.Addr, h.Capabilities) {
			d.notice("sentinel", server.Addr, "%s", text)
		}
		if server.Addr != d.g.Master {
			for _, text := range differences(server.Addr, h.Capabilities, d.g.Master, d.master.Capabilities) {
				d.notice("replica-differs", server.Addr, "%s", text)
			}
		}
	}
}

// maintainReplica plans the steps for a server that should be a replica.
func (d *decision) maintainReplica(h probe.Health) {
	fork, site := forkOf(d.g, h.Addr), d.g.Servers[indexOf(d.g, h.Addr)].Site
	switch {
	case h.RunID == d.master.RunID:
		d.raise(Alarm{Code: "server-twice", Server: h.Addr, Text: fmt.Sprintf("%s and its master %s are the same server", h.Addr, d.g.Master)}.
			WithChoice("", forceCommand("DETACH", d.g.ID, h.Addr)))
	case d.awaitsBound(fork, h), !h.LinkUp && d.o.resting(h, d.o.now):
	case site != d.s.Nodes[d.o.leader].Site && site == d.s.Sites.FormerServing(): // the old site's nodes may still use it
	case h.Role == redis.RoleMaster:
		d.follow(h.Addr, fork, "it reports the master role")
	case h.MasterAddr == nowhere:
		d.follow(h.Addr, fork, "its replication was suspended")
	case !d.follows(h):
		d.follow(h.Addr, fork, "it replicates from "+h.MasterAddr)
	case h.LinkUp && !d.master.At.Before(h.At) && h.ReplID != d.master.ReplID && h.ReplID != d.master.ReplID2:
		d.follow(h.Addr, fork, "its master's address has led it to another server")
	case !h.LinkUp && (fork != nil || d.o.servers[h.Addr].rejoin.held(d.g, h.RunID)):
		d.follow(h.Addr, fork, "it may have writes that the master lacks")
	case !h.LinkUp && d.g.Remote(h.Addr):
		d.follow(h.Addr, nil, "its link to the master's site was down")
	case !h.LinkUp && !h.Syncing && h.LinkDownFor > linkTimeout:
		d.follow(h.Addr, nil, fmt.Sprintf("its replication link has been down for %v", h.LinkDownFor))
	case fork != nil:
		d.add(action{step: stepForget, addr: h.Addr, fork: fork, reason: h.Addr + " became a replica before it could be inspected"})
	case h.LinkUp:
		d.record(h) // a recorded process has been in sync; see criteria.runIDs
		d.repair(h)
		d.lock(h)
		if d.o.now.Sub(h.Synced) < eventWindow {
			d.add(action{step: stepNote, addr: h.Addr, reason: fmt.Sprintf("server %s finished synchronizing with its master %s and is in sync", h.Addr, d.g.Master)})
		}
	}
}

// follows reports whether a replica replicates from the group's master, under any of its addresses.
func (d *decision) follows(h probe.Health) bool {
	if h.LinkUp && indexOf(d.g, h.MasterAddr) < 0 { // a chained replica also has the master's replication ID
		return h.Follows == d.g.Master || h.ReplID == d.master.ReplID
	}
	return h.MasterAddr == d.g.Master
}

// reportHeld raises the alarms of servers that must not connect to the master.
func (d *decision) reportHeld() {
	for _, server := range d.g.Servers {
		h, j := d.o.seen[server.Addr], d.o.servers[server.Addr].rejoin
		if j.alarm != nil && j.held(d.g, h.RunID) && h.State.Alive() && !(h.LinkUp && h.Follows == d.g.Master) {
			d.raise(*j.alarm)
		}
	}
}

// forkOf returns the latest divergence point of a former master; nil if there is none.
func forkOf(g topology.Group, addr string) *topology.Fork {
	for i := len(g.Forks) - 1; i >= 0; i-- {
		if g.Forks[i].Addr == addr {
			return &g.Forks[i]
		}
	}
	return nil
}

// handleDemotedMaster handles a master that an external client has turned into a replica. Its role is restored if it still has the
// group's data.
func (d *decision) handleDemotedMaster() {
	m := d.master
	if d.mayHaveSuccessor() {
		return
	}
	if d.hasGroupData(m) && (!m.Syncing || m.ReplID == d.recorded.ReplID) {
		d.add(action{step: stepMaster, addr: d.g.Master, reason: "an external client made it a replica of " + m.MasterAddr})
		return
	}
	if p := readiness(d.s, d.g, d.o); p.Possible {
		d.promote(action{step: stepBegin, kind: topology.PromotionFailover, addr: p.Candidate,
			reason: fmt.Sprintf("an external client made the master a replica of %s, which replaced the group's data", m.MasterAddr)})
		return
	}
	d.raise(d.offerPromotion("if its current data is wrong", Alarm{Code: "master-role", Server: d.g.Master,
		Text:   fmt.Sprintf("an external client made its master %s a replica of %s, so it rejects writes and its data may have been replaced", d.g.Master, m.MasterAddr),
		Advice: fmt.Sprintf("to continue with its current data, run REPLICAOF NO ONE on %s", d.g.Master)}))
}

// record plans an update of a server's recorded process, if that has changed.
func (d *decision) record(h probe.Health) {
	at := indexOf(d.g, h.Addr)
	was := d.g.Servers[at]
	server := was
	server.RunID, server.ReplID, server.Version = h.RunID, h.ReplID, cmp.Or(h.Version, was.Version)
	if d.s.Format >= 5 && h.Known {
		server.Databases = h.Databases
	}
	if server == was {
		return
	}
	event := ""
	if was.RunID != "" && was.RunID != h.RunID {
		event = fmt.Sprintf("its replica %s has restarted and is replicating from the master", h.Addr)
	}
	d.add(action{step: stepRecord, addr: h.Addr, server: server, reason: event})
}

// hasGroupData reports whether a server's data belongs to the group: it has the recorded replication ID, or it replicates from a
// group member that was promoted manually.
func (d *decision) hasGroupData(h probe.Health) bool {
	return h.ReplID == d.recorded.ReplID || h.ReplID2 == d.recorded.ReplID ||
		slices.ContainsFunc(membersOf(d.g, d.o.seen), func(other member) bool {
			return other.ReplID == h.ReplID && other.ReplID2 == d.recorded.ReplID
		})
}

// offerPromotion extends an alarm with each replica's key count and with the command that promotes the newest replica. It skips
// replicas with foreign data, and empty replicas if the master had keys.
func (d *decision) offerPromotion(condition string, a Alarm) Alarm {
	var ranks []rank
	rule := criteriaFor(d.s, d.g, d.o.seen, outage{now: d.o.now})
	for _, other := range membersOf(d.g, d.o.seen) {
		h := d.o.seen[other.addr]
		if f := d.o.servers[other.addr].foreign; other.addr == d.g.Master || other.checkEligible(criteria{force: true}) != nil || f.runID != "" && f.runID == h.RunID {
			continue
		}
		a = a.WithEvidence(fmt.Sprintf("%s: %d keys", other.addr, h.Keys))
		if h.Keys > 0 || h.Keys == 0 && d.master.Keys == 0 {
			ranks = append(ranks, rankProbed(h, rule))
		}
	}
	if ranks == nil {
		return a
	}
	return a.WithChoice(condition, forceCommand("PROMOTE", d.g.ID, slices.MaxFunc(ranks, rank.compare).addr))
}
