package colocate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"codis/migrate/keyspace"
	"codis/raftstore/topology"
	"codis/router/affinity"
	"codis/router/bytesize"
)

// This file decides whether an automatic rule is small enough to keep the cluster sharded.

const (
	// demandSample is the number of keys per group that are sampled for a rule, and forecastSample for one that is not needed yet.
	demandSample   = 20_000
	forecastSample = 2000
	// An amount of data is trivial up to trivialBytes, and up to the fraction 1/trivialDivisor of a server's memory.
	trivialBytes   = 4 << 20
	trivialDivisor = 50
	// trivialKeys is the number of other keys that a database rule may pin.
	trivialKeys = 1000
)

var errUnmeasured = errors.New("its size cannot be measured")

// groupsOfRule returns the groups that can have keys of a new rule.
func groupsOfRule(s *topology.State, r topology.Rule) []int {
	if r.Kind != topology.RuleExact {
		return sortedKeys(groupsWithSlots(s))
	}
	groups, p := map[int]bool{}, s.Placement()
	for _, name := range r.Keys() {
		groups[s.Slots[p.Slot(*r.DB, []byte(name))].Group] = true
	}
	return sortedKeys(groups)
}

// homesFor measures the keys of a step, and returns the slots that it can have within the limits, the best first.
func (c *Controller) homesFor(ctx context.Context, s *topology.State, step affinity.Step, sample int64) (homes []int, err error) {
	if n := s.Unassigned(); n > 0 {
		return nil, fmt.Errorf("%d slots are unassigned", n)
	}
	r, classify := step.Rule, classifier(s, step.Rule)
	sizes, err := c.sample(ctx, groupsOfRule(s, r), func(group int) keyspace.Survey {
		survey := keyspace.ForRule(masterOf(s, group), r, classify)
		survey.MaxKeys = sample
		return survey
	})
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errUnmeasured, err)
	}
	if r.Kind == topology.RuleObject {
		return []int{0}, c.checkLargestObject(s, sizes)
	}
	var total, unruled topology.SlotLoad
	for _, size := range sizes {
		total.Bytes, unruled.Keys, unruled.Bytes = total.Bytes+size.Bytes, unruled.Keys+size.Slots[classUnruled].Keys, unruled.Bytes+size.Slots[classUnruled].Bytes
	}
	if len(r.Prefixes) == 0 && (unruled.Keys > trivialKeys || unruled.Bytes > trivialBytes) {
		return nil, fmt.Errorf("it would pin the whole database, with %d keys and %s", unruled.Keys, bytesize.Format(unruled.Bytes))
	}
	for _, slot := range candidateSlots(s, step, sizes) {
		group := s.Slots[slot].Group
		if refusal := c.checkSize(s, group, total.Bytes, total.Bytes-sizes[group].Bytes); refusal != nil {
			err = cmp.Or(err, refusal)
		} else {
			homes = append(homes, slot)
		}
	}
	if len(homes) == 0 {
		return nil, err
	}
	return homes, nil
}

// The classes of the keys of a rule that has a slot.
const (
	classRuled = iota
	classUnruled
)

// classifier returns the function that classifies the keys of a new rule for a keyspace.Survey. Under a rule for objects, the class is
// the key's future slot.
func classifier(s *topology.State, r topology.Rule) func(db int, key []byte) int {
	unit, now, alone := s.Unit(r), s.Placement(), (&topology.State{Rules: []topology.Rule{r}}).Placement()
	return func(db int, key []byte) int {
		if !unit(db, key) {
			return -1
		}
		if r.Kind == topology.RuleObject {
			return alone.Slot(db, key)
		}
		if _, by := now.Locate(db, key); by != nil && by.HasSlot() {
			return classRuled
		}
		return classUnruled
	}
}

// candidateSlots returns the slots that a step's rule may have. A rule for exact keys goes where most of their data is, so often none moves.
func candidateSlots(s *topology.State, step affinity.Step, sizes map[int]keyspace.Load) []int {
	if step.Pinned {
		return []int{step.Rule.Slot}
	}
	slots := slices.Clone(step.Homes)
	if step.Rule.Kind == topology.RuleExact {
		slices.SortStableFunc(slots, func(a, b int) int { return cmp.Compare(sizes[s.Slots[b].Group].Bytes, sizes[s.Slots[a].Group].Bytes) })
	} else {
		slots = append(slots, HomeSlots(s, sizes)...)
	}
	seen := map[int]bool{}
	return slices.DeleteFunc(slots, func(slot int) (repeated bool) {
		group := s.Slots[slot].Group
		repeated, seen[group] = seen[group], true
		return repeated
	})
}

// checkLargestObject applies checkSize to the slot that gets the most data under a rule for objects. That matters if many keys have the
// same text in the place of the ID.
func (c *Controller) checkLargestObject(s *topology.State, sizes map[int]keyspace.Load) error {
	var slots [topology.SlotCount]topology.SlotLoad
	var keys int64
	for _, size := range sizes {
		for slot, load := range size.Slots {
			slots[slot], keys = topology.SlotLoad{Keys: slots[slot].Keys + load.Keys, Bytes: slots[slot].Bytes + load.Bytes}, keys+load.Keys
		}
	}
	for slot, load := range slots {
		if group := s.Slots[slot].Group; load.Keys > max(trivialKeys, keys/20) {
			if err := c.checkSize(s, group, load.Bytes, load.Bytes-sizes[group].Slots[slot].Bytes); err != nil {
				return fmt.Errorf("one object has too many keys: %w", err)
			}
		}
	}
	return nil
}

// checkSize returns an error if colocate-max-share forbids a group to hold a rule's keys. size is the total size of the keys in bytes,
// and arriving is the part that would move in from other groups.
func (c *Controller) checkSize(s *topology.State, group int, size, arriving int64) error {
	health, share := c.cfg.Health(), int64(s.Settings.Int("colocate-max-share"))
	own := health[s.Groups[group].Master]
	capacity, trivial := cmp.Or(own.MaxMemory, own.HostMemory()), int64(trivialBytes) // some hosted servers report no limit
	if capacity > 0 {
		trivial = min(trivial, capacity/trivialDivisor)
	}
	var all int64
	owners := groupsWithSlots(s)
	for id := range owners {
		all += max(health[s.Groups[id].Master].Memory, 0)
	}
	average := all / int64(len(owners))
	switch excess := own.Memory + arriving - average; {
	case size == 0, len(owners) > 1 && arriving == 0:
	case own.Memory <= 0:
		return fmt.Errorf("%w: the master of group %d has not been probed yet", errUnmeasured, group)
	case len(owners) > 1 && arriving <= trivial:
	case capacity > 0 && size > capacity*share/100:
		return fmt.Errorf("it would hold %s, more than %d%% of a server's memory (colocate-max-share)", bytesize.Format(size), share)
	case share < 100 && excess > max(trivial, average*share/100):
		return fmt.Errorf("it would hold %s, and make group %d more than %d%% larger than the average (colocate-max-share)", bytesize.Format(size), group, share)
	}
	return nil
}

// obstacleTo returns the reason why a rule that is not needed yet would be refused, or "".
func (c *Controller) obstacleTo(ctx context.Context, s *topology.State, wider affinity.Option) string {
	err := cmp.Or(wider.Err, c.refusalOf(s, wider.Rule))
	if err == nil {
		_, err = c.homesFor(ctx, s, wider.Step, forecastSample)
	}
	if err == nil || errors.Is(err, errUnmeasured) {
		return ""
	}
	return err.Error()
}
