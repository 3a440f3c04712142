package warning

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"codis/admin/internal/operation"
	"codis/migrate/probe"
	"codis/raftstore/topology"
	"codis/router/bytesize"
)

// ErrorRate is how often clients get an error.
type ErrorRate struct {
	Code      string  `json:"code" doc:"Error code"`
	Group     *int64  `json:"group" doc:"Group whose servers returned the error; null for errors from the nodes"`
	PerSecond float64 `json:"per_second"`
}

// String describes it in a few words.
func (e ErrorRate) String() string {
	who := "the nodes"
	if e.Group != nil {
		who = fmt.Sprint("group ", *e.Group)
	}
	return fmt.Sprintf("%s %s per second from %s", e.Code, perSecond(e.PerSecond), who)
}

func perSecond(rate float64) string {
	if rate < 10 {
		return fmt.Sprintf("%.2g", rate)
	}
	return fmt.Sprintf("%.0f", rate)
}

// SumErrors adds up error rates by code and group, the highest first. It is pure.
func SumErrors(lists ...[]ErrorRate) operation.List[ErrorRate] {
	var sum operation.List[ErrorRate]
	for _, e := range slices.Concat(lists...) {
		at := slices.IndexFunc(sum, func(s ErrorRate) bool { return s.Code == e.Code && GroupOrZero(s) == GroupOrZero(e) })
		if at < 0 {
			sum = append(sum, e)
		} else {
			sum[at].PerSecond += e.PerSecond
		}
	}
	slices.SortFunc(sum, func(a, b ErrorRate) int {
		return cmp.Or(cmp.Compare(b.PerSecond, a.PerSecond), cmp.Compare(a.Code, b.Code), cmp.Compare(GroupOrZero(a), GroupOrZero(b)))
	})
	return sum
}

// GroupOrZero returns the error's group, or 0 for an error from the nodes.
func GroupOrZero(e ErrorRate) int64 {
	if e.Group == nil {
		return 0
	}
	return *e.Group
}

// refusals says what errors mean that are no mistake of the client. Others have warnings of
// their own: a server that is LOADING, a node without a lease that answers CLUSTERDOWN.
var refusals = map[string]struct {
	level Level
	text  string
}{
	"MISCONF":    {LevelCritical, "rejects writes because its master cannot persist to disk; free disk space and check its log"},
	"READONLY":   {LevelCritical, "rejects writes because its master reports that it is a replica; see CODIS.GROUPS"},
	"NOREPLICAS": {LevelCritical, "rejects writes because too few replicas acknowledge them; check CODIS.GROUPS, min-replicas-to-write on the master, and the setting durability-replicas"},
	"NOPERM":     {LevelDegraded, "rejects commands that its ACL denies to the cluster's user; grant them on the servers with ACL SETUSER"},
}

// refusals warns about requests that redis-servers refuse because of their own state.
func (w *collector) refusals(obs Observation) {
	full, reported := map[int]float64{}, map[int]bool{}
	for _, e := range obs.Errors {
		if e.Code == "OOM" && e.Group != nil {
			full[int(*e.Group)] = e.PerSecond
		}
		if r, known := refusals[e.Code]; known {
			who, text := "the cluster", r.text
			if e.Group != nil {
				who, text = fmt.Sprint("group ", *e.Group), strings.Replace(text, "its master", "its master "+obs.State.Groups[int(*e.Group)].Master, 1)
			}
			if e.Code == "NOPERM" && e.Group == nil {
				text = "rejects commands from users who lack permission; check their rules with CODIS.USERS"
			}
			if e.Code == "MISCONF" && e.Group != nil {
				reported[int(*e.Group)], text = true, text+switchoverHint(obs, int(*e.Group))
			}
			w.add(r.level, "refused", "%s %s (-%s %s per second)", who, text, e.Code, perSecond(e.PerSecond))
		}
	}
	for _, id := range slices.Sorted(maps.Keys(obs.State.Groups)) {
		w.memory(obs.State, obs.State.Groups[id], obs.Servers[obs.State.Groups[id].Master], full[id])
		if master := obs.State.Groups[id].Master; obs.Servers[master].CannotPersist && !reported[id] {
			w.add(LevelCritical, "refused", "group %d %s%s (-MISCONF)", id, strings.Replace(refusals["MISCONF"].text, "its master", "its master "+master, 1), switchoverHint(obs, id))
		}
	}
}

// switchoverHint offers a replica in place of a master that refuses writes. A switchover loses nothing.
func switchoverHint(obs Observation, group int) string {
	if addr := bestReplica(obs, obs.State.Groups[group]); addr != "" {
		return fmt.Sprintf(", or switch over with CODIS.GROUP PROMOTE %d %s", group, addr)
	}
	return ""
}

// nearlyFull is the share of maxmemory from which there is a notice.
const nearlyFull = 0.9

// memory warns about a master at or near maxmemory. refused is its rate of OOM errors.
func (w *collector) memory(s *topology.State, g topology.Group, h probe.Health, refused float64) {
	hint := addMemoryHint(s, g)
	share := 0.0
	if h.State == probe.StateUp && h.MaxMemory > 0 && h.Policy == "noeviction" {
		share = float64(h.Counted) / float64(h.MaxMemory)
	}
	switch {
	case refused > 0:
		w.add(LevelCritical, "memory-full", "group %d rejects writes because its master %s is out of memory (maxmemory %s, -OOM %s per second); %s", g.ID, g.Master, bytesize.Format(h.MaxMemory), perSecond(refused), hint)
	case share > 1:
		w.add(LevelCritical, "memory-full", "group %d rejects writes because its master %s is out of memory (maxmemory %s); %s", g.ID, g.Master, bytesize.Format(h.MaxMemory), hint)
	case share > nearlyFull:
		w.add(LevelNotice, "memory-high", "group %d's master %s is nearly out of memory (%.0f %% of maxmemory %s) and will reject writes at the limit; %s", g.ID, g.Master, 100*share, bytesize.Format(h.MaxMemory), hint)
	}
}
