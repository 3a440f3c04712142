package admin

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"codis/admin/internal/operation"
	"codis/migrate"
	"codis/raftstore/topology"
	"codis/router"
	"codis/router/acl"
)

// maxListedClients limits Load.Clients.
const maxListedClients = 100

// Load describes who causes the cluster's load, and where it goes.
type Load struct {
	Blockers List[router.Blocker]   `json:"blockers" doc:"Requests that have blocked a server in the last hour, longest first"`
	Users    List[router.ClientUse] `json:"users" doc:"Load by user in the last few seconds, sorted by server time"`
	Clients  List[router.ClientUse] `json:"clients" doc:"The same by client name or host. Without the role operate, only the caller's own clients"`
	Prefixes List[router.PrefixUse] `json:"prefixes" resp:"busy-prefixes" doc:"Most requested key prefixes, by sampling"`
	Slots    List[SlotUse]          `json:"slots" doc:"The slots with requests, busiest first, by sampling"`
}

// SlotUse holds a slot's estimated request rate.
type SlotUse struct {
	Slot      int     `json:"slot"`
	Group     int     `json:"group"`
	PerSecond float64 `json:"per_second" doc:"estimated requests per second"`
}

// Top is the result of CODIS.TOP.
type Top struct {
	operation.Named
	Load
	Memory MemoryByPrefix `json:"memory"`
}

// top reports the load even if no master can be sampled, since a blocked server is a reason to run it.
func (o *Ops) top(ctx context.Context, who Caller, _ none) (t Top, err error) {
	t.Load = loadOf(o.cfg.Store.State(), o.cfg.Usage(ctx), who)
	if t.Memory, err = o.prefixes(ctx, who, prefixesRequest{}); err != nil {
		t.Memory.Notes = List[string]{"the memory is unknown: " + err.Error()}
	}
	return t, nil
}

// loadOf returns the part of a usage report that the caller may see.
func loadOf(s *topology.State, u router.Usage, who Caller) Load {
	l, own := Load{Blockers: u.Blockers, Users: u.Users(), Prefixes: u.Prefixes, Slots: slotUse(s, u)}, "default"
	if who.user != nil {
		own = who.user.Name
	}
	for _, c := range u.Clients {
		if len(l.Clients) < maxListedClients && (who.role >= acl.RoleOperate || c.User == own) { // as in CLIENT LIST
			l.Clients = append(l.Clients, c)
		}
	}
	return l
}

func slotUse(s *topology.State, u router.Usage) (list []SlotUse) {
	for slot, rate := range u.Slots {
		if rate >= 1.0/60 {
			list = append(list, SlotUse{slot, s.Slots[slot].Group, rate})
		}
	}
	slices.SortStableFunc(list, func(a, b SlotUse) int { return cmp.Compare(b.PerSecond, a.PerSecond) })
	return list
}

// minBalancedRate is the number of requests per second and group below which the samples are too few to plan a rebalance.
const minBalancedRate = 500

// busySlot is the multiple of the average slot's request rate above which a slot is busy. A rebalance uses the measured rate only for busy
// slots, and treats a group's other slots as equal: their differences are mostly sampling error, and would fragment the slot ranges.
const busySlot = 5

// measureRequests returns each slot's requests per minute, as the input of a rebalance by load.
func (o *Ops) measureRequests(ctx context.Context, s *topology.State) (loads map[int]topology.GroupLoad, checks []migrate.Check, _ error) {
	u := o.cfg.Usage(ctx)
	if least := minBalancedRate * len(s.Groups); u.Keyed < float64(least) {
		return nil, nil, operation.Refuse(topology.CodeBadArg, "run it while the cluster is under load",
			"a rebalance by load needs at least %d requests per second, but the cluster gets about %.0f", least, u.Keyed)
	}
	loads = map[int]topology.GroupLoad{}
	for id := range s.Groups {
		loads[id] = topology.GroupLoad{Slots: map[int]topology.SlotLoad{}}
	}
	for _, one := range slotUse(s, u) {
		if load, owned := loads[one.Group]; owned {
			load.Keys += int64(60 * one.PerSecond)
			if loads[one.Group] = load; one.PerSecond > busySlot*u.Keyed/topology.SlotCount {
				load.Slots[one.Slot] = topology.SlotLoad{Keys: int64(60 * one.PerSecond)}
			}
		}
		if one.PerSecond > u.Keyed/float64(len(s.Groups)) {
			checks = append(checks, migrate.Check{From: one.Group, Name: "load", Result: migrate.ResultWarn,
				Text: fmt.Sprintf("slot %d alone has %.0f%% of the requests, and a slot cannot be split; CODIS.TOP shows who sends them", one.Slot, 100*one.PerSecond/u.Keyed)})
		}
	}
	for id, load := range loads {
		spreadRest(s, id, load)
	}
	return loads, checks, nil
}

// spreadRest completes load.Slots. It divides the load that the existing entries do not account for equally among the group's other slots.
func spreadRest(s *topology.State, group int, load topology.GroupLoad) {
	var rest []int
	for slot := range s.Slots {
		if own, busy := load.Slots[slot]; busy {
			load.Keys -= own.Keys
		} else if s.Slots[slot].Group == group {
			rest = append(rest, slot)
		}
	}
	for _, slot := range rest {
		load.Slots[slot] = topology.SlotLoad{Keys: load.Keys / int64(len(rest))}
	}
}

// worthwhileMoves chooses between no moves, moving only busy slots, and the full plan. It prefers a larger plan only if that lowers the
// busiest group's load by at least 5%. A smaller gain could be sampling error, and may require migrating most of a group's keys.
func worthwhileMoves(s *topology.State, in topology.RebalanceInput, full []topology.SlotMove) (chosen []topology.SlotMove) {
	var total int64
	for _, load := range in.Load {
		total += load.Keys
	}
	busy := topology.RebalanceInput{By: in.By, Load: map[int]topology.GroupLoad{}}
	for id, load := range in.Load {
		busy.Load[id] = topology.GroupLoad{Slots: maps.Clone(load.Slots)}
		maps.DeleteFunc(busy.Load[id].Slots, func(_ int, one topology.SlotLoad) bool { return one.Keys <= busySlot*total/topology.SlotCount })
	}
	few, _ := topology.PlanRebalance(s, busy) // the full plan has passed the same checks
	highest := func(moves []topology.SlotMove) (load int64) {
		for _, share := range sharesOf(s, moves, in) {
			load = max(load, *share.LoadThen)
		}
		return load
	}
	for _, moves := range [][]topology.SlotMove{few, full} {
		if highest(moves)*100 <= highest(chosen)*95 {
			chosen = moves
		}
	}
	return chosen
}
