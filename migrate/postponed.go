package migrate

import (
	"fmt"
	"slices"
	"sync"

	"codis/raftstore/topology"
)

// postponed holds a job's slots that contain an uncopyable key. They are retried one at a time, after all other slots.
type postponed struct {
	mu    sync.Mutex
	slots []postponedSlot // least recently tried first
}

type postponedSlot struct {
	slot int
	why  error
}

// add postpones a slot, and reports whether it was not postponed before.
func (p *postponed) add(slot int, why error) (first bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	n := len(p.slots)
	p.slots = append(slices.DeleteFunc(p.slots, func(s postponedSlot) bool { return s.slot == slot }), postponedSlot{slot, why})
	return len(p.slots) > n
}

func (p *postponed) remove(migrated *[topology.SlotCount]bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.slots = slices.DeleteFunc(p.slots, func(s postponedSlot) bool { return migrated[s.slot] })
}

// eligible returns moves without the postponed slots or, if nothing else is left, the next postponed slot to retry. All moves must
// have the same source and target.
func (p *postponed) eligible(moves []topology.SlotMove) (rest []topology.SlotMove) {
	p.mu.Lock()
	defer p.mu.Unlock()
	wanted, retry := slotsOf(moves), -1
	for _, s := range p.slots {
		if wanted[s.slot] && retry < 0 {
			retry = s.slot
		}
		wanted[s.slot] = false
	}
	if retry < 0 {
		return moves
	}
	wanted[retry] = !slices.Contains(wanted[:], true)
	for slot, ok := range wanted {
		if last := len(rest) - 1; ok && last >= 0 && rest[last].End == slot-1 {
			rest[last].End = slot
		} else if ok {
			rest = append(rest, topology.SlotMove{Start: slot, End: slot, From: moves[0].From, To: moves[0].To})
		}
	}
	return rest
}

// reason describes the lowest postponed slot and its key, or returns "".
func (p *postponed) reason() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.slots) == 0 {
		return ""
	}
	s := slices.MinFunc(p.slots, func(a, b postponedSlot) int { return a.slot - b.slot })
	if len(p.slots) == 1 {
		return fmt.Sprintf("slot %d is postponed: %v", s.slot, s.why)
	}
	return fmt.Sprintf("%d slots are postponed, such as slot %d: %v", len(p.slots), s.slot, s.why)
}
