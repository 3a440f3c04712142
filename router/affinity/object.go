package affinity

import (
	"slices"
	"strings"
	"unicode"

	"codis/raftstore/topology"
)

// Object describes how the keys of a request belong to one object: each starts with Prefix and ID, and then ends or continues with Separator.
type Object struct {
	Prefix    string `json:"prefix"`
	ID        string `json:"id"`
	Separator string `json:"separator"`
	// Evidence is the number of other objects that must have had a rule before the prefix gets one. It guards against a part of the
	// name that never varies, such as a version number, which would put all keys in one slot.
	Evidence int `json:"evidence"`
	// Others holds the prefixes that some of the keys have instead of Prefix, each preceded by a brace. It is a string so that Object
	// stays comparable with ==.
	Others string `json:"others,omitempty"`
}

func (o Object) prefixes() []string { return strings.Split(o.Prefix+o.Others, "{") }

// isDelimited reports whether each prefix ends with a delimiter, so that it cannot be the start of another word.
func (o Object) isDelimited() bool {
	return !slices.ContainsFunc(o.prefixes(), func(p string) bool { return p == "" || !isDelimiter(rune(p[len(p)-1])) })
}

// cut splits a name after the ID, if it has one of the object's prefixes.
func (o Object) cut(name string) (prefix, id, rest string) {
	for _, prefix := range o.prefixes() {
		if id, ok := idOf(name, prefix, o.Separator); ok {
			return prefix, id, name[len(prefix)+len(id):]
		}
	}
	return "", "", name
}

// The values of Object.Evidence for an object that is identified by the last ID that its keys share, by an earlier ID, or by a plain
// name. The innermost object needs no evidence if its prefix and ID are themselves one of the keys, such as user:7.
const (
	innerIDEvidence = 1
	outerIDEvidence = 2
	nameEvidence    = 3
)

// maxObjectKeys is the maximum number of prefixes of an object, and of keys in a batch that writes one.
const maxObjectKeys = 8

// tagsOf returns the hash tags of keys and their common prefix, or nil if the keys are in several databases.
func tagsOf(keys []Key) (names []string, common string) {
	for _, key := range keys {
		if key.DB != keys[0].DB {
			return nil, ""
		}
		names = append(names, string(topology.HashTag(key.Name)))
	}
	common = ruleText([]byte(slices.Min(names)))
	for last := slices.Max(names); !strings.HasPrefix(last, common); {
		common = common[:len(common)-1]
	}
	return names, common
}

// objectsOf returns the objects with one prefix that all keys belong to, the outermost first.
func objectsOf(keys []Key) []Object {
	names, common := tagsOf(keys)
	if names == nil {
		return nil
	}
	last := slices.Max(names)
	objects := objectsBy(":", common, names)
	for end := min(len(common), len(last)-1); objects == nil && end > 0; end-- {
		if c := last[end]; isDelimiter(rune(c)) && c > ' ' && c <= '~' && c != '{' && c != '}' {
			objects = objectsBy(last[end:end+1], common, names)
		}
	}
	return slices.DeleteFunc(objects, func(o Object) bool { // user:7* also matches user:70
		return slices.ContainsFunc(keys, func(k Key) bool { return k.Prefix && !isTagged(k) && len(k.Name) <= len(o.Prefix+o.ID) })
	})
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

// compoundOf returns the object of keys that have the same generated ID after different prefixes, such as user:7 and tags:7, or nil.
func compoundOf(keys []Key) *Object {
	for r := range sharedFields(distinctTags(keys)) {
		if o := r.object(nil); r.generated && o != nil && o.Others != "" {
			o.Evidence = innerIDEvidence
			return o
		}
	}
	return nil
}

// batchObjectOf returns the object whose parts a batch writes, or nil. Unrelated cache entries also share text that looks like an ID,
// such as a version. So the ID must be a whole field after a word, and no other ID may follow it.
func batchObjectOf(keys []Key) *Object {
	if len(keys) > 2*maxObjectKeys || slices.ContainsFunc(keys, isTagged) { // SET and EXPIRE name a key twice
		return nil
	}
	o := compoundOf(keys)
	if o == nil {
		objects := objectsOf(keys)
		if len(objects) == 0 {
			return nil
		}
		o = &objects[len(objects)-1]
	} else if stem(o.Prefix) != o.Prefix { // separate entries of a versioned cache, such as Django's :1:page:7 and :1:menu:7
		return nil
	}
	if o.Evidence == nameEvidence || !o.isDelimited() || slices.ContainsFunc(keys, func(k Key) bool {
		prefix, _, rest := o.cut(string(k.Name))
		return !strings.ContainsFunc(prefix, unicode.IsLetter) || stem(rest) != rest
	}) {
		return nil
	}
	if o.Evidence > 0 { // two versions of a cache coexist during a deployment
		o.Evidence = outerIDEvidence
	}
	return o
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

// idIn returns the ID if all entries of a rule belong to one object like o, and otherwise "".
func (o Object) idIn(r topology.Rule) (first string) {
	for i, literal := range r.Literals() {
		if _, id, _ := o.cut(strings.TrimSuffix(literal, topology.Exact)); i == 0 {
			first = id
		} else if id != first {
			return ""
		}
	}
	return first
}
