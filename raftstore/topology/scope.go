package topology

import (
	"bytes"
	"slices"
	"strings"
)

// Scope describes the keys that are certain to be in one slot, as opposed to those that hash to it by chance. The first Selector that
// matches a key decides.
type Scope []Selector

// Selector matches keys by their name or hash tag.
type Selector struct {
	Kind SelectorKind
	Text string
	// Excludes is set if the keys are not in the scope.
	Excludes bool
}

// SelectorKind says how a Selector matches.
type SelectorKind byte

const (
	// SelectKey matches the key with that name.
	SelectKey SelectorKind = 'k'
	// SelectTag matches the keys with that HashTag.
	SelectTag SelectorKind = 't'
	// SelectPrefix matches the keys whose HashTag starts with the text.
	SelectPrefix SelectorKind = 'p'
)

// Scope appends to dst the selectors for the keys of a database that are certain to be in a slot: the keys that rules put there, and the
// keys that share a Tag with one of the given keys, provided that this tag maps to the slot.
func (p *Placement) Scope(dst Scope, db, slot int, keys [][]byte) Scope {
	if home, whole := p.DatabaseSlot(db); whole {
		return append(dst, Selector{Kind: SelectPrefix, Excludes: home != slot})
	}
	dst = p.appendResidents(dst, db, slot)
	var last []byte
	for i, key := range keys {
		tag, e, id := p.ownTag(db, key)
		if i > 0 && bytes.Equal(tag, last) {
			continue
		}
		if dst, last = p.appendTag(dst, db, slot, tag), tag; p == nil {
			continue
		}
		if e != nil && e.pattern == nil {
			for _, prefix := range p.kin[e.rule.BaseOf(e.prefix)] {
				if prefix != e.prefix {
					dst = p.appendTag(dst, db, slot, append([]byte(prefix), id...))
				}
			}
		}
		if len(p.objects.patterns(db)) > 0 {
			dst = p.appendAliases(dst, db, slot, tag)
		}
	}
	return dst
}

// appendAliases appends the selectors for the other tags to which closed patterns give the Tag of the given one.
func (p *Placement) appendAliases(dst Scope, db, slot int, own []byte) Scope {
	shared := p.Tag(db, own)
	add := func(tag []byte) {
		if !bytes.Equal(tag, own) && bytes.Equal(p.Tag(db, tag), shared) {
			dst = p.appendTag(dst, db, slot, tag)
		}
	}
	add(shared)
	for _, e := range p.objects.patterns(db) {
		if id := e.rule.base.Match(shared); id != nil && e.pattern.Closed() {
			add(e.pattern.Expand(id))
		}
	}
	return dst
}

func (p *Placement) appendResidents(dst Scope, db, slot int) Scope {
	if p == nil {
		return dst
	}
	for _, r := range p.residents[slot] {
		if r.DB != nil && *r.DB != db {
			continue
		}
		for _, literal := range r.Literals() {
			one := selectorOf(r, literal)
			// A rule that takes precedence may have the keys.
			if r.Kind == RulePin && p.pins.whole(db) == nil || p.Slot(db, []byte(one.Text)) == slot {
				dst = append(dst, one)
			}
		}
	}
	return dst
}

func selectorOf(r *Rule, literal string) Selector {
	switch text, exact := strings.CutSuffix(literal, Exact); {
	case r.ListsKeys():
		return Selector{Kind: SelectKey, Text: text}
	case exact:
		return Selector{Kind: SelectTag, Text: text}
	}
	return Selector{Kind: SelectPrefix, Text: literal}
}

// appendTag appends the selectors for the keys with a Tag, as far as they are in a slot.
func (p *Placement) appendTag(dst Scope, db, slot int, tag []byte) Scope {
	own := Selector{Kind: SelectTag, Text: string(tag)}
	if p == nil {
		own.Excludes = hashSlot(tag) != slot
		return append(dst, own)
	}
	if pin := p.pins.find(db, tag); pin != nil && pin.rule.owners == nil { // appendResidents handles the keys of this rule
		return dst
	}
	home, by := p.locate(db, tag, false)
	hasTag := home == slot
	if by != nil && by.Tags { // it has not taken the other members of the object
		home, _ = p.locateObject(db, tag)
	}
	if e := p.exact.find(db, tag); hasTag && e != nil && !e.rule.Tags {
		dst = append(dst, Selector{Kind: SelectKey, Text: own.Text, Excludes: true})
	} else if hasTag && e != nil && e.rule.owners != nil { // a rule that it replaces may have the key alone
		dst = append(dst, Selector{Kind: SelectKey, Text: own.Text, Excludes: p.Slot(db, tag) != slot})
	}
	if e, id := p.findObject(db, tag); home == slot && e != nil && e.pattern == nil && e.rule.owners == nil && p.pins.whole(db) == nil {
		members := string(tag[:len(e.prefix)+len(id)]) + e.rule.Separator
		dst = p.pins.appendExclusions(p.exact.appendExclusions(dst, db, members), db, members)
		if !slices.ContainsFunc(p.objects.patterns(db), func(other prefixEntry) bool { // it may take some of them
			return len(other.prefix) >= len(e.prefix) && (strings.HasPrefix(members, other.prefix) || strings.HasPrefix(other.prefix, members))
		}) {
			dst = append(dst, Selector{Kind: SelectPrefix, Text: members})
		}
	}
	if hasTag {
		dst = append(dst, own)
	}
	return dst
}

// appendExclusions excludes the keys of the layer that start with a prefix.
func (l *layer) appendExclusions(dst Scope, db int, prefix string) Scope {
	tables := [2]prefixTable{l.everywhere}
	if db < len(l.databases) {
		tables[1] = l.databases[db].prefixes
	}
	for _, t := range tables {
		at, _ := slices.BinarySearchFunc(t, prefix, func(e prefixEntry, prefix string) int { return strings.Compare(e.prefix, prefix) })
		for ; at < len(t) && strings.HasPrefix(t[at].prefix, prefix); at++ {
			one := selectorOf(t[at].rule.Rule, t[at].prefix)
			one.Excludes = true
			dst = append(dst, one)
		}
	}
	return dst
}

// Includes reports whether a key is in the scope.
func (s Scope) Includes(key []byte) bool {
	tag := HashTag(key)
	for _, one := range s {
		switch {
		case one.Kind == SelectKey && one.Text == string(key), one.Kind == SelectTag && one.Text == string(tag),
			one.Kind == SelectPrefix && len(tag) >= len(one.Text) && one.Text == string(tag[:len(one.Text)]):
			return !one.Excludes
		}
	}
	return false
}

// IncludesAll reports whether the keys that start with a prefix are in the scope, apart from those whose hash tag begins after it.
func (s Scope) IncludesAll(prefix []byte) bool {
	if len(HashTag(prefix)) < len(prefix) {
		return s.Includes(prefix)
	}
	for _, one := range s {
		if one.Excludes && strings.HasPrefix(one.Text, string(prefix)) {
			return false
		}
		if one.Kind == SelectPrefix && strings.HasPrefix(string(prefix), one.Text) {
			return !one.Excludes
		}
	}
	return false
}
