package colocate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"codis/migrate/keyspace"
	"codis/raftstore/topology"
	"codis/router/affinity"
	"codis/router/bytesize"
)

// This file decides where an automatic rule fits. It goes to a group that stays balanced, or else to the one with the most room, as long as
// that stays below half of its memory. An operator who changes colocate-max-share allows only the former.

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
	isLargeDatabase := len(r.Prefixes) == 0 && (unruled.Keys > trivialKeys || unruled.Bytes > trivialBytes)
	room := map[int]int64{}
	var uneven []int
	for _, slot := range candidateSlots(s, step, sizes) {
		group := s.Slots[slot].Group
		arriving := total.Bytes - sizes[group].Bytes
		refusal := c.checkShare(s, group, total.Bytes, arriving)
		if room[slot] = c.roomAfter(s, group, arriving); refusal == nil && !isLargeDatabase {
			homes = append(homes, slot)
		} else if err = cmp.Or(err, refusal); room[slot] > 0 {
			uneven = append(uneven, slot)
		}
	}
	if isLargeDatabase && (uneven == nil || c.isMostOfCluster(s, unruled)) {
		return nil, fmt.Errorf("it would pin the whole database, with %d keys and %s", unruled.Keys, bytesize.Format(unruled.Bytes))
	}
	slices.SortStableFunc(uneven, func(a, b int) int { return cmp.Compare(room[b], room[a]) })
	if homes = append(homes, uneven...); len(homes) == 0 {
		return nil, err
	}
	return homes, nil
}

// isMostOfCluster reports whether a load has more than half of the cluster's keys or memory. A smaller database is as good a namespace as
// a prefix.
func (c *Controller) isMostOfCluster(s *topology.State, load topology.SlotLoad) bool {
	var all topology.SlotLoad
	health := c.cfg.Health()
	for id := range groupsWithSlots(s) {
		h := health[s.Groups[id].Master]
		all.Keys, all.Bytes = all.Keys+h.Keys, all.Bytes+h.Memory
	}
	return 2*load.Keys > all.Keys || 2*load.Bytes > all.Bytes
}

// roomAfter returns how many bytes a group stays below half of its memory after receiving the given number. It is not positive if that
// is unknown, or if an operator has changed colocate-max-share. Without maxmemory, the servers of a host share its RAM.
func (c *Controller) roomAfter(s *topology.State, group int, arriving int64) int64 {
	health, master := c.cfg.Health(), s.Groups[group].Master
	own := health[master]
	if _, chosen := s.Settings["colocate-max-share"]; chosen || own.Memory <= 0 {
		return 0
	}
	if own.MaxMemory > 0 {
		return own.MaxMemory/2 - own.Memory - arriving
	}
	room := own.HostMemory() / 2
	for id, g := range s.Groups {
		for _, server := range g.Servers {
			if hostOf(server.Addr) != hostOf(master) {
				continue
			}
			if room -= max(health[server.Addr].Memory, 0); id == group {
				room -= arriving
			}
		}
	}
	return room
}

func hostOf(addr string) string {
	host, _, _ := net.SplitHostPort(addr)
	return host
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

// checkSize returns an error if a group cannot hold a rule's keys. size is the total size of the keys in bytes, and arriving is the part
// that would move in from other groups.
func (c *Controller) checkSize(s *topology.State, group int, size, arriving int64) error {
	if c.roomAfter(s, group, arriving) > 0 {
		return nil
	}
	return c.checkShare(s, group, size, arriving)
}

// checkShare is like checkSize, but applies colocate-max-share however much room the group has.
func (c *Controller) checkShare(s *topology.State, group int, size, arriving int64) error {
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
	average, limit := all/int64(len(owners)), "(colocate-max-share)"
	if _, chosen := s.Settings["colocate-max-share"]; !chosen && capacity > 0 {
		limit += fmt.Sprintf(", and group %d would use more than half of its memory", group)
	}
	switch excess := own.Memory + arriving - average; {
	case size == 0, len(owners) > 1 && arriving == 0:
	case own.Memory <= 0:
		return fmt.Errorf("%w: the master of group %d has not been probed yet", errUnmeasured, group)
	case len(owners) > 1 && arriving <= trivial:
	case capacity > 0 && size > capacity*share/100:
		return fmt.Errorf("it would hold %s, more than %d%% of a server's memory %s", bytesize.Format(size), share, limit)
	case share < 100 && excess > max(trivial, average*share/100):
		return fmt.Errorf("it would hold %s, and make group %d more than %d%% larger than the average %s", bytesize.Format(size), group, share, limit)
	}
	return nil
}

// obstacleTo returns the reason why a rule that is not needed yet would be refused, or "".
func (c *Controller) obstacleTo(ctx context.Context, s *topology.State, wider affinity.Option) string {
	err := cmp.Or(wider.Err, c.refusalOf(s, wider.Rule))
	if err == nil {
		// A small sample misses the few large keys of an index, so the size that is reported comes from the same sample as a demand's.
		if _, err = c.homesFor(ctx, s, wider.Step, forecastSample); err != nil && !errors.Is(err, errUnmeasured) {
			if _, err = c.homesFor(ctx, s, wider.Step, demandSample); err != nil && !errors.Is(err, errUnmeasured) {
				c.refuse(s, wider.Rule, err, refusalExpiry)
			}
		}
	}
	if err == nil || errors.Is(err, errUnmeasured) {
		return ""
	}
	return err.Error()
}

// WithLatestObstacles returns a state for reports, in which the obstacles are the leader's latest refusals, as clients get them. A stored
// obstacle is as old as its rule.
func (c *Controller) WithLatestObstacles(s *topology.State) *topology.State {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.refusals) == 0 {
		return s
	}
	updated := *s
	updated.Rules = slices.Clone(s.Rules)
	for i, r := range s.Rules {
		if r.Auto == nil || r.Auto.Obstacle == "" {
			continue
		}
		var latest time.Time
		for _, refusal := range c.refusals {
			if refusal.rule.Kind == topology.RulePin && len(refusal.rule.Prefixes) > 0 && refusal.until.After(latest) && refusal.rule.Overlaps(r) {
				auto := *r.Auto
				latest, auto.Obstacle, updated.Rules[i].Auto = refusal.until, refusal.reason.Error(), &auto
			}
		}
	}
	return &updated
}
