package admin

import (
	"context"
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
