package topology

import (
	"bytes"
	"cmp"
	"hash/crc32"
	"slices"
	"strings"
)

// Placement maps keys to slots. It is immutable, and nil is the placement without rules.
type Placement struct {
	objects, exact, pins, splits layer
	// hasExact marks the slots that the keys of each RuleExact would have without that rule. For a key in any other slot, the search of
	// the layer exact is skipped.
	hasExact [SlotCount]bool
	// residents holds, by slot, the complete or replaced rules whose keys are all in that slot.
	residents map[int][]*Rule
	// kin holds the prefixes of the rules for objects, by Rule.BaseOf.
	kin map[string][]string
}

// layer holds the rules of one kind.
type layer struct {
	everywhere prefixTable
	databases  []databaseRules
}

type databaseRules struct {
	whole    *placedRule
	prefixes prefixTable
	// patterns is sorted by precedence. The prefix of an entry is its pattern's lead.
	patterns []prefixEntry
}

type placedRule struct {
	*Rule
	// owners holds the group of each slot, and is nil unless the rule is partial.
	owners *[SlotCount]int
	// replaced holds the rules of Rule.Replaces. For a partial RuleObject, it also holds the other rules of that kind.
	replaced *Placement
	// base is nil unless the rule has patterns. baseCRC is the checksum of the text that Rule.Base puts before the ID.
	base    *Pattern
	baseCRC uint32
}

// prefixTable is sorted by prefix.
type prefixTable []prefixEntry

type prefixEntry struct {
	prefix  string
	rule    *placedRule
	pattern *Pattern
}

// Placement compiles the state's rules. Callers should keep the result rather than call it for each key.
func (s *State) Placement() *Placement { return s.compile(s.Rules) }

func (s *State) compile(rules []Rule) *Placement {
	if len(rules) == 0 {
		return nil
	}
	p := &Placement{residents: map[int][]*Rule{}, kin: map[string][]string{}}
	layers := map[RuleKind]*layer{RuleObject: &p.objects, RuleExact: &p.exact, RulePin: &p.pins, RuleSplit: &p.splits}
	for i := range rules {
		r := &placedRule{Rule: &rules[i], replaced: s.compile(rules[i].former()), baseCRC: crc32.ChecksumIEEE([]byte(rules[i].Base))}
		if r.HasPatterns() {
			r.base = cmp.Or(ParsePattern(r.Base), ParsePattern(AnyID))
			r.baseCRC = crc32.ChecksumIEEE(r.base.chunks[0].text)
		}
		if r.Partial() && r.Kind == RuleObject {
			r.replaced = s.compile(slices.DeleteFunc(withoutRule(rules, r.Name), func(o Rule) bool { return o.Kind != RuleObject || !r.Overlaps(o) }))
		}
		if r.Partial() {
			r.owners = new([SlotCount]int)
			for slot := range s.Slots {
				r.owners[slot] = s.Slots[slot].Group
			}
		}
		layers[r.Kind].add(r)
		p.addResidents(r)
		for _, prefix := range r.Prefixes {
			if base := r.BaseOf(prefix); r.Separator != "" && !slices.Contains(p.kin[base], prefix) {
				p.kin[base] = append(p.kin[base], prefix)
			}
		}
	}
	for _, l := range layers {
		l.everywhere = l.everywhere.sorted()
		for i, db := range l.databases {
			l.databases[i].prefixes = db.prefixes.sorted()
			slices.SortFunc(db.patterns, func(a, b prefixEntry) int {
				return cmp.Or(len(b.prefix)-len(a.prefix), len(b.pattern.Literal())-len(a.pattern.Literal()), cmp.Compare(a.pattern.text, b.pattern.text))
			})
		}
	}
	for _, r := range rules {
		for _, name := range r.Keys() {
			slot, _ := p.locateObject(*r.DB, []byte(name))
			p.hasExact[slot] = true
		}
	}
	return p
}

func (p *Placement) addResidents(r *placedRule) {
	switch {
	case !r.HasSlot():
	case !r.Partial():
		p.residents[r.Slot] = append(p.residents[r.Slot], r.Rule)
	default: // the keys of a replaced rule switch together
		for _, f := range r.former() {
			slot := f.Slot
			if !r.excepts(f.Slot, r.Slot) {
				slot = r.Slot
			}
			p.residents[slot] = append(p.residents[slot], &f)
		}
	}
}

