package admin

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"codis/migrate/probe"
	"codis/raftstore/topology"
)

// ErrorRate is how often clients get an error.
type ErrorRate struct {
	Code      string  `json:"code" doc:"the error's first word"`
	Group     *int64  `json:"group" doc:"whose servers answer so; null for the nodes themselves"`
	PerSecond float64 `json:"per_second"`
}

// String describes it in a few words.
func (e ErrorRate) String() string {
	who := "the nodes"
	if e.Group != nil {
		who = fmt.Sprint("group ", *e.Group)
	}
	return fmt.Sprintf("%s %s a second from %s", e.Code, perSecond(e.PerSecond), who)
}

func perSecond(rate float64) string {
	if rate < 10 {
		return fmt.Sprintf("%.2g", rate)
	}
	return fmt.Sprintf("%.0f", rate)
}

// SumErrors adds up error rates by code and group, the highest first. It is pure.
func SumErrors(lists ...[]ErrorRate) List[ErrorRate] {
	var sum List[ErrorRate]
	for _, e := range slices.Concat(lists...) {
		at := slices.IndexFunc(sum, func(s ErrorRate) bool { return s.Code == e.Code && groupOrZero(s) == groupOrZero(e) })
		if at < 0 {
			sum = append(sum, e)
		} else {
			sum[at].PerSecond += e.PerSecond
		}
	}
	slices.SortFunc(sum, func(a, b ErrorRate) int {
		return cmp.Or(cmp.Compare(b.PerSecond, a.PerSecond), cmp.Compare(a.Code, b.Code), cmp.Compare(groupOrZero(a), groupOrZero(b)))
	})
	return sum
}

func groupOrZero(e ErrorRate) int64 {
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
	"MISCONF":    {LevelCritical, "refuses writes, since its master can't save its data to its disk; free some space there, and see its log"},
	"READONLY":   {LevelCritical, "refuses writes, since its master says that it is a replica; see CODIS.GROUPS"},
	"NOREPLICAS": {LevelCritical, "refuses writes, since too few replicas have them; see CODIS.GROUPS, min-replicas-to-write at the master, and the setting durability-replicas"},
	"NOPERM":     {LevelDegraded, "refuses what clients ask, since its ACL forbids that to the cluster's user; grant it there with ACL SETUSER"},
}

// refusals warns about requests that redis-servers refuse because of their own state.
func (w *warner) refusals(obs Observation) {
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
			if e.Code == "MISCONF" && e.Group != nil {
				reported[int(*e.Group)], text = true, text+switchoverHint(obs, int(*e.Group))
			}
			w.add(r.level, "refused", "%s %s (-%s %s a second)", who, text, e.Code, perSecond(e.PerSecond))
		}
	}
	for _, id := range sortedKeys(obs.State.Groups) {
		w.memory(obs.State.Groups[id], obs.Servers[obs.State.Groups[id].Master], full[id])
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

// memory warns about a master that has no memory left for writes. refused is how many
// writes a second it refuses for that.
func (w *warner) memory(g topology.Group, h probe.Health, refused float64) {
	const hint = "raise maxmemory there (CONFIG SET maxmemory), or move slots away: CODIS.REBALANCE BY memory"
	share := 0.0
	if h.State == probe.StateUp && h.MaxMemory > 0 && h.Policy == "noeviction" {
		share = float64(h.Counted) / float64(h.MaxMemory)
	}
	switch {
	case refused > 0:
		w.add(LevelCritical, "memory-full", "group %d refuses writes, since the memory of its master %s is full (maxmemory %s, -OOM %s a second); %s", g.ID, g.Master, mebibytes(h.MaxMemory), perSecond(refused), hint)
	case share > 1:
		w.add(LevelCritical, "memory-full", "group %d refuses writes, since the memory of its master %s is full (maxmemory %s); %s", g.ID, g.Master, mebibytes(h.MaxMemory), hint)
	case share > nearlyFull:
		w.add(LevelNotice, "memory-high", "the memory of group %d's master %s is nearly full (%.0f %% of maxmemory %s), and then it refuses writes; %s", g.ID, g.Master, 100*share, mebibytes(h.MaxMemory), hint)
	}
}

func mebibytes(n int64) string { return fmt.Sprintf("%.4g MB", float64(n)/(1<<20)) }
