package affinity

import (
	"bytes"
	"cmp"
	"slices"
	"strings"
	"unicode"

	"codis/raftstore/topology"
)

// An ID is the part of a name that varies. This file tests the readings of a request against the earlier requests that automatic rules
// record, and plans the rule for the first reading that would also have served them.

const (
	// A reading needs this many earlier requests with other IDs, depending on whether its ID looks generated.
	generatedEvidence = 1
	wordEvidence      = 2
	// maxSamples is the number of earlier requests that a demand is compared with.
	maxSamples = 32
	// maxTrials is the number of similar requests after which no more evidence is awaited.
	maxTrials = 32
)

// hypothesis is a reading as patterns, which give each name the hash of one text.
type hypothesis struct {
	reading
	texts    []string
	patterns []*topology.Pattern
	base     string
	// target is that text for the request itself.
	target string
	// others holds the IDs of the earlier requests that it would have served.
	others []string
}

// learning is the result of comparing a demand with earlier ones.
type learning struct {
	// option is the rule for the demand's kind of object, or nil.
	option *Option
	// trial, if not nil, is a reading that only lacks evidence.
	trial *hypothesis
}

// sampleOf returns the hash tags of the request for which an automatic rule was added.
func sampleOf(r topology.Rule) (tags []string) {
	if r.Auto.Sample != nil {
		return topology.Rule{Kind: topology.RuleExact, Prefixes: r.Auto.Sample}.Keys()
	}
	for _, literal := range r.Literals() {
		if tag, exact := strings.CutSuffix(literal, topology.Exact); exact {
			tags = append(tags, tag)
		}
	}
	return tags
}

// samples returns earlier requests that have text in common with the given names, the most similar first.
func (pl planning) samples(names []string) (all [][]string) {
	likeness := func(sample []string) (sum int) {
		for _, name := range names[:min(len(names), maxObjectKeys)] {
			best := 0
			for _, other := range sample {
				head, tail := 0, 0
				for head < min(len(name), len(other)) && name[head] == other[head] {
					head++
				}
				for tail < min(len(name), len(other)) && name[len(name)-1-tail] == other[len(other)-1-tail] {
					tail++
				}
				best = max(best, head+tail)
			}
			sum += best
		}
		return sum
	}
	for _, r := range pl.state.Rules {
		if r.Auto != nil && *r.DB == pl.Names[0].DB {
			if sample := sampleOf(r); len(sample) > 1 {
				all = append(all, sample)
			}
		}
	}
	if len(all) > maxSamples {
		scores := map[*string]int{}
		for _, sample := range all {
			scores[&sample[0]] = likeness(sample)
		}
		slices.SortStableFunc(all, func(a, b []string) int { return scores[&b[0]] - scores[&a[0]] })
	}
	return all[:min(len(all), maxSamples)]
}

func (pl planning) tagOf(name string) string {
	return string(pl.placement.Tag(pl.Names[0].DB, []byte(name)))
}

// learns reports whether the demand may get a rule for objects from a reading of its names.
func (pl planning) learns() bool {
	return pl.Names != nil && !pl.Batch && !pl.unchecked && !pl.reunion && pl.state.Format >= topology.RuleKindsFormat && !pl.isOverridden(topology.RulePin)
}

// learn returns the rule for the demand's kind of object, if there is enough evidence for one.
func (pl planning) learn() (l learning) {
	names := distinctTags(pl.Names)
	if names == nil || !pl.learns() {
		return l
	}
	// The ID should also be in the text by which a rule already hashes a name. Otherwise that rule has mistaken a word for the ID.
	known := slices.Clone(names)
	for _, name := range names {
		if tag := pl.tagOf(name); !slices.Contains(known, tag) {
			known = append(known, tag)
		}
	}
	lists, samples := readings(known), pl.samples(names)
	if len(known) > len(names) {
		lists = append(lists, readings(names)...)
	}
	for _, list := range lists {
		for _, r := range list {
			if r.names, r.heads = names, r.heads[:len(names)]; pl.Undeclared && !r.generated {
				continue
			}
			option, trial := pl.test(r, samples)
			if l.option = option; option != nil {
				return l
			}
			if trial != nil && (l.trial == nil || trial.rank() > l.trial.rank()) {
				l.trial = trial
			}
			if trial != nil && r.generated { // a rule for a part of this ID would serve only some objects
				break
			}
		}
		if l.trial != nil && l.trial.others != nil { // a shorter text, such as a length, may be common by chance
			break
		}
	}
	return l
}

// rank orders the hypotheses that lack evidence.
func (h *hypothesis) rank() int {
	if h.generated {
		return 2*len(h.others) + 1
	}
	return 2 * len(h.others)
}

