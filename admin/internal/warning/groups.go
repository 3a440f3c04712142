package warning

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"codis/admin/internal/backend"
	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/raftstore/topology"
)

// slots warns about unassigned slots.
func (w *collector) slots(s *topology.State) {
	var free []int
	for slot := range s.Slots {
		if s.Slots[slot].Group == 0 {
			free = append(free, slot)
		}
	}
	const hint = "assign them with CODIS.ASSIGN start end gid, or CODIS.ASSIGN AUTO"
	switch {
	case len(free) == 0:
	case len(s.Groups) == 0:
		w.add(LevelDown, "slots-unassigned", "there are no groups, so all keys are unavailable; add one with CODIS.GROUP ADD gid master [replica ...], then CODIS.ASSIGN AUTO")
	case len(free) == topology.SlotCount:
		w.add(LevelDown, "slots-unassigned", "no slot is assigned, so all keys are unavailable; %s", hint)
	default:
		w.add(LevelCritical, "slots-unassigned", "%d of %d slots are unassigned (%s), so their keys are unavailable; %s", len(free), topology.SlotCount, spans(free), hint)
	}
}

// groups warns about unusable servers and missing redundancy.
func (w *collector) groups(obs Observation) {
	owned := SlotsPerGroup(obs.State)
	serving, mastersDown := 0, 0
	for _, id := range slices.Sorted(maps.Keys(obs.State.Groups)) {
		g := obs.State.Groups[id]
		if owned[id] == 0 && isMigrationTarget(obs.State, id) {
			// A migration is filling it.
		} else if owned[id] == 0 {
			w.add(LevelNotice, "group-empty", "group %d has no slots; %s, or CODIS.GROUP DEL %d", id, addSlotsHint(obs.State), id)
		} else {
			serving++
		}
		if len(g.Servers) < 2 {
			w.add(LevelNotice, "no-replica", "group %d has no replica: losing %s loses its data; %s", id, g.Master, addReplicaHint(obs.State, id))
		}
		if r := g.Rollback; r != nil {
			w.add(LevelCritical, "data-rollback", "group %d was rolled back by a restart at %s (%s); recent writes may be lost; check the data or restore a backup, then clear this alert with CODIS.GROUP ACK %d",
				id, time.UnixMilli(r.At).UTC().Format(time.RFC3339), r.Evidence, id)
		}
		for _, srv := range g.Servers {
			if w.server(obs, g, srv.Addr, owned[id]) && owned[id] > 0 {
				mastersDown++
			}
		}
	}
	if serving > 0 && mastersDown == serving {
		w.add(LevelDown, "masters-down", "no group with slots has a usable master, so all keys are unavailable; check the Redis servers and the network")
	}
}

func isMigrationTarget(s *topology.State, group int) bool {
	for _, j := range s.Jobs {
		if !j.State.Finished() && slices.ContainsFunc(j.Moves, func(m topology.SlotMove) bool { return m.To == group }) {
			return true
		}
	}
	return false
}

// Unusable reports whether a server cannot be used. Unprobed and suspect servers are usable.
func Unusable(s probe.State) bool {
	return s != probe.StateUp && s != probe.StateUnknown && s != probe.StateSuspect
}

