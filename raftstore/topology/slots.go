package topology

import "fmt"

// SlotRange is an inclusive range of slots and the group to assign them to.
type SlotRange struct {
	Start int `json:"start"`
	End   int `json:"end"`
	Group int `json:"group"`
}

// Len returns the number of slots in the range.
func (r SlotRange) Len() int { return r.End - r.Start + 1 }

// SlotsAssign atomically assigns unassigned slots to groups. It migrates no data.
type SlotsAssign struct {
	Ranges []SlotRange `json:"ranges"`
}

func (b SlotsAssign) typeName() string { return "slots-assign" }

func (b SlotsAssign) describe(*State) string {
	text := "slots assigned:"
	for i, r := range b.Ranges {
		if i == 8 {
			return text + fmt.Sprintf(" and %d ranges more", len(b.Ranges)-i)
		}
		text += fmt.Sprintf(" %d-%d to group %d", r.Start, r.End, r.Group)
	}
	return text
}

func (b SlotsAssign) apply(s *State, c Command, _ uint64) *Error {
	if len(b.Ranges) == 0 || len(b.Ranges) > SlotCount {
		return refuse(CodeBadArg, "expected 1 to %d slot ranges, got %d", SlotCount, len(b.Ranges))
	}
	for _, r := range b.Ranges {
		if err := checkSlotRange(r.Start, r.End); err != nil {
			return err
		}
		if _, err := s.group(r.Group, c); err != nil {
			return err
		}
		for i := r.Start; i <= r.End; i++ {
			if owner := s.Slots[i]; owner.Phase != PhaseUnassigned {
				return refuse(CodeBusy, "slot %d is %s, group %d", i, owner.Phase, owner.Group).
					hint("CODIS.ASSIGN accepts only unassigned slots; see CODIS.SLOTS")
			}
			s.Slots[i] = Slot{Phase: PhaseServing, Group: r.Group}
		}
	}
	return nil
}

// SlotRow is a row of CODIS.SLOTS: consecutive slots with equal values.
type SlotRow struct {
	Start, End int
	Phase      Phase
	// Group and Master are zero for unassigned slots.
	Group  int
	Master string
	// Target and Job are 0 unless the slots are migrating.
	Target int
	Job    uint64
}

// Shown returns the slots for display. Slots whose keys are being copied appear as migrating, with their target and job, although
// only the source serves them.
func (s *State) Shown() [SlotCount]Slot {
	shown := s.Slots
	for id, j := range s.Jobs {
		for _, b := range j.Batches {
			if b.Phase != BatchCopying || j.Rule != "" {
				continue
			}
			for _, m := range b.Ranges {
				for i := m.Start; i <= m.End; i++ {
					shown[i].Phase, shown[i].Target, shown[i].Job = PhaseMigrating, m.To, id
				}
			}
		}
	}
	return shown
}

// Ranges returns rows that cover all slots, in slot order.
func (s *State) Ranges() []SlotRow {
	var rows []SlotRow
	slots := s.Shown()
	for i, slot := range slots {
		if i > 0 && slot == slots[i-1] {
			rows[len(rows)-1].End = i
			continue
		}
		rows = append(rows, SlotRow{
			Start: i, End: i, Phase: slot.Phase, Group: slot.Group, Master: s.Groups[slot.Group].Master, Target: slot.Target, Job: slot.Job,
		})
	}
	return rows
}

// Unassigned returns the number of unassigned slots.
func (s *State) Unassigned() int {
	count := 0
	for _, slot := range s.Slots {
		if slot.Phase == PhaseUnassigned {
			count++
		}
	}
	return count
}
