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
	Slot      SlotID       `json:"slot"`
	Group     *GroupID     `json:"group" doc:"Owner of the slot"`
	State     string       `json:"state" enum:"active,adding,deleting"`
	Job       *uint64      `json:"job" doc:"The job that is adding or deleting the rule"`
	Keys      *int64       `json:"keys" doc:"Estimated number of keys in the slot's group; null if its master cannot be read"`
	Bytes     *int64       `json:"bytes" doc:"Estimated memory of these keys"`
	Automatic bool         `json:"automatic" doc:"Whether the leader added the rule for a client's request"`
	Command   Text         `json:"command" doc:"The latest command that added or widened an automatic rule"`
	Client    Text         `json:"client" doc:"The client that sent that command"`
}

// surveyByRule returns a survey of a group that counts keys by the index of their rule.
func surveyByRule(s *topology.State, group int) keyspace.Survey {
	placement, index := s.Placement(), map[*topology.Rule]int{}
	for i := range s.Rules {
		index[&s.Rules[i]] = i + 1
	}
	return keyspace.Survey{Target: masterOf(s, group), Memory: true, Owns: func(i int) bool { return i >= 0 }, Classify: func(db int, key []byte) int {
		_, by := placement.Locate(db, key)
		return index[by] - 1
	}}
}

func (o *Ops) rules(ctx context.Context, who Caller, _ none) (list List[Rule], _ error) {
	s, homes := o.cfg.Store.State(), map[int]bool{}
	for _, r := range s.Rules {
		homes[s.Slots[r.Slot].Group] = true
	}
	delete(homes, 0)
	loads, _ := o.sample(ctx, sortedKeys(homes), func(group int) keyspace.Survey { return surveyByRule(s, group) })
	job, _ := s.RuleJob()
	for i, r := range s.Rules {
		group := s.Slots[r.Slot].Group
		rule := Rule{Name: r.Name, DB: (*Database)(r.DB), Prefixes: r.Prefixes, Slot: SlotID(r.Slot), Group: orNull(GroupID(group)), State: "active"}
		if r.Auto != nil {
			rule.Automatic, rule.Command, rule.Client, rule.Prefixes = true, Text(r.Auto.Command), Text(r.Auto.Client), visiblePrefixes(who, r)
		}
		if job.Rule == r.Name {
			if rule.State, rule.Job = "adding", &job.ID; job.Kind == topology.JobDistribute {
				rule.State = "deleting"
			}
		}
		if load, ok := loads[group]; ok {
			size := load.Slots[i]
			rule.Keys, rule.Bytes = &size.Keys, &size.Bytes
		}
		list = append(list, rule)
	}
	return list, nil
}

// visiblePrefixes returns the prefixes of an automatic rule, which derive from key names, as the caller may see them.
func visiblePrefixes(who Caller, r topology.Rule) []string {
	prefixes := slices.Clone(r.Prefixes)
	for i, p := range prefixes {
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
	unit := s.Unit(r)
	loads, err := o.sample(ctx, sortedKeys(s.Groups), func(group int) keyspace.Survey { return keyspace.Matching(masterOf(s, group), unit) })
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
