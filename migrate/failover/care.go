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

// linkTimeout is how long a replica may be without a link before it is ordered again
// who its master is, and how to log in.
const linkTimeout = 10 * time.Second

// syncedNews is for how long it is reported that a replica has copied all of its
// master's data, or what has blocked a server.
const syncedNews = 5 * time.Second

// care keeps the servers in the roles that the table gives them. It ignores what was
// seen before the group got its present epoch.
func (d *decision) care() {
	m := d.master
	if m.State.Alive() && m.Role == redis.RoleMaster && m.RunID == d.recorded.RunID {
		d.guarded() // this may come first: the action itself asks the servers who they are
	}
	if m.Failures == 0 && (d.g.Promoted != 0 || hasHeartbeat(d.s, d.g) || d.s.Format >= topology.IdentityFormat) {
		d.add(action{step: stepKey, addr: d.g.Master}) // this one, too
	}
	if !m.At.After(d.o.since) || !m.State.Alive() || m.State == probe.StateDenied || m.State == probe.StateBusy || m.State == probe.StateLoading {
		return
	}
	switch {
	case m.Role == redis.RoleReplica:
		d.masterFollows()
		return
	case m.Role != redis.RoleMaster:
		return
	case m.RunID != d.recorded.RunID || m.ReplID != d.recorded.ReplID:
		d.record(m)
		return // replicas are compared with what is recorded
	}
	d.compare()
	for _, server := range d.g.Servers {
		if h := d.o.seen[server.Addr]; server.Addr != d.g.Master && h.At.After(d.o.since) &&
			(h.State == probe.StateUp || h.State == probe.StateSyncing) && h.RunID != "" {
			d.careFor(h)
		}
	}
}

// blocked notes which command kept a server from answering.
func (d *decision) blocked(h probe.Health) {
	if d.o.now.Sub(h.Blocked.Seen) < syncedNews {
		d.add(action{step: stepNote, addr: h.Addr + " blocked", level: slog.LevelWarn, reason: fmt.Sprintf("server %s was blocked by %s", h.Addr, h.Blocked)})
	}
}

// compare shows what the group's servers forbid, and what they have set otherwise than the master.
func (d *decision) compare() {
	for _, server := range d.g.Servers {
		h := d.o.seen[server.Addr]
		d.blocked(h)
		for _, text := range doubts(server.Addr, h.Capabilities) {
			d.notice("server-limits", server.Addr, "%s", text)
		}
		for _, text := range watched(server.Addr, h.Capabilities) {
			d.notice("sentinel", server.Addr, "%s", text)
		}
		if server.Addr != d.g.Master {
			for _, text := range differences(server.Addr, h.Capabilities, d.g.Master, d.master.Capabilities) {
				d.notice("replica-differs", server.Addr, "%s", text)
			}
		}
	}
}

// careFor looks after a server that should be a replica.
func (d *decision) careFor(h probe.Health) {
	fork := forkOf(d.g, h.Addr)
	switch {
	case h.RunID == d.master.RunID:
		d.raise(Alarm{Code: "server-twice", Server: h.Addr, Text: fmt.Sprintf("%s and its master %s are the same server", h.Addr, d.g.Master)}.
			WithChoice("", forceCommand("DETACH", d.g.ID, h.Addr)))
	case d.boundFirst(fork, h):
	case h.Role == redis.RoleMaster:
		d.add(action{step: stepFollow, addr: h.Addr, fork: fork, reason: "it reports the master role"})
	case h.MasterAddr == nowhere:
		d.add(action{step: stepFollow, addr: h.Addr, fork: fork, reason: "its replication was suspended"})
	case !d.follows(h):
		d.add(action{step: stepFollow, addr: h.Addr, fork: fork, reason: "it replicates from " + h.MasterAddr})
	case !h.LinkUp && (fork != nil || d.o.rejoins[h.Addr].held(d.g, h.RunID)):
		d.add(action{step: stepFollow, addr: h.Addr, fork: fork, reason: "it may have writes that the master lacks"})
	case !h.LinkUp && !h.Syncing && h.LinkDownFor > linkTimeout:
		d.add(action{step: stepFollow, addr: h.Addr, reason: fmt.Sprintf("its replication link has been down for %v", h.LinkDownFor)})
	case fork != nil:
		d.add(action{step: stepForget, addr: h.Addr, fork: fork, reason: h.Addr + " became a replica before it could be inspected"})
	case h.LinkUp:
		d.record(h) // in step with the master: see rule.runs
		d.repair(h)
		if d.o.now.Sub(h.Synced) < syncedNews {
			d.add(action{step: stepNote, addr: h.Addr, reason: fmt.Sprintf("server %s finished synchronizing with its master %s and is in sync", h.Addr, d.g.Master)})
		}
	}
}