// awaitsEvidence reports whether a demand should not get a prefix rule yet, because its names share a text that similar requests lack.
func (pl planning) awaitsEvidence(family []topology.KeyPrefix) bool {
	var similar [][]string
	for _, r := range pl.state.Rules {
		if r.Auto != nil && overlap(familyOf(r), family) {
			if sample := sampleOf(r); sample != nil {
				similar = append(similar, sample)
			}
		}
	}
	names := distinctTags(pl.Names)
	return pl.learns() && len(similar) < maxTrials && slices.ContainsFunc(slices.Concat(readings(names)...), func(r reading) bool {
		isWhole := !slices.ContainsFunc(names, func(name string) bool { return indexWhole(name, r.id) < 0 })
		return isWhole && slices.ContainsFunc(similar, r.isAbsent)
	})
}

// test returns the rule for a reading, or else its hypothesis if that could be proven later.
func (pl planning) test(r reading, samples [][]string) (_ *Option, trial *hypothesis) {
	// A constant that looks generated may change later, as a date does, so it stays in a pattern only if it must.
	h := cmp.Or(pl.hypothesize(r, wildcards{generated: true}), pl.hypothesize(r, wildcards{}))
	others, needed := pl.support(h, samples), wordEvidence
	if r.generated {
		needed = generatedEvidence
	}
	unlike := 0
	for _, sample := range samples {
		if r.isAbsent(sample) {
			unlike++
		}
	}
	if narrow := len(others); unlike >= narrow+wordEvidence && !pl.Undeclared {
		for _, w := range r.widenings() {
			wider := pl.hypothesize(r, w)
			if more := pl.support(wider, samples); len(more) >= narrow+wordEvidence && pl.patternsFor(wider) != nil {
				h, others = wider, more
				break
			}
		}
	}
	if h == nil {
		return nil, nil
	}
	h.others = others
	object := r.object(others)
	if object != nil && (object.Others != "" && pl.state.Format < topology.RuleBaseFormat || slices.ContainsFunc(r.names, func(name string) bool { return pl.hasPattern(name) && pl.tagOf(name) != object.Prefix+object.ID }) ||
		slices.ContainsFunc(h.texts, func(text string) bool { return strings.Contains(text[:strings.IndexByte(text, '{')], "*") })) {
		object = nil
	}
	// A script needs no evidence, because each rule for exact keys could cost it a failed call. Neither does a record with its parts.
	isRecord := object != nil && object.Others == "" && slices.Contains(r.names, object.Prefix+object.ID) && object.ID == r.id && object.isDelimited()
	proven := len(others) >= needed || r.generated && pl.Undeclared
	option := pl.objectFor(object)
	if option != nil && option.Err == nil {
		proven = proven || r.generated && isRecord
	} else {
		option = cmp.Or(pl.patternsFor(h), option)
	}
	if option == nil || proven {
		return option, nil
	}
	return nil, h
}

// hasPattern reports whether a pattern places a name.
func (pl planning) hasPattern(name string) bool {
	_, by := pl.placement.Locate(pl.Names[0].DB, []byte(name))
	return by != nil && by.HasPatterns()
}

// hypothesize returns the patterns for a reading, or nil. The other keys join one that a rule already places, or else the shortest, whose
// name must follow from the ID. If there is none, all hash by the ID alone.
func (pl planning) hypothesize(r reading, w wildcards) *hypothesis {
	type anchor struct {
		rank, at int
		tag      string
	}
	anchors := []anchor{{rank: 2, tag: r.id}}
	for i, name := range r.names {
		switch tag := pl.tagOf(name); {
		case tag != name || pl.inObject(Key{DB: pl.Names[0].DB, Name: []byte(name)}):
			anchors = append(anchors, anchor{0, strings.Index(tag, r.id), tag})
		case !strings.ContainsAny(r.pattern(i, w), "*?"):
			anchors = append(anchors, anchor{1, r.heads[i], tag})
		}
	}
	slices.SortFunc(anchors, func(a, b anchor) int { return cmp.Or(a.rank-b.rank, len(a.tag)-len(b.tag), cmp.Compare(a.tag, b.tag)) })
	for _, a := range anchors {
		if a.at >= 0 {
			h := &hypothesis{reading: r, target: a.tag, base: topology.QuotePattern(a.tag[:a.at]) + topology.AnyID + topology.QuotePattern(a.tag[a.at+len(r.id):])}
			if pl.addPatterns(h, w) {
				return h
			}
		}
	}
	return nil
}

