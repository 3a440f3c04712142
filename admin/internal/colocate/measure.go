package colocate

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"codis/migrate"
	"codis/migrate/keyspace"
	"codis/migrate/redis"
	"codis/raftstore/topology"
)

// Sizes holds the size of the keys of rules, by name and group. A group that could not be measured is absent.
type Sizes map[string]map[int]ruleSize

type ruleSize struct {
	topology.SlotLoad
	// largest is the size of the rule's largest slot.
	largest topology.SlotLoad
}

// Total returns the size of a rule's keys, and whether all of its groups were measured.
func (sizes Sizes) Total(s *topology.State, r topology.Rule) (total topology.SlotLoad, complete bool) {
	for _, size := range sizes[r.Name] {
		total.Keys, total.Bytes = total.Keys+size.Keys, total.Bytes+size.Bytes
	}
	n := len(sizes[r.Name])
	return total, n > 0 && n == len(groupsWithKeys(s, r))
}

// groupsWithKeys returns the groups that have the keys of an existing rule.
func groupsWithKeys(s *topology.State, r topology.Rule) []int {
	switch {
	case r.Kind == topology.RuleObject:
		return sortedKeys(groupsWithSlots(s))
	case r.HasSlot() && s.Slots[r.Slot].Group != 0:
		return []int{s.Slots[r.Slot].Group}
	}
	return nil
}

// MeasureRules measures exact keys one by one, and the other rules in a sample of up to the given number of keys per group.
func (c *Controller) MeasureRules(ctx context.Context, s *topology.State, sample int64) Sizes {
	// rules holds the indexes of the rules to measure, by database and group. The database is -1 for the sample.
	rules, sizes, placement, index := map[int]map[int][]int{}, Sizes{}, s.Placement(), map[*topology.Rule]int{}
	for i, r := range s.Rules {
		db := -1
		if index[&s.Rules[i]], sizes[r.Name] = i, (map[int]ruleSize{}); r.Kind == topology.RuleExact {
			db = *r.DB
		}
		for _, group := range groupsWithKeys(s, r) {
			if rules[db] == nil {
				rules[db] = map[int][]int{}
			}
			rules[db][group] = append(rules[db][group], i)
		}
	}
	for db, byGroup := range rules {
		loads, _ := c.sample(ctx, sortedKeys(byGroup), func(group int) keyspace.Survey {
			survey := keyspace.ForRule(masterOf(s, group), topology.Rule{}, func(db int, key []byte) int {
				slot, by := placement.Locate(db, key)
				if i, ok := index[by]; ok {
					return i*topology.SlotCount + slot
				}
				return -1
			})
			for _, i := range byGroup[group] {
				survey.Keys = append(survey.Keys, s.Rules[i].Keys()...)
			}
			if survey.MaxKeys = sample; db >= 0 {
				survey.DB = &db
			}
			return survey
		})
		for group, load := range loads {
			byRule := map[int]ruleSize{}
			for class, one := range load.Slots {
				size := byRule[class/topology.SlotCount]
				if size.Keys, size.Bytes = size.Keys+one.Keys, size.Bytes+one.Bytes; one.Bytes >= size.largest.Bytes {
					size.largest = one
				}
				byRule[class/topology.SlotCount] = size
			}
			for _, i := range byGroup[group] {
				sizes[s.Rules[i].Name][group] = byRule[i]
			}
		}
	}
	return sizes
}

// MeasureUnit returns the size of a rule's keys in each group, and a warning if any group could not be measured.
func (c *Controller) MeasureUnit(ctx context.Context, s *topology.State, r topology.Rule) (map[int]keyspace.Load, migrate.Report) {
	classify := classifier(s, r)
	if r.Kind == topology.RuleSplit { // it places no key, but matches those that it would pin
		classify = classifier(new(topology.State), topology.Rule{Name: r.Name, DB: r.DB, Prefixes: r.Prefixes})
	}
	loads, err := c.sample(ctx, sortedKeys(s.Groups), func(group int) keyspace.Survey { return keyspace.ForRule(masterOf(s, group), r, classify) })
	if err != nil {
		return loads, migrate.Report{{Name: "size", Result: migrate.ResultWarn, Text: "the size is incomplete: " + err.Error()}}
	}
	return loads, nil
}

// sample surveys groups in parallel within CountTimeout. It omits the groups that fail, and returns one of their errors.
func (c *Controller) sample(ctx context.Context, groups []int, of func(group int) keyspace.Survey) (loads map[int]keyspace.Load, failed error) {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.CountTimeout)
	defer cancel()
	loads = map[int]keyspace.Load{}
	var mu sync.Mutex
	var all sync.WaitGroup
	for _, group := range groups {
		all.Go(func() {
			survey := of(group)
			survey.MaxKeys, survey.Until = cmp.Or(survey.MaxKeys, c.cfg.CountLimit), time.Now().Add(c.cfg.CountTimeout/2)
			load, err := c.cfg.Measure(ctx, survey)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				failed = fmt.Errorf("group %d: %w", group, err)
				return
			}
			loads[group] = load
		})
	}
	all.Wait()
	return loads, failed
}

func groupsWithSlots(s *topology.State) map[int]bool {
	groups := map[int]bool{}
	for _, slot := range s.Slots {
		groups[slot.Group] = true
	}
	delete(groups, 0)
	return groups
}

func sortedKeys[V any](groups map[int]V) []int { return slices.Sorted(maps.Keys(groups)) }

func masterOf(s *topology.State, group int) redis.Target {
	return redis.TargetFor(s, group, s.Groups[group].Master)
}
