package topology

import (
	"bytes"
	"cmp"
	"slices"
)

// Rule is a co-location rule: all keys that it matches share one slot.
type Rule struct {
	Name string `json:"name"`
	// DB limits the rule to one database; nil means all. Without Prefixes, the rule matches the whole database and
	// takes precedence over prefix rules.
	DB *int `json:"db,omitempty"`
	// Prefixes are compared with a key's hash tag, or with the whole key if it has none. So a rule never separates keys
	// that share a tag. Within a database, no prefix of any rule starts with another. See also Exact.
	Prefixes []string `json:"prefixes,omitempty"`
	Slot     int      `json:"slot"`
	// Except lists the groups for which the rule is not in effect, while a job adds or deletes it. A key that would belong to one
	// of these groups without the rule stays there.
	Except []int `json:"except,omitempty"`
	// Replaces lists the narrower rules that a running job is merging into this one. They still apply to the keys that Except
	// excludes.
	Replaces []FormerRule `json:"replaces,omitempty"`
	// Auto is nil for an operator's rule.
	Auto *Automatic `json:"auto,omitempty"`
}

// FormerRule is a Rule that is being replaced, or has been deleted.
type FormerRule struct {
	Name     string     `json:"name"`
	DB       *int       `json:"db,omitempty"`
	Prefixes []string   `json:"prefixes"`
	Slot     int        `json:"slot"`
	Auto     *Automatic `json:"auto,omitempty"`
}

func (r Rule) former() (rules []Rule) {
	for _, f := range r.Replaces {
		rules = append(rules, Rule{Name: f.Name, DB: f.DB, Prefixes: f.Prefixes, Slot: f.Slot, Auto: f.Auto})
	}
	return rules
}

// Placement maps keys to slots. It is immutable, and nil is the placement without rules.
type Placement struct {
	everywhere prefixTable
	databases  []databaseRules
	// replaced holds the rules of Rule.Replaces.
	replaced *Placement
}

type databaseRules struct {
	whole    *placedRule
	prefixes prefixTable
}

type placedRule struct {
	*Rule
	except *[SlotCount]bool
}

// prefixTable is sorted by prefix.
type prefixTable []prefixEntry

type prefixEntry struct {
	prefix string
	rule   *placedRule
}

// Placement compiles the state's rules. Callers should keep the result rather than call it for each key.
func (s *State) Placement() *Placement { return s.compile(s.Rules) }

func (s *State) compile(rules []Rule) *Placement {
	if len(rules) == 0 {
		return nil
	}
	p := &Placement{}
	for i := range rules {
		r := &placedRule{Rule: &rules[i]}
		p.replaced = cmp.Or(p.replaced, s.compile(r.former()))
		if len(r.Except) > 0 {
			r.except = new([SlotCount]bool)
			for slot := range s.Slots {
				r.except[slot] = slices.Contains(r.Except, s.Slots[slot].Group)
			}
		}
		p.add(r)
	}
	p.everywhere.sort()
	for _, db := range p.databases {
		db.prefixes.sort()
	}
	return p
}

func (p *Placement) add(r *placedRule) {
	table := &p.everywhere
	if r.DB != nil {
		for len(p.databases) <= *r.DB {
			p.databases = append(p.databases, databaseRules{})
		}
		db := &p.databases[*r.DB]
		if table = &db.prefixes; len(r.Prefixes) == 0 {
			db.whole = r
		}
	}
	for _, prefix := range r.Prefixes {
		*table = append(*table, prefixEntry{prefix, r})
	}
}

// Slot returns the slot of a key in a database.
func (p *Placement) Slot(db int, key []byte) int {
	if p == nil {
		return SlotOf(key)
	}
	slot, _ := p.Locate(db, key)
	return slot
}

// Locate is like Slot, and also returns the rule that placed the key, or nil.
func (p *Placement) Locate(db int, key []byte) (slot int, by *Rule) {
	tag := HashTag(key)
	if slot = hashSlot(tag); p == nil {
		return slot, nil
	}
	if p.replaced != nil {
		slot, by = p.replaced.Locate(db, key)
	}
	layers := [2]*placedRule{p.everywhere.find(tag)}
	if db < len(p.databases) {
		layers = [2]*placedRule{cmp.Or(layers[0], p.databases[db].prefixes.find(tag)), p.databases[db].whole}
	}
	for _, r := range layers {
		if r != nil && (r.except == nil || !r.except[slot]) {
			slot, by = r.Slot, r.Rule
		}
	}
	return slot, by
}

// Covering returns the rule that places all keys whose hash tag starts with prefix, or nil. The prefix may be an exact one.
func (p *Placement) Covering(db int, prefix []byte) *Rule {
	prefix, exact := bytes.CutSuffix(prefix, []byte(Exact))
	_, rule := p.Locate(db, prefix)
	if _, longer := p.Locate(db, append(slices.Clip(prefix), 0)); !exact && longer != rule { // the rule has only the exact key
		return nil
	}
	return rule
}

// DatabaseSlot returns the slot that holds all keys of a database, if there is one.
func (p *Placement) DatabaseSlot(db int) (slot int, ok bool) {
	if p == nil || db >= len(p.databases) || p.databases[db].whole == nil {
		return 0, false
	}
	r := p.databases[db].whole
	return r.Slot, r.except == nil
}

func (t prefixTable) sort() {
	slices.SortFunc(t, func(a, b prefixEntry) int { return cmp.Compare(a.prefix, b.prefix) })
}

// find is a binary search, which works because no prefix starts with another. It treats the tag as if Exact followed it.
func (t prefixTable) find(tag []byte) *placedRule {
	for len(t) > 0 {
		middle := len(t) / 2
		prefix, n := t[middle].prefix, 0
		for n < len(prefix) && n < len(tag) && prefix[n] == tag[n] {
			n++
		}
		switch {
		case n == len(prefix), n == len(tag) && prefix[n:] == Exact:
			return t[middle].rule
		case n == len(tag) && Exact < prefix[n:], n < len(tag) && tag[n] < prefix[n]:
			t = t[:middle]
		default:
			t = t[middle+1:]
		}
	}
	return nil
}
