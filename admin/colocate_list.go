package admin

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"codis/admin/internal/operation"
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
	Separator Text         `json:"separator" doc:"The character that ends the ID, in a rule for objects; empty if its prefixes are patterns"`
}

func (o *Ops) rules(ctx context.Context, who Caller, _ none) (list List[Rule], _ error) {
	s := o.cfg.Store.State()
	sizes := o.colocation.MeasureRules(ctx, s, 0)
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
		if total, complete := sizes.Total(s, r); complete {
			rule.Keys, rule.Bytes = &total.Keys, &total.Bytes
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
