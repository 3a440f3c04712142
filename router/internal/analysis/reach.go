package analysis

import (
	"bytes"
	"iter"
	"slices"
	"strings"

	"codis/raftstore/topology"
)

// Call holds the inputs of one call.
type Call struct{ Keys, Args [][]byte }

// Reach says where the keys of a call are.
type Reach uint8

const (
	// Declared means that it uses only its declared keys.
	Declared Reach = iota
	// Inside means that all its keys are in its scope.
	Inside
	// Unknown means that only running it shows.
	Unknown
	// Outside means that some branch names a key outside its scope, possibly after a write.
	Outside
)

// Name is what a call's inputs reveal about the name of a key.
type Name struct {
	// Head is the start of the name.
	Head []byte
	// Whole is set if Head is the whole name, or has its hash tag.
	Whole bool
	// untagged is set if the name has no hash tag, and afterWrite is as in access.
	untagged, afterWrite bool
}

// maxHead bounds the text that is copied from a call's inputs for one name.
const maxHead = 1024

// UsesOnlyDeclared reports whether the Reach of every call is Declared.
func (e *Entry) UsesOnlyDeclared() bool {
	return !e.unknown && !slices.ContainsFunc(e.keys, func(a access) bool { return !a.key.isDeclared() })
}

func (t template) isDeclared() bool { return len(t) == 1 && t[0].kind == fromKeys }

// Reach returns the reach of a call whose scope includes its declared keys.
func (e *Entry) Reach(c Call, scope topology.Scope) (r Reach) {
	if e.unknown {
		r = Unknown
	}
	for n := range e.Names(c) {
		switch {
		case n.Whole && scope.Includes(n.Head), !n.Whole && n.untagged && scope.IncludesAll(n.Head):
			r = max(r, Inside)
		case n.afterWrite && e.Writes && n.IsOutside(scope):
			return Outside
		default:
			r = Unknown
		}
	}
	return r
}

// IsOutside reports whether a key is outside a scope, unless a hash tag follows its Head.
func (n Name) IsOutside(scope topology.Scope) bool {
	if n.Whole {
		return !scope.Includes(n.Head)
	}
	return len(n.Head) > 0 && bytes.IndexByte(n.Head, '{') < 0 && !slices.ContainsFunc(scope, func(one topology.Selector) bool {
		return one.Kind == topology.SelectPrefix && !one.Excludes && (strings.HasPrefix(one.Text, string(n.Head)) || bytes.HasPrefix(n.Head, []byte(one.Text)))
	})
}

// Names yields the undeclared keys that a call can use. Each Head is valid until the next one.
func (e *Entry) Names(c Call) iter.Seq[Name] {
	return func(yield func(Name) bool) {
		n := Name{Head: make([]byte, 0, 128)}
		for _, a := range e.keys {
			for i := range a.key.choices(c) {
				n = a.key.name(n.Head[:0], c, i)
				if n.afterWrite = a.afterWrite; !yield(n) {
					return
				}
			}
		}
	}
}

// FirstKey returns the first key that a call uses, or one with the same hash tag. It returns nil if that is unknown.
func (e *Entry) FirstKey(c Call) []byte {
	if len(e.keys) == 0 || !e.keys[0].certain && (e.unknown || len(e.keys) > 1) || e.keys[0].key.choices(c) != 1 {
		return nil
	}
	if n := e.keys[0].key.name(nil, c, 0); n.Whole {
		return n.Head
	}
	return nil
}

func (c Call) table(kind partKind) [][]byte {
	if kind == fromKeys {
		return c.Keys
	}
	return c.Args
}

// choices returns the number of undeclared names that a template stands for.
func (t template) choices(c Call) int {
	if t.isDeclared() {
		return 0
	}
	for _, p := range t {
		if p.kind >= fromKeys && p.index == 0 {
			return len(c.table(p.kind))
		}
	}
	return 1
}

// name evaluates a template into buf. choice selects the element for its first part that can be any element.
func (t template) name(buf []byte, c Call, choice int) Name {
	n := Name{Head: buf, Whole: true, untagged: true}
	for _, p := range t {
		if p.kind >= fromKeys && p.index == 0 {
			p.index, choice = choice+1, -1
		}
		text := []byte(p.text)
		switch table := c.table(p.kind); {
		case p.kind == literal:
		case p.kind == numeric:
			n.Whole = false
		case p.index == 0, p.index > len(table), len(table[p.index-1]) > maxHead:
			n.Whole, n.untagged = false, false
		default:
			text = table[p.index-1]
		}
		if n.untagged = n.untagged && bytes.IndexByte(text, '{') < 0; n.Whole {
			n.Head = append(n.Head, text...)
		}
	}
	n.Whole = n.Whole || len(topology.HashTag(n.Head)) < len(n.Head)
	return n
}
