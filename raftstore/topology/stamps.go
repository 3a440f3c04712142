package topology

import "maps"

// Stamps records the events that invalidate SCAN cursors: a slot changing owner or gaining keys, and a group getting a new master
// process, which iterates keys in a different order. Stamps come from a separate counter, because epochs are too large to fit in a
// cursor.
type Stamps struct {
	// Now is the latest stamp. It never decreases.
	Now uint64 `json:"now"`
	// Slots and Groups hold the stamp of the last event for each affected slot and group.
	Slots  map[int]uint64 `json:"slots,omitempty"`
	Groups map[int]uint64 `json:"groups,omitempty"`
}

// restamp updates s.Stamps with the changes since before. It does nothing before format 5, so that all members compute the same
// state.
func (s *State) restamp(before *State) {
	if s.Format < 5 {
		return
	}
	next := Stamps{Now: s.Stamps.Now + 1, Slots: s.Stamps.Slots, Groups: s.Stamps.Groups}
	slots := s.slotsGainingKeys(before)
	var groups []int
	for i := range s.Slots {
		if was := before.Slots[i].Group; was != 0 && was != s.Slots[i].Group {
			slots = append(slots, i)
		}
	}
	for id, g := range s.Groups {
		if was, there := before.Groups[id]; there && was.process() != g.process() {
			groups = append(groups, id)
		}
	}
	if len(slots) > 0 {
		next.Slots = stamped(s.Stamps.Slots, slots, next.Now)
	}
	if len(groups) > 0 {
		next.Groups = stamped(s.Stamps.Groups, groups, next.Now)
		maps.DeleteFunc(next.Groups, func(id int, _ uint64) bool { _, there := s.Groups[id]; return !there })
	}
	if len(slots)+len(groups) > 0 {
		s.Stamps = next
	}
}

// stamped returns a copy of stamps in which each of ids maps to now.
func stamped(stamps map[int]uint64, ids []int, now uint64) map[int]uint64 {
	next := maps.Clone(stamps)
	if next == nil {
		next = make(map[int]uint64)
	}
	for _, id := range ids {
		next[id] = now
	}
	return next
}

// process returns the address and run ID of the group's master.
func (g Group) process() [2]string {
	for _, server := range g.Servers {
		if server.Addr == g.Master {
			return [2]string{server.Addr, server.RunID}
		}
	}
	return [2]string{g.Master}
}
