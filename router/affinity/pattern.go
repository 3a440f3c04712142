package affinity

import (
	"slices"
	"strings"
	"unicode/utf8"

	"codis/raftstore/topology"
)

// This file finds the patterns in key names from which automatic rules are made. They are tighter than the prefixes of generalize,
// because a rule that is too narrow only costs another job.

// ruleText returns the longest prefix of a name that a rule can contain. Unlike printable, it includes control characters.
func ruleText(name []byte) string {
	text := string(name[:min(len(name), maxPrefixBytes)])
	if end := strings.IndexAny(text, "{"+string(utf8.RuneError)); end >= 0 {
		return text[:end]
	}
	return text
}

// tightStem is like stem, but keeps a version number that precedes the ID, as in :1:page:7.
func tightStem(name string) string {
	head := stem(name)
	if rest := name[len(head):]; len(firstSegment(rest)) == 1 && len(rest) > 2 {
		if further := stem(rest[2:]); further != rest[2:] && further != "" {
			return head + rest[:2] + further
		}
	}
	return head
}

// familyOfKeys returns prefixes that cover the keys of a use, and those that differ from them only in an ID. A name without an ID
// stands for itself, unless a script has derived other names from it.
func familyOfKeys(u Use) []topology.KeyPrefix {
	var prefixes []topology.KeyPrefix
	for _, key := range u.Keys {
		tag := topology.HashTag(key.Name)
		name := ruleText(tag)
		extends := func(other Key) bool { return len(other.Name) > len(tag) && strings.HasPrefix(string(other.Name), name) }
		p := topology.KeyPrefix{DB: key.DB, Prefix: tightStem(name)}
		switch {
		case hasStrayTag(key, u.Keys):
			p.Prefix = ""
		case key.Prefix, p.Prefix == "", len(p.Prefix) < len(tag):
		case u.Kind != topology.AffinityScript || !slices.ContainsFunc(u.Keys[:min(len(u.Keys), maxPrefixes)], extends):
			p.Prefix += topology.Exact
		}
		if !covers(prefixes, p.DB, p.Prefix) {
			prefixes = append(prefixes, p)
		}
		if len(prefixes) > maxPrefixes {
			prefixes = widenSiblings(prefixes)
		}
	}
	if u.Kind == topology.AffinityScript {
		return widenSiblings(prefixes)
	}
	return minimal(prefixes)
}

// widenSiblings replaces many similar prefixes with their parent, until there are at most maxPrefixes.
func widenSiblings(prefixes []topology.KeyPrefix) []topology.KeyPrefix {
	return Record(nil).Merge(Record{{Keys: minimal(prefixes)}})[0].Keys
}

// variation splits a name at a position into the segment that may vary, and the rest. isID is set if that segment looks generated.
func variation(name string, at int) (segment, rest string, id bool) {
	segment = firstSegment(name[at:])
	return segment, name[at+len(segment):], isID(segment, at == 0)
}

// variationPoints returns the positions at which a segment or a trailing counter starts, the last one first.
func variationPoints(name string) (points []int) {
	for at := 0; at < len(name); {
		segment := firstSegment(name[at:])
		if segment != "" {
			points = append(points, at)
		}
		if letters := strings.TrimRight(segment, digits); letters != "" && letters != segment && !isID(segment, at == 0) {
			points = append(points, at+len(letters))
		}
		at += len(segment) + 1
	}
	slices.Reverse(points)
	return points
}

// pastRule is what repeatedPrefix needs of an automatic rule that has a slot.
type pastRule struct {
	db, requests int
	literals     []string
}

func pastRules(rules []topology.Rule) (past []pastRule) {
	for _, r := range rules {
		if r.Auto != nil && r.HasSlot() {
			past = append(past, pastRule{*r.DB, r.Auto.Requests, r.Literals()})
		}
	}
	return past
}

// repeatedPrefix shortens p to the part before an ID or name, if enough requests that differ from p in that segment already have
// automatic rules. For example, cart:3 becomes cart: after rules for cart:1 and cart:2. It returns the longest such prefix, or else p.
func repeatedPrefix(rules []pastRule, p topology.KeyPrefix) topology.KeyPrefix {
	name := strings.TrimSuffix(p.Prefix, topology.Exact)
	for _, at := range variationPoints(name) {
		own, ownRest, ownIsID := variation(name, at)
		needed := narrowRequests
		if !ownIsID {
			if needed = manyAlike; stem(name) != name {
				continue
			}
		}
		for _, r := range rules {
			if r.db != p.DB {
				continue
			}
			alike := 0
			for _, literal := range r.literals {
				if other := strings.TrimSuffix(literal, topology.Exact); strings.HasPrefix(other, name[:at]) {
					if segment, rest, id := variation(other, at); segment != own && id == ownIsID && (id || rest == ownRest) {
						alike++
					}
				}
			}
			needed -= min(alike, r.requests)
		}
		if needed <= 0 {
			return topology.KeyPrefix{DB: p.DB, Prefix: name[:at]}
		}
	}
	return p
}