// follows says whether a replica follows the group's master, by whatever address the
// replica knows it.
func (d *decision) follows(h probe.Health) bool {
	if h.LinkUp && indexOf(d.g, h.MasterAddr) < 0 { // a replica of a replica has the master's replication ID, too
		return h.Follows == d.g.Master || h.ReplID == d.master.ReplID
	}
	return h.MasterAddr == d.g.Master
}

// holds raises the alarms of the servers that must not connect to the master.
func (d *decision) holds() {
	for _, server := range d.g.Servers {
		h, j := d.o.seen[server.Addr], d.o.rejoins[server.Addr]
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

// masterFollows handles a master that someone has made a replica. It becomes the master
// again if its data is still the group's.
func (d *decision) masterFollows() {
	m := d.master
	if d.ofGroup(m) && (!m.Syncing || m.ReplID == d.recorded.ReplID) {
		d.add(action{step: stepMaster, addr: d.g.Master, reason: "an external client made it a replica of " + m.MasterAddr})
		return
	}
	if p := prospect(d.s, d.g, d.o); p.Possible {
		d.add(action{step: stepBegin, kind: topology.PromotionFailover, addr: p.Candidate,
			reason: fmt.Sprintf("an external client made the master a replica of %s, which replaced the group's data", m.MasterAddr)})
		return
	}
	d.raise(d.offerPromotion("if its current data is wrong", Alarm{Code: "master-role", Server: d.g.Master,
		Text:   fmt.Sprintf("an external client made its master %s a replica of %s, so it rejects writes and its data may have been replaced", d.g.Master, m.MasterAddr),
		Advice: fmt.Sprintf("to continue with its current data, run REPLICAOF NO ONE on %s", d.g.Master)}))
}

// record puts the present process of a server into the state, if that has changed.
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
	news := ""
	if was.RunID != "" && was.RunID != h.RunID {
		news = fmt.Sprintf("its replica %s has restarted and is replicating from the master", h.Addr)
	}
	d.add(action{step: stepRecord, addr: h.Addr, server: server, reason: news})
}

// ofGroup says whether a server's data belongs to the group's history. Either it
// still has the recorded history, or it has followed a server of the group that was
// promoted by hand.
func (d *decision) ofGroup(h probe.Health) bool {
	return h.ReplID == d.recorded.ReplID || h.ReplID2 == d.recorded.ReplID ||
		slices.ContainsFunc(membersOf(d.g, d.o.seen), func(other member) bool {
			return other.ReplID == h.ReplID && other.ReplID2 == d.recorded.ReplID
		})
}

// offerPromotion adds each replica's key count to an alarm, and the command that promotes the one with the most keys.
// It offers no replica with foreign data, and no empty one for a master that had keys.
func (d *decision) offerPromotion(condition string, a Alarm) Alarm {
	best := probe.Health{Load: probe.Load{Keys: -1}}
	for _, other := range membersOf(d.g, d.o.seen) {
		h := d.o.seen[other.addr]
		if f, found := d.o.foreign[other.addr]; other.addr == d.g.Master || other.fit(rule{force: true}) != nil || found && f.runID == h.RunID {
			continue
		}
		if a = a.WithEvidence(fmt.Sprintf("%s: %d keys", other.addr, h.Keys)); h.Keys > best.Keys {
			best = h
		}
	}
	if best.Keys > 0 || best.Keys == 0 && d.master.Keys == 0 {
		return a.WithChoice(condition, forceCommand("PROMOTE", d.g.ID, best.Addr))
	}
	return a
}
