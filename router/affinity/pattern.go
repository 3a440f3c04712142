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
	if end := strings.IndexAny(text, "\x00{"+string(utf8.RuneError)); end >= 0 {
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

// Object describes how the keys of a request belong to one object: each starts with Prefix and ID, and then ends or continues with Separator.
type Object struct {
	Prefix    string `json:"prefix"`
	ID        string `json:"id"`
	Separator string `json:"separator"`
	// Evidence is the number of other objects that must have had a rule before the prefix gets one. It guards against a part of the
	// name that never varies, such as a version number, which would put all keys in one slot.
	Evidence int `json:"evidence"`
}

// The values of Object.Evidence for an object that is identified by the last ID that its keys share, by an earlier ID, or by a plain
// name. The innermost object needs no evidence if its prefix and ID are themselves one of the keys, such as user:7.
const (
	innerIDEvidence = 1
	outerIDEvidence = 2
	nameEvidence    = 3
)

// objectsOf returns the objects that all keys belong to, the outermost first.
func objectsOf(keys []Key) []Object {
	var names []string
	for _, key := range keys {
		if key.DB != keys[0].DB {
			return nil
		}
		names = append(names, string(topology.HashTag(key.Name)))
	}
	shortest, last := slices.Min(names), slices.Max(names)
	common := ruleText([]byte(shortest))
	for !strings.HasPrefix(last, common) {
		common = common[:len(common)-1]
	}
	objects := objectsBy(":", common, names)
	for end := min(len(common), len(last)-1); objects == nil && end > 0; end-- {
		if c := last[end]; isDelimiter(rune(c)) && c > ' ' && c <= '~' && c != '{' && c != '}' {
			objects = objectsBy(last[end:end+1], common, names)
		}
	}
	return objects
}

// objectsBy implements objectsOf for one separator. common is a prefix of all names.
func objectsBy(separator, common string, names []string) (objects []Object) {
	var named *Object
	for start, end := 0, 0; start < len(common); start = end + 1 {
		field, _, _ := strings.Cut(common[start:], separator)
		end = start + len(field)
		if slices.ContainsFunc(names, func(name string) bool { return len(name) > end && name[end] != separator[0] }) {
			break
		}
		head := stem(field)
		o := Object{Prefix: common[:start] + head, ID: field[len(head):], Separator: separator, Evidence: outerIDEvidence}
		switch {
		case o.ID == "" && start > 0 && field != "":
			named = &Object{Prefix: common[:start], ID: field, Separator: separator, Evidence: nameEvidence}
		case o.ID != "" && o.Prefix != "":
			objects = append(objects, o)
		}
		if len(o.ID) >= 8 && strings.Trim(o.ID, digits) != "" { // a longer prefix would be unique to this object
			break
		}
	}
	if len(objects) == 0 {
		if named == nil || slices.ContainsFunc(names, func(name string) bool { return stem(name) != name }) {
			return nil
		}
		return []Object{*named}
	}
	inner := &objects[len(objects)-1]
	if inner.Evidence = innerIDEvidence; slices.Contains(names, inner.Prefix+inner.ID) {
		inner.Evidence = 0
	}
	return objects
}

// idOf returns the ID of the object that a name belongs to, if it has the prefix.
func idOf[T string | []byte](name T, prefix, separator string) (id T, ok bool) {
	if len(name) < len(prefix) || string(name[:len(prefix)]) != prefix {
		return id, false
	}
	end := len(prefix)
	for end < len(name) && name[end] != separator[0] {
		end++
	}
	return name[len(prefix):end], true
}

// isOther reports whether all entries of a rule belong to one object that has the same prefix, but another ID.
func (o Object) isOther(r topology.Rule) bool {
	var first string
	for i, literal := range r.Literals() {
		id, ok := idOf(strings.TrimSuffix(literal, topology.Exact), o.Prefix, o.Separator)
		if i == 0 {
			first = id
		}
		if !ok || id != first {
			return false
		}
	}
	return first != "" && first != o.ID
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

// repeatedPrefix shortens p to the part before an ID or name, if enough requests that differ from p in that segment already have
// automatic rules. For example, cart:3 becomes cart: after rules for cart:1 and cart:2. It returns the longest such prefix, or else p.
func repeatedPrefix(rules []topology.Rule, p topology.KeyPrefix) topology.KeyPrefix {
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
			if r.Auto == nil || !r.HasSlot() || *r.DB != p.DB {
				continue
			}
			alike := 0
			for _, literal := range r.Literals() {
				if other := strings.TrimSuffix(literal, topology.Exact); strings.HasPrefix(other, name[:at]) {
					if segment, rest, id := variation(other, at); segment != own && id == ownIsID && (id || rest == ownRest) {
						alike++
					}
				}
			}
			needed -= min(alike, r.Auto.Requests)
		}
		if needed <= 0 {
			return topology.KeyPrefix{DB: p.DB, Prefix: name[:at]}
		}
	}
	return p
}