// addPatterns completes a hypothesis. It returns false if the patterns would not find its ID, or would match unrelated keys.
func (pl planning) addPatterns(h *hypothesis, w wildcards) bool {
	r := h.reading
	for n := range 2 * len(r.names) {
		// A name that has the right hash already needs a pattern only if another one would mistake its ID.
		i := n % len(r.names)
		name := r.names[i]
		if stays := pl.tagOf(name) == h.target; stays != (n != i) || stays && !slices.ContainsFunc(h.patterns, func(p *topology.Pattern) bool {
			id := p.Match([]byte(name))
			return id != nil && string(id) != r.id
		}) {
			continue
		}
		text := r.pattern(i, w)
		p := topology.ParsePattern(text)
		// {id}* would give user:7 the ID user, and b{id} would give bg:7 the ID g:7.
		endsWord := strings.TrimRightFunc(r.head(i), unicode.IsLetter) != r.head(i) && r.generated && strings.Trim(r.id, digits+"abcdefABCDEF") == ""
		if p != nil && (endsWord || !p.Closed() && !bytes.ContainsFunc(p.Literal(), unicode.IsLetter)) {
			text = strings.Replace(text, topology.AnyID, topology.HexID, 1)
			p = topology.ParsePattern(text)
		}
		if p == nil || string(p.Match([]byte(name))) != r.id || !pl.Reach.includes(p.Lead()) || text == topology.AnyID {
			return false
		}
		if !slices.Contains(h.texts, text) {
			h.texts, h.patterns = append(h.texts, text), append(h.patterns, p)
		}
	}
	return h.texts != nil && len(h.texts) <= maxReadNames
}

// support returns the other IDs of the earlier requests that a hypothesis would have served. Unless the ID looks generated, their first
// segments differ too, so that a fixed word stays outside the ID.
func (pl planning) support(h *hypothesis, samples [][]string) (ids []string) {
	if h == nil {
		return nil
	}
	base := topology.ParsePattern(h.base)
	differs := func(a, b string) bool { return a != b && (h.generated || firstSegment(a) != firstSegment(b)) }
	for _, sample := range samples {
		var candidates []string
		for _, name := range sample {
			for _, p := range h.patterns {
				if id := p.Match([]byte(name)); id != nil && !slices.Contains(candidates, string(id)) {
					candidates = append(candidates, string(id))
				}
			}
		}
		for _, id := range candidates {
			target := string(base.Expand([]byte(id)))
			serves := !slices.ContainsFunc(sample, func(name string) bool {
				return name != target && pl.tagOf(name) != target &&
					!slices.ContainsFunc(h.patterns, func(p *topology.Pattern) bool { return string(p.Match([]byte(name))) == id })
			})
			if serves && !slices.ContainsFunc(append(slices.Clip(ids), h.id), func(seen string) bool { return !differs(seen, id) }) {
				ids = append(ids, id)
				break
			}
		}
	}
	return ids
}

// objectFor returns the rule for an object, or nil. Unlike patterns, its separator also covers the suffixes that no request has used yet.
func (pl planning) objectFor(o *Object) *Option {
	if o != nil {
		if rule, replaced, ok := pl.objectRule(*o); ok && pl.unites(rule, replaced) {
			return &Option{Step{Rule: rule, Pinned: true}, pl.checkLimits(rule, replaced)}
		}
	}
	return nil
}

// patternsFor returns the rule with the patterns of a hypothesis, or nil if there can be none.
func (pl planning) patternsFor(h *hypothesis) *Option {
	if pl.state.Format < topology.RulePatternFormat || pl.Undeclared && slices.ContainsFunc(h.patterns, func(p *topology.Pattern) bool { return !p.Closed() }) {
		return nil // a script's scope has only closed patterns
	}
	rule := pl.newRule(topology.RuleObject, pl.Names[0].DB, nil)
	rule.Prefixes, rule.Base = slices.Clone(h.texts), h.base
	var replaced []topology.Rule
	for _, old := range pl.state.Rules { // the whole object of a key moves to the new base
		if !old.HasPatterns() || *old.DB != *rule.DB {
			continue
		}
		former := string(topology.ParsePattern(old.Base).Expand([]byte(h.id)))
		if old.Base != topology.AnyID && old.Base != h.base && slices.ContainsFunc(h.names, func(name string) bool { return pl.tagOf(name) == former }) {
			rule.Prefixes = append(rule.Prefixes, old.Base)
		} else if !slices.ContainsFunc(old.Prefixes, func(p string) bool { return slices.Contains(h.texts, p) }) {
			continue
		}
		if !pl.mayReplace(old) {
			return nil
		}
		replaced, rule.Prefixes = append(replaced, old), append(rule.Prefixes, old.Prefixes...)
	}
	slices.SortFunc(rule.Prefixes, cmp.Compare)
	if rule.Prefixes = slices.Compact(rule.Prefixes); !pl.unites(rule, replaced) {
		return nil
	}
	return &Option{Step{Rule: rule, Pinned: true}, pl.checkLimits(rule, replaced)}
}

// unites reports whether a rule for objects would give all keys of the demand one tag. Another rule may take precedence.
func (pl planning) unites(rule topology.Rule, replaced []topology.Rule) bool {
	next := topology.State{Rules: []topology.Rule{rule}}
	for _, r := range pl.state.Rules {
		if r.Kind == topology.RuleObject && !slices.ContainsFunc(replaced, func(old topology.Rule) bool { return old.Name == r.Name }) {
			next.Rules = append(next.Rules, r)
		}
	}
	return Use{Keys: pl.Names}.HasOneTag(next.Placement())
}
