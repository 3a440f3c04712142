package analysis

import (
	"bytes"
	"slices"
	"strconv"

	"codis/raftstore/topology"
)

// Use says how a call uses an entry of KEYS. Applications also pass values and prefixes there.
type Use uint8

const (
	// Unused means that the entry is not a key, does not start the name of one, and gives none its hash tag.
	Unused Use = iota
	// Doubtful means that the entry may be a key, but is more likely a value: an empty one that a branch can skip, or a number among
	// entries that the analysis cannot tell apart.
	Doubtful
	// Used means that the call needs the entry's slot.
	Used
)

// UseOf returns how a call uses the entry of KEYS at a position, from 0.
func (e *Entry) UseOf(c Call, at int) (use Use) {
	key := c.Keys[at]
	tagged := len(topology.HashTag(key)) < len(key)
	vague := func() Use {
		if len(key) == 0 || bytes.IndexByte([]byte("-0123456789"), key[0]) >= 0 && isNumeral(key) {
			return Doubtful
		}
		return Used
	}
	opaque := e.unknown
	if !tagged && e.buildsOneKey() {
		return Unused
	}
	for _, a := range e.keys {
		opaque = opaque || a.key[0].kind == anyText
		for i, p := range a.key {
			switch {
			case p.kind != fromKeys || p.index != 0 && p.index != at+1, i > 0 && !tagged, len(key) == 0 && len(a.key) > 1:
			case p.index == 0, len(key) == 0 && !a.certain:
				use = max(use, vague())
			default:
				return Used
			}
		}
	}
	if opaque && (tagged || slices.Contains(e.code.lost, 0) || slices.Contains(e.code.lost, at+1)) {
		use = max(use, vague())
	}
	return use
}

// buildsOneKey reports whether each call uses a single key, whose name it joins from several inputs, such as a prefix and an ID.
func (e *Entry) buildsOneKey() bool {
	if e.unknown || len(e.keys) == 0 {
		return false
	}
	inputs := 0
	for _, p := range e.keys[0].key {
		if p.kind == literal {
			continue
		}
		if inputs++; p.index == 0 {
			return false
		}
	}
	return inputs > 1 && !slices.ContainsFunc(e.keys, func(a access) bool { return !slices.Equal(a.key, e.keys[0].key) })
}

func isNumeral(text []byte) bool {
	_, err := strconv.ParseFloat(string(text), 64)
	return err == nil && !bytes.ContainsAny(text, "eExX")
}

// HasKeys reports whether a call may use any key.
func (e *Entry) HasKeys() bool { return e.unknown || len(e.keys) > 0 }

// lose notes that a value may start with an entry of KEYS, and flows to where the walker cannot follow it.
func (w *walker) lose(v value) {
	index := -1
	switch v := v.(type) {
	case template:
		if v[0].kind == fromKeys {
			index = v[0].index
		}
	case spread:
		w.lose(v.each)
	case input, iteration:
		if v == input(fromKeys) || v == iteration(fromKeys) {
			index = 0
		}
	}
	if index >= 0 && !slices.Contains(w.code.lost, index) {
		w.code.lost = append(w.code.lost, index)
	}
}