// server warns about one server, and reports whether it is an unusable master.
func (w *collector) server(obs Observation, g topology.Group, addr string, slots int) (masterDown bool) {
	h, known := obs.Servers[addr]
	if !known {
		return false
	}
	master := addr == g.Master
	level := LevelDegraded
	if master && slots > 0 {
		level = LevelCritical
	}
	switch {
	case h.State != probe.StateUp && !Unusable(h.State):
		// Unprobed or suspect: too early to warn.
	case h.State != probe.StateUp && master:
		w.add(level, "server-"+h.State.String(), "the master of group %d, %s, is %s%s; %s%s", g.ID, addr, h.State, errorOf(h), notServed(slots), masterHint(obs, g, h.State))
		w.attribute(w.outages.byServer[addr])
		return true
	case h.State != probe.StateUp:
		w.add(LevelDegraded, "server-"+h.State.String(), "the replica of group %d, %s, is %s%s; %s", g.ID, addr, h.State, errorOf(h), replicaHint(obs, g, addr))
		w.attribute(w.outages.byServer[addr])
	case master && h.Role == redis.RoleReplica:
		w.add(level, "master-role", "the master of group %d, %s, reports that it is a replica, so writes fail; its role is restored automatically if it still has the group's data: find out who changed it", g.ID, addr)
	case !master && h.Role == redis.RoleMaster && obs.Servers[g.Master].State != probe.StateUp:
		// Its role is restored once the master is back.
	case !master && h.Role == redis.RoleMaster:
		w.add(LevelDegraded, "replica-role", "the replica of group %d, %s, reports that it is a master; its role is restored automatically within seconds; unless it was the master before a failover, find out who changed it", g.ID, addr)
	case !master && !h.LinkUp && obs.Servers[g.Master].State == probe.StateUp:
		w.add(LevelDegraded, "replica-link", "the replica %s of group %d is not connected to its master; check its log", addr, g.ID)
	}
	if !master && h.Diverged(g) {
		w.add(LevelDegraded, "replica-diverged", "the replica %s of group %d has diverged (it rejected replicated commands or lacks keys, see its log); it is not promoted, read from, backed up or counted for durability; "+
			"give it its master's version and modules, then restart it or run CONFIG RESETSTAT on it to start a full resynchronization", addr, g.ID)
	}
	if master && h.Durable == redis.DurableNo {
		w.add(LevelNotice, "no-persistence", "the master of group %d, %s, has persistence disabled and would restart empty after a crash; set appendonly yes, or disable automatic restarts", g.ID, addr)
	}
	return false
}

// outOfUse are the alarms that say that a group's master is not used. They are critical
// even if the server itself answers again.
var outOfUse = []string{"failover-blocked", "master-restarted", "master-empty", "master-role"}

// alarms reports problems that the failover controller cannot fix.
func (w *collector) alarms(obs Observation) {
	owned := SlotsPerGroup(obs.State)
	for _, a := range obs.Alarms {
		if a.Code == "failover-blocked" && obs.Servers[obs.State.Groups[a.Group].Master].State == probe.StateDown {
			continue // the warning about the server says it, see masterHint
		}
		level := LevelDegraded
		switch {
		case a.Notice:
			level = LevelNotice
		case owned[a.Group] > 0 && slices.Contains(outOfUse, a.Code):
			level = LevelCritical
		}
		w.add(level, a.Code, "group %d: %s", a.Group, a.Text)
		if !a.Notice {
			w.attribute(w.outages.byServer[obs.State.Groups[a.Group].Master])
		}
	}
}

func notServed(slots int) string {
	if slots == 0 {
		return ""
	}
	return fmt.Sprintf("its %d slots are unavailable; ", slots)
}

// masterHint describes the automatic and manual remedies for an unusable master.
func masterHint(obs Observation, g topology.Group, state probe.State) string {
	if g.Promotion != nil {
		return fmt.Sprintf("%s is being promoted", g.Promotion.To)
	}
	switch state {
	case probe.StateLoading:
		return "wait until it has loaded its data"
	case probe.StateHung:
		return fmt.Sprintf("it is running a slow command or is hung: after %s the group fails over, if possible (setting busy-after)", obs.State.Settings.Duration("busy-after"))
	case probe.StateBusy:
		if addr := bestReplica(obs, g); addr != "" {
			return fmt.Sprintf("a script blocks it, and cannot be killed once it has written; if it does not finish, fail over with CODIS.GROUP PROMOTE %d %s FORCE", g.ID, addr)
		}
		return "a script blocks it, and no replica can take over; wait, or run SCRIPT KILL or FUNCTION KILL on it, or SHUTDOWN NOSAVE if the script has written"
	case probe.StateDenied:
		return "it is running, so there is no automatic failover; " + credentialsHint(obs.State, g.ID)
	}
	prospect, known := obs.Prospects[g.ID]
	switch {
	case !known:
		return fmt.Sprintf("restart the server, or run CODIS.GROUP PROMOTE %d addr FORCE", g.ID)
	case prospect.Possible:
		return fmt.Sprintf("automatic failover starts when a majority of the voters finds it down (%s); no action is needed", prospect.Why)
	case prospect.Candidate != "":
		return fmt.Sprintf("%s is the failover candidate, but %s; CODIS.GROUP PROMOTE %d %s FORCE promotes it now", prospect.Candidate, prospect.Why, g.ID, prospect.Candidate)
	}
	live := slices.DeleteFunc(slices.Clone(g.Servers), func(srv topology.Server) bool {
		return srv.Addr == g.Master || obs.Servers[srv.Addr].State != probe.StateUp
	})
	text := fmt.Sprintf("automatic failover is not possible: %s; restart the server, or ", prospect.Why)
	switch len(live) {
	case 0:
		return text + fmt.Sprintf("replace it with an empty or restored one: CODIS.GROUP REPLACE %d addr FORCE", g.ID)
	case 1:
		return text + fmt.Sprintf("continue with only the replica's data: CODIS.GROUP PROMOTE %d %s FORCE", g.ID, live[0].Addr)
	}
	return text + fmt.Sprintf("continue with only one replica's data: CODIS.GROUP PROMOTE %d addr FORCE", g.ID)
}

