// Package affinity detects which keys an application uses together, and suggests the co-location rules that it needs. It does no
// I/O. The router, the admin operations and check-traffic share it, so they give the same advice.
package affinity

import (
	"bytes"

	"codis/raftstore/topology"
	"codis/router/command"
)

// Special slot values for requests without keys, and with keys in several slots.
const (
	NoSlot       = -1
	SeveralSlots = topology.SlotCount
)

// Join returns the slot of the union of two key sets, given the slot of each.
func Join(a, b int) int {
	switch {
	case a == NoSlot:
		return b
	case b == NoSlot, a == b:
		return a
	}
	return SeveralSlots
}

// Request is a parsed command and its database. Keys holds the indexes of its keys in Args.
type Request struct {
	DB   int
	Cmd  *command.Command
	Args [][]byte
	Keys []int
	// Anchor, if not nil, is the first key that a script without Keys is expected to use. The script runs in its slot.
	Anchor []byte
}

// Slot returns the slot of all keys that the request names, including SORT's patterns and the destination of MOVE and COPY. A
// script without keys belongs to its database's slot, if a rule assigns one.
func (r *Request) Slot(p *topology.Placement) int {
	slot := NoSlot
	if len(r.Keys) == 0 {
		if whole, ok := p.DatabaseSlot(r.DB); ok && (r.Cmd.RunsScript() || r.Cmd.Flags.Has(command.FlagWholeDatabase)) {
			return whole
		} else if r.Cmd.Flags.Has(command.FlagWholeDatabase) {
			return SeveralSlots
		} else if r.Anchor != nil {
			return p.Slot(r.DB, r.Anchor)
		}
		return slot
	}
	keys := r.Keys
	if db, at := r.Cmd.Destination(r.Args); at > 0 {
		slot, keys = p.Slot(db, r.Args[at]), keys[:1]
	}
	for _, at := range keys {
		slot = Join(slot, p.Slot(r.DB, r.Args[at]))
	}
	for _, pattern := range r.Cmd.Patterns(r.Args) {
		slot = Join(slot, patternSlot(p, r.DB, pattern))
	}
	return slot
}

// patternSlot returns the slot of the keys that a pattern of SORT can name.
func patternSlot(p *topology.Placement, db int, pattern []byte) int {
	if slot, ok := p.DatabaseSlot(db); ok {
		return slot
	}
	head, _, open := bytes.Cut(topology.HashTag(pattern), []byte("*"))
	if brace := bytes.IndexByte(pattern, '{'); brace > bytes.IndexByte(pattern, '*') {
		return SeveralSlots // the value substituted for * could contain a hash tag
	}
	if !open {
		return p.Slot(db, pattern)
	}
	if slot := p.Slot(db, head); p.Scope(nil, db, slot, [][]byte{head}).IncludesAll(head) {
		return slot
	}
	return SeveralSlots
}
