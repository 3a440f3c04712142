package admin

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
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

// sampleWeight is the number of requests per minute that one sample stands for. The nodes sample one request in 64, and their decaying
// counts are at least as precise as the samples of 10 seconds.
const sampleWeight = 64 * 60 / 10

// samplingError returns three standard deviations of a load that was measured in requests per minute.
func samplingError(load float64) float64 { return 3 * math.Sqrt(load*sampleWeight) }

// busyAbove returns the load above which a slot is busy, given that of all slots: five times the average, and more samples than a slot gets
// by chance. A rebalance averages a group's other slots: their differences are mostly sampling error, and would fragment the slot ranges.
func busyAbove(total float64) int64 { return int64(5*total/topology.SlotCount) + 8*sampleWeight }

// measureRequests returns each slot's requests per minute, as the input of a rebalance by load.
func (o *Ops) measureRequests(ctx context.Context, s *topology.State) (loads map[int]topology.GroupLoad, checks []migrate.Check, _ error) {
	u := o.cfg.Usage(ctx)
	if least := minBalancedRate * len(s.Groups); u.Keyed < float64(least) {
		return nil, nil, operation.Refuse(topology.CodeBadArg, "run it while the cluster is under load",
			"a rebalance by load needs at least %d requests per second, but the cluster gets about %.0f", least, u.Keyed)
	}
	share := 60 * u.Keyed / float64(len(s.Groups))
	checks = []migrate.Check{{Name: "load", Result: migrate.ResultOK,
		Text: fmt.Sprintf("the loads are estimated from samples; differences below %.0f%% of a group's share are ignored", math.Ceil(100*samplingError(share)/share))}}
	loads = map[int]topology.GroupLoad{}
	for id := range s.Groups {
		loads[id] = topology.GroupLoad{Slots: map[int]topology.SlotLoad{}}
	}
	busy := map[int][]SlotUse{}
	for _, one := range slotUse(s, u) {
		if load, owned := loads[one.Group]; owned {
			load.Keys += int64(60 * one.PerSecond)
			if loads[one.Group] = load; int64(60*one.PerSecond) > busyAbove(60*u.Keyed) {
				busy[one.Group] = append(busy[one.Group], one)
			}
		}
		if 60*one.PerSecond > share+samplingError(share) {
			checks = append(checks, migrate.Check{From: one.Group, Name: "load", Result: migrate.ResultWarn,
				Text: fmt.Sprintf("slot %d alone has %.0f%% of the requests, and a slot cannot be split; CODIS.TOP shows who sends them", one.Slot, 100*one.PerSecond/u.Keyed)})
		}
	}
	for id, load := range loads {
		levelBusy(busy[id], load)
		var rest []int
		for slot := range u.Slots {
			if _, busy := load.Slots[slot]; !busy && s.Slots[slot].Group == id {
				rest = append(rest, slot)
			}
		}
		levelRange(rest, u.Slots, load)
	}
	return loads, checks, nil
}

// levelBusy enters a group's busy slots, sorted by rate, into load.Slots. Slots that differ only by sampling error get their mean, so that
// chance does not decide which of them migrate.
func levelBusy(slots []SlotUse, load topology.GroupLoad) {
	mean, widest := 0.0, 1
	gap := func(i int) float64 { return math.Sqrt(slots[i-1].PerSecond) - math.Sqrt(slots[i].PerSecond) } // in proportion to the error
	for i, one := range slots {
		if mean += 60 * one.PerSecond / float64(len(slots)); i > 0 && gap(i) > gap(widest) {
			widest = i
		}
	}
	if slices.ContainsFunc(slots, func(one SlotUse) bool { return math.Abs(60*one.PerSecond-mean) > samplingError(mean) }) {
		levelBusy(slots[:widest], load)
		levelBusy(slots[widest:], load)
		return
	}
	for _, one := range slots {
		load.Slots[one.Slot] = topology.SlotLoad{Keys: int64(mean)}
	}
}

// levelRange enters slots into load.Slots with their mean load. It treats their halves separately if these differ by more than the sampling error.
func levelRange(slots []int, perSecond []float64, load topology.GroupLoad) {
	var total, lower float64
	half := len(slots) / 2
	for i, slot := range slots {
		if total += 60 * perSecond[slot]; i < half {
			lower = total
		}
	}
	mean := total / float64(len(slots))
	if half > 0 && 2*math.Abs(lower-mean*float64(half)) > samplingError(total) {
		levelRange(slots[:half], perSecond, load)
		levelRange(slots[half:], perSecond, load)
		return
	}
	for _, slot := range slots {
		load.Slots[slot] = topology.SlotLoad{Keys: int64(mean)}
	}
}

// worthwhileMoves chooses between no moves, moving only busy slots, and the full plan, which may migrate most of a group's keys. It prefers
// a larger plan only if that reduces the imbalance by more than the sampling error and, without weights, the highest load by at least 5%.
func worthwhileMoves(s *topology.State, in topology.RebalanceInput, full []topology.SlotMove) (chosen []topology.SlotMove) {
	var total float64
	for _, load := range in.Load {
		total += float64(load.Keys)
	}
	busy := topology.RebalanceInput{By: in.By, Weights: in.Weights, Load: map[int]topology.GroupLoad{}}
	for id, load := range in.Load {
		busy.Load[id] = topology.GroupLoad{Slots: maps.Clone(load.Slots)}
		maps.DeleteFunc(busy.Load[id].Slots, func(_ int, one topology.SlotLoad) bool { return one.Keys <= busyAbove(total) })
	}
	// An exact plan leaves a slot in place that seems slightly too busy for its target, and a tolerant plan may stop early.
	exact, _ := topology.PlanRebalance(s, busy) // the full plan has passed the same checks
	busy.Tolerance = int64(samplingError(total / float64(len(in.Load))))
	few, _ := topology.PlanRebalance(s, busy)
	if outcomeOf(s, in, exact).imbalance <= outcomeOf(s, in, few).imbalance {
		few = exact
	}
	for id, weight := range in.Weights {
		if weight == 0 && slices.ContainsFunc(few, func(m topology.SlotMove) bool { return m.From == id }) { // even an idle group is drained
			chosen = few
		}
	}
	for _, moves := range [][]topology.SlotMove{few, full} {
		before, after := outcomeOf(s, in, chosen), outcomeOf(s, in, moves)
		if after.imbalance < before.imbalance-1 && (len(in.Weights) > 0 || after.highest <= 0.95*before.highest) {
			chosen = moves
		}
	}
	return chosen
}

// outcome describes the groups' loads after a plan.
type outcome struct {
	highest float64
	// imbalance is the largest difference between a group's load and its share, in multiples of the sampling error.
	imbalance float64
}

func outcomeOf(s *topology.State, in topology.RebalanceInput, moves []topology.SlotMove) (o outcome) {
	weightOf := func(g Share) float64 {
		if weight, set := in.Weights[int(g.ID)]; set {
			return float64(weight)
		}
		return 1
	}
	var total, weights float64
	groups := sharesOf(s, moves, in)
	for _, g := range groups {
		total, weights = total+float64(*g.LoadThen), weights+weightOf(g)
	}
	for _, g := range groups {
		if load, share := float64(*g.LoadThen), total*weightOf(g)/weights; share > 0 {
			o = outcome{max(o.highest, load), max(o.imbalance, math.Abs(load-share)/samplingError(share))}
		}
	}
	return o
}