// bestReplica returns the replica to suggest in place of a master that is alive but unusable; empty if there is none.
func bestReplica(obs Observation, g topology.Group) (addr string) {
	if candidate := obs.Prospects[g.ID].Candidate; candidate != "" {
		return candidate
	}
	for _, srv := range g.Servers { // a blocked master sends nothing, so its replicas soon look out of date
		h := obs.Servers[srv.Addr]
		if srv.Addr != g.Master && h.State == probe.StateUp && h.Follows == g.Master && !h.Diverged(g) && (addr == "" || h.Offset > obs.Servers[addr].Offset) {
			addr = srv.Addr
		}
	}
	return addr
}

// noFailoverHint is non-empty if the master is the group's only live server.
func noFailoverHint(obs Observation, g topology.Group) string {
	for _, srv := range g.Servers {
		if up := obs.Servers[srv.Addr].State == probe.StateUp; up != (srv.Addr == g.Master) {
			return "" // another replica lives, or the master does not
		}
	}
	return fmt.Sprintf("if %s fails now, no failover is possible; ", g.Master)
}

// replicaHint says what to do about a replica that can't be used.
func replicaHint(obs Observation, g topology.Group, addr string) string {
	switch h := obs.Servers[addr]; {
	case h.State == probe.StateSyncing && h.Syncing:
		return fmt.Sprintf("it cannot be promoted until its full sync completes (%s)", backend.SyncProgress(h.Replication))
	case h.State == probe.StateSyncing, h.State == probe.StateLoading:
		return "it cannot be promoted until it has loaded all data"
	case h.State == probe.StateBusy:
		return "a script blocks it: wait, or run SCRIPT KILL or FUNCTION KILL on it"
	case h.State == probe.StateDenied:
		return credentialsHint(obs.State, g.ID)
	}
	return noFailoverHint(obs, g) + replaceReplicaHint(obs, g, addr)
}

// because puts a reason in brackets, when there is one.
func because(reason string) string {
	if reason == "" {
		return ""
	}
	return " (" + reason + ")"
}

// PauseTracker records when this node first saw each batch paused; the topology has no such time.
type PauseTracker struct {
	mu    sync.Mutex
	since map[uint64]time.Time // by epoch
}

// Observe returns the pause duration of each paused batch, by epoch.
func (w *PauseTracker) Observe(s *topology.State, now time.Time) map[uint64]time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	since, held := map[uint64]time.Time{}, map[uint64]time.Duration{}
	for _, j := range s.Jobs {
		for _, b := range j.Batches {
			if b.Phase != topology.BatchHolding {
				continue
			}
			first, known := w.since[b.Epoch]
			if !known {
				first = now
			}
			since[b.Epoch], held[b.Epoch] = first, now.Sub(first)
		}
	}
	w.since = since
	return held
}

// errorOf is because for the error of a server.
func errorOf(h probe.Health) string {
	if h.Err == nil || h.State == probe.StateBusy { // its hint is for scripts that can be killed
		return ""
	}
	return because(h.Err.Error())
}

// SlotsPerGroup counts the slots that each group owns.
func SlotsPerGroup(s *topology.State) map[int]int {
	n := make(map[int]int, len(s.Groups))
	for i := range s.Slots {
		if g := s.Slots[i].Group; g != 0 {
			n[g]++
		}
	}
	return n
}
