package admin

import (
	"context"
	"slices"
	"sync"
	"time"

	"codis/admin/internal/operation"
	"codis/admin/internal/warning"
	"codis/migrate/keyspace"
	"codis/raftstore/topology"
)

func slotOperations() []Operation {
	return []Operation{{
		Name: "CODIS.SLOTS", HTTP: "slots GET /slots", Do: operation.Read((*Ops).slots),
		Help:     "Show slot assignments",
		Examples: []string{"codis slots", "codis slots 0 511 --json"},
	}, {
		Name: "CODIS.SLOT", HTTP: "lookup GET /slots/lookup", Do: operation.Read((*Ops).slot),
		Help: "Show the slot, group and master of keys",
		About: "If a key has a hash tag (the text between the first { and the next }), only the tag is hashed.\n" +
			"Co-location rules apply as in database 0; CODIS.COLOCATE LOOKUP 1 key checks database 1.",
		Examples: []string{"codis slot user:1 '{user:1}:cart'"},
	}}
}

type slotsRequest struct {
	Start *SlotID `syntax:"[start" json:"start" doc:"The first slot"`
	End   *SlotID `syntax:"end]" json:"end" doc:"The last slot"`
}

func (r slotsRequest) Validate() error {
	switch {
	case (r.Start == nil) != (r.End == nil):
		return operation.Arity("CODIS.SLOTS")
	case r.Start == nil:
		return nil
	}
	return checkRange(*r.Start, *r.End)
}

// Slots is a section of the slot table, in slot order.
type Slots struct {
	Epoch  uint64          `json:"epoch"`
	Ranges List[SlotRange] `json:"ranges" doc:"Adjacent slots with identical state form one range"`
}

// SlotRange is a run of adjacent slots with identical state.
type SlotRange struct {
	Start  SlotID   `json:"start"`
	End    SlotID   `json:"end" doc:"Included"`
	Phase  string   `json:"phase" enum:"unassigned,serving,holding,migrating"`
	Group  *GroupID `json:"group" doc:"Owning group"`
	Master *string  `json:"master"`
	Target *GroupID `json:"target" doc:"Target group of the migration"`
	Job    *uint64  `json:"job" resp:"-" doc:"Migration job"`
	Down   bool     `json:"down" resp:"-" doc:"Whether the slots are unavailable because this node cannot use their master"`
}

func (s Slots) Reply() any { return s.Ranges }

// slots lists the slot ranges, clipped to the requested range.
func (o *Ops) slots(_ context.Context, _ Caller, r slotsRequest) (Slots, error) {
	first, last := 0, topology.SlotCount-1
	if r.Start != nil {
		first, last = int(*r.Start), int(*r.End)
	}
	state, health := o.cfg.Store.State(), o.cfg.Health()
	t := Slots{Epoch: state.Epoch}
	for _, row := range state.Ranges() {
		if start, end := max(row.Start, first), min(row.End, last); start <= end {
			t.Ranges = append(t.Ranges, SlotRange{Start: SlotID(start), End: SlotID(end), Phase: row.Phase.String(), Group: orNull(GroupID(row.Group)),
				Master: orNull(row.Master), Target: orNull(GroupID(row.Target)), Job: orNull(row.Job), Down: row.Master != "" && warning.Unusable(health[row.Master].State)})
		}
	}
	return t, nil
}

type slotRequest struct {
	Keys []string `syntax:"key [key ...]" json:"key" doc:"A key; may be repeated"`
}

// KeySlot is a key's slot, with its group and master if the slot is assigned.
type KeySlot struct {
	Key    string   `json:"key" resp:"-"`
	Slot   SlotID   `json:"slot"`
	Group  *GroupID `json:"group"`
	Master *string  `json:"master"`
}

func (o *Ops) slot(_ context.Context, _ Caller, r slotRequest) (List[KeySlot], error) {
	state := o.cfg.Store.State()
	placement := state.Placement()
	list := make(List[KeySlot], len(r.Keys))
	for i, key := range r.Keys {
		slot := placement.Slot(0, []byte(key))
		group := state.Slots[slot].Group
		list[i] = KeySlot{Key: key, Slot: SlotID(slot), Group: orNull(GroupID(group)), Master: orNull(state.Groups[group].Master)}
	}
	return list, nil
}

func assignOperations() []Operation {
	return []Operation{{
		Name: "CODIS.ASSIGN", HTTP: "assign POST /slots/assign", Takes: TakesServers, Do: operation.Change((*Ops).assign),
		Help:     "Assign unassigned slots to a group without migrating data",
		Examples: []string{"codis assign 0 511 1"},
	}, {
		Name: "CODIS.ASSIGN", Sub: "AUTO", HTTP: "assign POST /slots/assign", Takes: TakesServers, Do: operation.Change((*Ops).assignAuto),
		Help:     "Distribute all unassigned slots evenly without migrating data",
		Examples: []string{"codis assign auto"},
	}}
}

// Assign is the request of CODIS.ASSIGN.
type Assign struct {
	Start SlotID  `syntax:"start" json:"start"`
	End   SlotID  `syntax:"end" json:"end" doc:"Included"`
	Group GroupID `syntax:"gid" json:"group"`
}

func (r Assign) Validate() error { return checkRange(r.Start, r.End) }

func (o *Ops) assign(ctx context.Context, who Caller, r Assign) (Notes, error) {
	return o.assignRanges(ctx, who, []topology.SlotRange{{Start: int(r.Start), End: int(r.End), Group: int(r.Group)}})
}

