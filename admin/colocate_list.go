package admin

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"codis/admin/internal/operation"
	"codis/migrate"
	"codis/migrate/keyspace"
	"codis/raftstore/topology"
	"codis/router/usertext"
)

// Rule is a co-location rule and the size of its keys.
type Rule struct {
	operation.Named
	Name      string       `json:"name"`
	DB        *Database    `json:"db" doc:"Null for all databases"`
	Prefixes  List[string] `json:"prefixes" doc:"Empty for a whole database"`
	Slot      SlotID       `json:"slot" doc:"0 if the keys stay sharded"`
	Group     *GroupID     `json:"group" doc:"Owner of the slot; null if the keys stay sharded"`
	State     string       `json:"state" enum:"active,adding,deleting"`
	Job       *uint64      `json:"job" doc:"The job that is adding or deleting the rule"`
	Keys      *int64       `json:"keys" doc:"Estimated number of keys; null if a master cannot be read, or for split transactions"`
	Bytes     *int64       `json:"bytes" doc:"Estimated memory of these keys"`
	Automatic bool         `json:"automatic" doc:"Whether the leader added the rule for a client's request"`
	Command   Text         `json:"command" doc:"The latest command that added or widened an automatic rule"`
	Client    Text         `json:"client" doc:"The client that sent that command"`
	Kind      string       `json:"kind" enum:"pin,exact,object,split" doc:"pin: all keys share one slot; exact: the same, for the listed keys only; object: the keys with one ID share a slot; split: transactions run once per group"`
	Separator Text         `json:"separator" doc:"The character that ends the ID, in a rule for objects"`
}

// ruleSizes holds the size of the keys of rules, by name and group. A group that could not be measured is absent.
type ruleSizes map[string]map[int]ruleSize

type ruleSize struct {
	topology.SlotLoad
	// largest is the size of the rule's largest slot.
	largest topology.SlotLoad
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

// measureRules measures exact keys one by one, and the other rules in a sample of up to the given number of keys per group.
func (o *Ops) measureRules(ctx context.Context, s *topology.State, sample int64) ruleSizes {
	// rules holds the indexes of the rules to measure, by database and group. The database is -1 for the sample.
	rules, sizes, placement, index := map[int]map[int][]int{}, ruleSizes{}, s.Placement(), map[*topology.Rule]int{}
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
		loads, _ := o.sample(ctx, sortedKeys(byGroup), func(group int) keyspace.Survey {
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

func (o *Ops) rules(ctx context.Context, who Caller, _ none) (list List[Rule], _ error) {
	s := o.cfg.Store.State()
	sizes := o.measureRules(ctx, s, 0)
	for _, r := range s.Rules {
		rule := Rule{Name: r.Name, DB: (*Database)(r.DB), Prefixes: r.Prefixes, Slot: SlotID(r.Slot), State: "active", Kind: cmp.Or(string(r.Kind), "pin"), Separator: Text(r.Separator)}
		if r.HasSlot() {
			rule.Group = orNull(GroupID(s.Slots[r.Slot].Group))
		}
		if r.Auto != nil {
			rule.Automatic, rule.Command, rule.Client, rule.Prefixes = true, Text(r.Auto.Command), Text(r.Auto.Client), visiblePrefixes(who, r)
		}
		if job, changing := s.JobFor(r.Name); changing {
			if rule.State, rule.Job = "adding", &job.ID; job.Kind == topology.JobDistribute {
				rule.State = "deleting"
			}
		}
		if n := len(sizes[r.Name]); n > 0 && n == len(groupsWithKeys(s, r)) {
			rule.Keys, rule.Bytes = new(int64), new(int64)
			for _, size := range sizes[r.Name] {
				*rule.Keys, *rule.Bytes = *rule.Keys+size.Keys, *rule.Bytes+size.Bytes
			}
		}
		list = append(list, rule)
	}
	return list, nil
}

// visiblePrefixes returns the prefixes of an automatic rule, which derive from key names, as the caller may see them.
func visiblePrefixes(who Caller, r topology.Rule) []string {
	prefixes := slices.Clone(r.Prefixes)
	for i, p := range r.Literals() {
		if !who.user.MayRead(strings.TrimSuffix(p, topology.Exact)) {
			prefixes[i] = usertext.Hidden
		}
	}
	return prefixes
}

type ruleLookup struct {
	DB   Database `syntax:"db" json:"db" doc:"Database number"`
	Keys []string `syntax:"key [key ...]" json:"key" doc:"A key; may be repeated"`
}

// KeyRule is a key's slot and group, and the co-location rule that matches the key, if any.
type KeyRule struct {
	Key   string   `json:"key" resp:"-"`
	Slot  SlotID   `json:"slot"`
	Group *GroupID `json:"group"`
	Rule  *string  `json:"rule"`
}

func (o *Ops) ruleLookup(_ context.Context, _ Caller, r ruleLookup) (list List[KeyRule], _ error) {
	s := o.cfg.Store.State()
	placement := s.Placement()
	for _, key := range r.Keys {
		slot, by := placement.Locate(int(r.DB), []byte(key))
		row := KeyRule{Key: key, Slot: SlotID(slot), Group: orNull(GroupID(s.Slots[slot].Group))}
		if by != nil {
			row.Rule = &by.Name
		}
		list = append(list, row)
	}
	return list, nil
}

// measureUnit returns the size of a rule's keys in each group, and a warning if any group could not be measured.
func (o *Ops) measureUnit(ctx context.Context, s *topology.State, r topology.Rule) (map[int]keyspace.Load, migrate.Report) {
	classify := classifier(s, r)
	if r.Kind == topology.RuleSplit { // it places no key, but matches those that it would pin
		classify = classifier(new(topology.State), topology.Rule{Name: r.Name, DB: r.DB, Prefixes: r.Prefixes})
	}
	loads, err := o.sample(ctx, sortedKeys(s.Groups), func(group int) keyspace.Survey { return keyspace.ForRule(masterOf(s, group), r, classify) })
	if err != nil {
		return loads, migrate.Report{{Name: "size", Result: migrate.ResultWarn, Text: "the size is incomplete: " + err.Error()}}
	}
	return loads, nil
}

// sample surveys groups in parallel within CountTimeout. It omits the groups that fail, and returns one of their errors.
func (o *Ops) sample(ctx context.Context, groups []int, of func(group int) keyspace.Survey) (loads map[int]keyspace.Load, failed error) {
	ctx, cancel := context.WithTimeout(ctx, o.cfg.CountTimeout)
	defer cancel()
	loads = map[int]keyspace.Load{}
	var mu sync.Mutex
	var all sync.WaitGroup
	for _, group := range groups {
		all.Go(func() {
			survey := of(group)
			survey.MaxKeys, survey.Until = cmp.Or(survey.MaxKeys, o.cfg.CountLimit), time.Now().Add(o.cfg.CountTimeout/2)
			load, err := o.cfg.Redis.Measure(ctx, survey)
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
