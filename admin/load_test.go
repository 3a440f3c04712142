package admin

import (
	"context"
	"fmt"
	"math/rand/v2"
	"testing"

	"codis/raftstore/topology"
	"codis/router"
)

func TestRebalanceByLoadMovesOnlyWhatHelps(t *testing.T) {
	s := topology.NewState()
	for slot := range s.Slots {
		id := 1 + slot*3/topology.SlotCount
		s.Slots[slot].Group, s.Groups[id] = id, topology.Group{ID: id}
	}
	for name, c := range map[string]struct {
		busy        int
		extra       float64
		least, most int
	}{
		"even load":        {0, 0, 0, 0},
		"a few busy slots": {10, 100_000, 6, 7},
		"a busy group":     {342, 10, 100, 130},
		"one busy slot":    {1, 40_000, 300, 341},
	} {
		u := router.Usage{Slots: make([]float64, topology.SlotCount)}
		for slot := range u.Slots {
			if u.Slots[slot] = float64(5 + slot*7%11); slot < c.busy {
				u.Slots[slot] += c.extra
			}
			u.Keyed += u.Slots[slot]
		}
		o := &Ops{cfg: Config{Usage: func(context.Context) router.Usage { return u }}}
		loads, _, _ := o.measureRequests(t.Context(), s)
		in := topology.RebalanceInput{By: topology.ByLoad, Load: loads}
		full, err := topology.PlanRebalance(s, in)
		if moves := worthwhileMoves(s, in, full); err != nil || slotsOf(moves) < c.least || slotsOf(moves) > c.most || len(moves) > 7 {
			t.Errorf("%s: got %v, %v", name, moves, err)
		}
	}
}

// TestRebalanceByLoadIgnoresSamplingError plans repeatedly from samples of one steady load of 3,600 requests per second.
func TestRebalanceByLoadIgnoresSamplingError(t *testing.T) {
	s := topology.NewState()
	for slot := range s.Slots {
		id := 1 + slot*3/topology.SlotCount
		s.Slots[slot].Group, s.Groups[id] = id, topology.Group{ID: id}
	}
	together, spread := []int{10, 50, 90, 130, 170, 210}, []int{10, 50, 400, 450, 800, 850}
	for name, c := range map[string]struct {
		hot     []int
		weights map[int]int
		slots   int
	}{
		"hot slots in one group":  {together, nil, 4},
		"hot slots in two groups": {[]int{10, 50, 90, 400, 450, 500}, nil, 2},
		"hot slots spread":        {spread, nil, 0},
		"no hot slots":            {nil, nil, 0},
		"weights":                 {together, map[int]int{1: 4}, 2},
		"weights already met":     {spread, map[int]int{1: 1}, 0},
		"drain":                   {together, map[int]int{3: 0}, 341 + 3},
	} {
		random, plans := rand.New(rand.NewPCG(1, 2)), map[string]int{}
		for range 40 {
			const seconds = 15
			u := router.Usage{Slots: make([]float64, topology.SlotCount), Keyed: 3600}
			for range 3600 * seconds / 64 {
				slot := random.IntN(topology.SlotCount)
				if c.hot != nil && random.IntN(6) > 0 {
					slot = c.hot[random.IntN(len(c.hot))]
				}
				u.Slots[slot] += 64.0 / seconds
			}
			o := &Ops{cfg: Config{Usage: func(context.Context) router.Usage { return u }}}
			loads, _, _ := o.measureRequests(t.Context(), s)
			in := topology.RebalanceInput{By: topology.ByLoad, Load: loads, Weights: c.weights}
			full, err := topology.PlanRebalance(s, in)
			moves := worthwhileMoves(s, in, full)
			if plans[fmt.Sprint(moves)]++; err != nil || slotsOf(moves) != c.slots {
				t.Errorf("%s: got %d slots, %v, want %d", name, slotsOf(moves), err, c.slots)
			}
		}
		if len(plans) > 1 {
			t.Errorf("%s: got %d different plans", name, len(plans))
		}
	}
}

func TestIdleRangeGetsNoLoad(t *testing.T) {
	s, u := topology.NewState(), router.Usage{Slots: make([]float64, topology.SlotCount), Keyed: 3000}
	s.Groups[1] = topology.Group{ID: 1}
	for slot := range s.Slots {
		if s.Slots[slot].Group = 1; slot < 600 {
			u.Slots[slot] = 5
		}
	}
	o := &Ops{cfg: Config{Usage: func(context.Context) router.Usage { return u }}}
	loads, _, err := o.measureRequests(t.Context(), s)
	if used, idle := loads[1].Slots[100].Keys, loads[1].Slots[700].Keys; err != nil || used != 300 || idle != 0 {
		t.Errorf("got %d and %d requests per minute, %v; want 300 and 0", used, idle, err)
	}
}