func (o *Ops) assignAuto(ctx context.Context, who Caller, _ none) (done Notes, err error) {
	plan, err := topology.PlanAssignAuto(o.cfg.Store.State())
	if err != nil {
		return done, err
	}
	if len(plan) == 0 {
		done.Addf("all slots are already assigned")
		return done, nil
	}
	for i, p := range plan {
		if i == warning.MaxSpans {
			done.Addf("and %d more ranges, see CODIS.SLOTS", len(plan)-i)
			break
		}
		done.Addf("slots %d-%d: group %d", p.Start, p.End, p.Group)
	}
	more, err := o.assignRanges(ctx, who, plan)
	return Notes{Notes: append(done.Notes, more.Notes...)}, err
}

// assignRanges assigns slots, and warns if a master stores keys that now belong to another group.
func (o *Ops) assignRanges(ctx context.Context, who Caller, ranges []topology.SlotRange) (done Notes, err error) {
	owned := warning.SlotsPerGroup(o.cfg.Store.State())
	if err := o.propose(ctx, who, topology.SlotsAssign{Ranges: ranges}); err != nil {
		return done, err
	}
	var owners []int // groups that get their first slots
	for _, r := range ranges {
		if owned[r.Group] == 0 && !slices.Contains(owners, r.Group) {
			owners = append(owners, r.Group)
		}
	}
	o.noteFunctions(ctx, &done, owners...)
	o.noteAllOrphans(ctx, &done, o.cfg.Store.State())
	return done, nil
}

// noteAllOrphans runs noteOrphans for all groups concurrently, so that a slow group does not use up the others' time. state may be
// the simulated result of an import.
func (o *Ops) noteAllOrphans(ctx context.Context, done *Notes, state *topology.State) {
	ids := sortedKeys(state.Groups)
	notes := make([]Notes, len(ids))
	var wg sync.WaitGroup
	for i, id := range ids {
		wg.Go(func() { o.noteOrphans(ctx, &notes[i], state, id) }) // bounded by CountTimeout
	}
	wg.Wait()
	for _, of := range notes {
		done.Notes = append(done.Notes, of.Notes...)
	}
}

// noteOrphans adds a warning if a group's master stores keys that clients cannot reach, because their slots belong to another group
// or are unassigned. The scan is limited to CountTimeout, and never undoes the preceding change.
func (o *Ops) noteOrphans(ctx context.Context, done *Notes, state *topology.State, group int) {
	ctx, cancel := context.WithTimeout(ctx, o.cfg.CountTimeout)
	defer cancel()
	g, ok := state.Groups[group]
	if !ok {
		return
	}
	found, err := o.cfg.Redis.InspectKeys(ctx, keyspace.Question{Target: masterOf(state, group), Placement: state.Placement(), MaxKeys: o.cfg.CountLimit, Place: func(slot int) keyspace.Place {
		switch owner := state.Slots[slot]; {
		case owner.Phase == topology.PhaseUnassigned:
			return keyspace.PlaceUnserved
		case owner.Group != group && !state.MovesAt(slot, group):
			return keyspace.PlaceForeign
		}
		return keyspace.PlaceOwn
	}})
	if err != nil {
		done.Addf("warning: group %d: cannot scan for orphaned keys: %v", group, err)
		return
	}
	about := "about"
	if found.Partial {
		about = "at least"
	}
	if found.Foreign.Keys > 0 {
		done.Addf("warning: group %d: its master %s holds %s %d keys in slots that other groups own, such as %s: clients cannot reach them; CODIS.FSCK REPAIR RESCUE moves them to their owners",
			group, g.Master, about, found.Foreign.Keys, found.Foreign.Example)
	}
	if found.Unserved.Keys > 0 {
		done.Addf("warning: group %d: its master %s holds %s %d keys in unassigned slots: assign those slots to group %d to serve them",
			group, g.Master, about, found.Unserved.Keys, group)
	}
}

// functionsBarrier limits the wait for all nodes to learn of a group. Until then, a node would omit the group when a client loads a
// function library.
const functionsBarrier = time.Second

// noteFunctions copies the other groups' function libraries to groups that were just added or got their first slots. A failure adds
// a warning, but does not undo the preceding change.
func (o *Ops) noteFunctions(ctx context.Context, done *Notes, groups ...int) {
	ctx, cancel := context.WithTimeout(ctx, o.cfg.CountTimeout)
	defer cancel()
	state := o.cfg.Store.State()
	for _, id := range groups {
		if _, ok := state.Groups[id]; !ok || len(state.Groups) == 1 {
			continue
		}
		adopted, cancel := context.WithTimeout(ctx, functionsBarrier)
		// Ignore the error: an unresponsive node loses its lease and stops serving clients.
		_, _ = o.cfg.Store.Barrier(adopted, state.Epoch)
		cancel()
		switch given, err := o.cfg.Redis.GiveFunctions(ctx, state, id); {
		case err != nil:
			done.Addf("warning: group %d: function libraries of other groups could not be loaded: %v; repeat FUNCTION LOAD REPLACE", id, err)
		case given.String() != "":
			done.Addf("group %d: %s", id, given)
		}
	}
}

// checkRange rejects a reversed slot range.
func checkRange(start, end SlotID) error {
	if start > end {
		return operation.BadArg("the range %d to %d is reversed: give the lower slot first", start, end)
	}
	return nil
}
