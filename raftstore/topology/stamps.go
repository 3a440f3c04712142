package topology

import "maps"

// Stamps say when something has happened that endangers a scan over the keys of the cluster: a
// slot has got another owner or keys from other slots, or a group another process as master, whose keys are in another
// order. They are numbers of a counter of their own, since epochs are too large for the cursors
// of SCAN.
type Stamps struct {
	// Now is the newest one; it only grows.
	Now uint64 `json:"now"`
	// Slots and Groups have the stamps of those to which something has happened.
	Slots  map[int]uint64 `json:"slots,omitempty"`
	Groups map[int]uint64 `json:"groups,omitempty"`
}

// restamp compares the state with the one before it. All members of a cluster must do so alike,
// so it begins with the format that brought it.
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

// stamped returns the stamps with a new one for each of ids. Published maps are never changed.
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

// process is the address and the run ID of the group's master.
func (g Group) process() [2]string {
	for _, server := range g.Servers {
		if server.Addr == g.Master {
			return [2]string{server.Addr, server.RunID}
		}
	}
	return [2]string{g.Master}
}
