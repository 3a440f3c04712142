package cursor

import (
	"math/rand/v2"
	"testing"

	"codis/raftstore/topology"
	"codis/router/internal/routing"
)

// TestScanSurvivesMigrationsAndFailovers checks rules S1 to S7 on random models: a scan finds every key despite migrations and
// failovers between its calls. The cursor is encoded and parsed on every call.
func TestScanSurvivesMigrationsAndFailovers(t *testing.T) {
	t.Parallel()
	for seed := range uint64(3000) {
		rng := rand.New(rand.NewPCG(1, seed))
		groups := 2 + rng.IntN(4)
		tab := &routing.Table{Stamps: topology.Stamps{Now: uint64(rng.IntN(5)), Slots: map[int]uint64{}, Groups: map[int]uint64{}}}
		owner := [topology.SlotCount]int{}
		process := make([]uint64, groups+1)
		own := func() {
			tab.Owners, tab.Targets = nil, nil
			for g := 1; g <= groups; g++ {
				tab.Targets = append(tab.Targets, routing.Target{Group: g})
				for _, o := range owner {
					if o == g {
						tab.Owners = append(tab.Owners, g-1)
						break
					}
				}
			}
		}
		keys := make([]int, 60) // the slot of each key
		for i := range keys {
			keys[i] = rng.IntN(12)
		}
		for slot := range owner {
			owner[slot] = 1 + rng.IntN(groups)
		}
		own()
		const positions = 8
		position := func(key, group int) uint64 { // a key's scan position on a group's current master
			return rand.New(rand.NewPCG(process[group], uint64(key))).Uint64N(positions)
		}
		seen := map[int]bool{}
		changes := rng.IntN(12)
		cursor, calls := uint64(0), 0
		for {
			w, ahead := ParseKeyspace(cursor, tab)
			w, more := w.Next(tab)
			if ahead || cursor >= 1<<53 || calls > 10_000 {
				t.Fatalf("seed %d: cursor %d after %d calls, ahead %v", seed, cursor, calls, ahead)
			}
			if !more {
				break
			}
			for key, slot := range keys {
				if owner[slot] == w.Group && position(key, w.Group) == w.Position && w.Covers(tab, slot) {
					seen[key] = true
				}
			}
			if w.Position++; w.Position == positions {
				w.Group, w.Position = w.Group+1, 0
			}
			if w, more = w.Next(tab); !more {
				break
			}
			cursor = w.Encode()
			calls++
			for changes > 0 && rng.IntN(6) == 0 {
				changes--
				tab.Stamps.Now++
				if group := 1 + rng.IntN(groups); rng.IntN(3) == 0 {
					process[group]++
					tab.Stamps.Groups[group] = tab.Stamps.Now
				} else {
					slot := rng.IntN(12)
					owner[slot] = group
					tab.Stamps.Slots[slot] = tab.Stamps.Now
				}
				own()
			}
		}
		if len(seen) != len(keys) {
			t.Fatalf("seed %d: %d of %d keys", seed, len(seen), len(keys))
		}
	}
}

// TestCursorFromNewerTableIsAhead checks rule S7: a node detects a cursor from a newer table, so that it can wait for that table.
func TestCursorFromNewerTableIsAhead(t *testing.T) {
	t.Parallel()
	newer := &routing.Table{Stamps: topology.Stamps{Now: 3}}
	w := Keyspace{Group: 1, Position: 5, stamp: 3, back: allSlots}
	if got, ahead := ParseKeyspace(w.Encode(), newer); ahead || got != w {
		t.Errorf("%+v, ahead %v, want %+v", got, ahead, w)
	}
	if _, ahead := ParseKeyspace(w.Encode(), &routing.Table{Stamps: topology.Stamps{Now: 2}}); !ahead {
		t.Error("an older table takes the cursor")
	}
}