func (l *layer) add(r *placedRule) {
	table := &l.everywhere
	if r.DB != nil {
		for len(l.databases) <= *r.DB {
			l.databases = append(l.databases, databaseRules{})
		}
		db := &l.databases[*r.DB]
		if table = &db.prefixes; len(r.Prefixes) == 0 {
			db.whole = r
		}
		if r.HasPatterns() {
			for _, text := range r.Prefixes {
				if p := ParsePattern(text); p != nil {
					db.patterns = append(db.patterns, prefixEntry{p.Lead(), r, p})
				}
			}
			return
		}
	}
	for _, prefix := range r.Literals() {
		*table = append(*table, prefixEntry{prefix: prefix, rule: r})
	}
}

// find returns the prefix that matches a hash tag, or nil.
func (l *layer) find(db int, tag []byte) *prefixEntry {
	if len(l.everywhere) > 0 {
		if e := l.everywhere.find(tag); e != nil {
			return e
		}
	}
	if db < len(l.databases) {
		return l.databases[db].prefixes.find(tag)
	}
	return nil
}

func (l *layer) patterns(db int) []prefixEntry {
	if db < len(l.databases) {
		return l.databases[db].patterns
	}
	return nil
}

func (l *layer) empty() bool { return len(l.everywhere)+len(l.databases) == 0 }

// whole returns the rule for a whole database, or nil.
func (l *layer) whole(db int) *placedRule {
	if db < len(l.databases) {
		return l.databases[db].whole
	}
	return nil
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
	if p == nil {
		return hashSlot(tag), nil
	}
	return p.locate(db, tag, len(tag) == len(key))
}

// locate implements Locate. untagged says whether a RuleExact without Tags can match the key.
func (p *Placement) locate(db int, tag []byte, untagged bool) (slot int, by *Rule) {
	if p.objects.empty() {
		slot = hashSlot(tag)
	} else {
		slot, by = p.locateObject(db, tag)
	}
	if p.hasExact[slot] {
		if e := p.exact.find(db, tag); e != nil && (untagged || e.rule.Tags) {
			slot, by = e.rule.place(db, tag, untagged, e.rule.Slot, slot, by)
		}
	}
	if p.pins.empty() {
		return slot, by
	}
	if e := p.pins.find(db, tag); e != nil {
		slot, by = e.rule.place(db, tag, untagged, e.rule.Slot, slot, by)
	}
	if r := p.pins.whole(db); r != nil {
		slot, by = r.place(db, tag, untagged, r.Slot, slot, by)
	}
	return slot, by
}

// locateObject is like Locate for a hash tag, with only the rules for objects.
func (p *Placement) locateObject(db int, tag []byte) (slot int, by *Rule) {
	switch e, id := p.findObject(db, tag); {
	case e == nil:
		return hashSlot(tag), nil
	case e.rule.owners == nil:
		return e.slot(tag, id), e.rule.Rule
	default:
		return e.rule.place(db, tag, true, e.slot(tag, id), hashSlot(tag), nil)
	}
}

// findObject returns the entry of the RuleObject that matches a tag, or nil, and the tag's ID. The longest prefix or lead takes precedence,
// then a pattern over a prefix, and then the pattern with more literal text.
func (p *Placement) findObject(db int, tag []byte) (_ *prefixEntry, id []byte) {
	e, patterns := p.objects.find(db, tag), p.objects.patterns(db)
	if e != nil {
		id = tag[len(e.prefix):]
		if end := bytes.IndexByte(id, e.rule.Separator[0]); end >= 0 {
			id = id[:end]
		}
		if e.rule.Numbered && !slices.ContainsFunc(id, func(c byte) bool { return c-'0' < 10 }) {
			e, id = nil, nil
		}
	}
	for i := 0; i < len(patterns) && (e == nil || len(patterns[i].prefix) >= len(e.prefix)); i++ {
		if own := patterns[i].pattern.Match(tag); own != nil {
			return &patterns[i], own
		}
	}
	return e, id
}

// slot returns the slot of a tag's object.
func (e *prefixEntry) slot(tag, id []byte) int {
	if e.rule.Base == "" {
		return hashSlot(tag[:len(e.prefix)+len(id)])
	}
	sum := crc32.Update(e.rule.baseCRC, crc32.IEEETable, id)
	if e.pattern != nil {
		sum = crc32.Update(sum, crc32.IEEETable, e.rule.base.chunks[1].text)
	}
	return int(sum % SlotCount)
}

// place returns a key's slot and the rule that determines it. Normally these are the parameter home and r. If r's job has yet to move the
// key, the key stays where a rule that r replaces has put it. Without such a rule, place returns the parameters slot and by, which are the
// key's slot and rule without r.
func (r *placedRule) place(db int, tag []byte, untagged bool, home, slot int, by *Rule) (int, *Rule) {
	if r.owners == nil {
		return home, r.Rule
	}
	if r.replaced != nil {
		if formerSlot, former := r.replaced.locate(db, tag, untagged); former != nil {
			slot, by = formerSlot, former
		}
	}
	if r.excepts(slot, home) {
		return slot, by
	}
	return home, r.Rule
}

// excepts reports whether a partial rule leaves keys in a slot instead of putting them in the slot home.
func (r *placedRule) excepts(slot, home int) bool {
	return r.exceptsPair(GroupPair{r.owners[slot], r.owners[home]})
}

// Tag returns the text that a key shares with the keys that its application expects in the same slot. That is the key's HashTag,
// or its object's base and ID if a RuleObject matches it.
func (p *Placement) Tag(db int, key []byte) []byte {
	switch tag, e, id := p.ownTag(db, key); {
	case e != nil && e.pattern != nil:
		return e.rule.base.Expand(id)
	case e != nil && e.rule.BaseOf(e.prefix) != e.prefix:
		return append([]byte(e.rule.Base), id...)
	default:
		return tag
	}
}

// ownTag returns a key's hash tag, which a rule with a Separator truncates after the ID. It also returns the entry of the complete
// RuleObject that matches, or nil, and the ID.
func (p *Placement) ownTag(db int, key []byte) (tag []byte, _ *prefixEntry, id []byte) {
	if tag = HashTag(key); p == nil {
		return tag, nil, nil
	}
	switch e, id := p.findObject(db, tag); {
	case e == nil || e.rule.owners != nil:
		return tag, nil, nil
	case e.pattern == nil:
		return tag[:len(e.prefix)+len(id)], e, id
	default:
		return tag, e, id
	}
}

// InObject reports whether a complete RuleObject matches a key, even if another rule takes precedence.
func (p *Placement) InObject(db int, key []byte) bool {
	_, e, _ := p.ownTag(db, key)
	return e != nil
}

// Splits reports whether a RuleSplit matches a key.
func (p *Placement) Splits(db int, key []byte) bool {
	return p != nil && (p.splits.whole(db) != nil || p.splits.find(db, HashTag(key)) != nil)
}

// HasSplits reports whether there is a RuleSplit.
func (p *Placement) HasSplits() bool { return p != nil && !p.splits.empty() }

// HasExact reports whether there is a RuleExact. Only that can separate keys that have the same Tag.
func (p *Placement) HasExact() bool { return p != nil && !p.exact.empty() }

// Covering returns the RulePin that places all keys whose hash tag starts with prefix, or nil. The prefix may be an exact one.
func (p *Placement) Covering(db int, prefix []byte) *Rule {
	prefix, exact := bytes.CutSuffix(prefix, []byte(Exact))
	_, rule := p.Locate(db, prefix)
	if _, longer := p.Locate(db, append(slices.Clip(prefix), 0xff)); !exact && longer != rule { // no prefix has this byte, so the rule has only the exact key
		return nil
	}
	if rule != nil && rule.Kind != RulePin {
		return nil
	}
	return rule
}

// DatabaseSlot returns the slot that holds all keys of a database, if there is one.
func (p *Placement) DatabaseSlot(db int) (slot int, ok bool) {
	if p == nil || p.pins.whole(db) == nil {
		return 0, false
	}
	r := p.pins.whole(db)
	return r.Slot, !r.Partial()
}

// sorted sorts the table, and drops the prefixes that start with another. Only rules of the kind RuleSplit can have such prefixes.
func (t prefixTable) sorted() prefixTable {
	slices.SortFunc(t, func(a, b prefixEntry) int { return cmp.Compare(a.prefix, b.prefix) })
	kept := t[:0]
	for _, e := range t {
		if len(kept) == 0 || e.rule.Kind != RuleSplit || !strings.HasPrefix(e.prefix, kept[len(kept)-1].prefix) {
			kept = append(kept, e)
		}
	}
	return kept
}

// find is a binary search, which works because no prefix starts with another. It treats the tag as if Exact followed it.
func (t prefixTable) find(tag []byte) *prefixEntry {
	for len(t) > 0 {
		middle := len(t) / 2
		prefix, n := t[middle].prefix, 0
		for n < len(prefix) && n < len(tag) && prefix[n] == tag[n] {
			n++
		}
		switch {
		case n == len(prefix), n == len(tag) && prefix[n:] == Exact:
			return &t[middle]
		case n == len(tag) && Exact < prefix[n:], n < len(tag) && tag[n] < prefix[n]:
			t = t[:middle]
		default:
			t = t[middle+1:]
		}
	}
	return nil
}
