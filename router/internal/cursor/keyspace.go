// Package cursor encodes scan cursors that survive migrations and failovers. They are stateless, so any node accepts
// them, and below 2^53, because some client libraries store them as doubles.
package cursor

import (
	"math/bits"
	"slices"

	"codis/router/internal/routing"
)

// A SCAN visits the groups in rounds, and returns the keys in the slots that each owns. Slots that changed owner during a round are
// scanned again, because they may have moved to a group that was already read (COMMANDS S1 to S7). The cursor layout is:
//
//	| 6 bits: back | 14 bits: stamp | 19 bits: position | 14 bits: group |
//
// stamp is the table's stamp (topology.Stamps) at the start of the round. The round covers the slots whose stamps are newer than
// stamp minus back, or all slots if back is allSlots.
const (
	GroupBits = 14
	scanBits  = 19
	stampBits = 14
	backBits  = 6
	allSlots  = 1<<backBits - 1
)

// Keyspace is the state of a SCAN between two calls.
type Keyspace struct {
	Group    int
	Position uint64
	stamp    uint64 // the full value; the cursor stores only the low bits
	back     uint64
}

// ParseKeyspace decodes a cursor. ahead is set if it comes from a node with a newer table.
func ParseKeyspace(cursor uint64, t *routing.Table) (w Keyspace, ahead bool) {
	if cursor == 0 {
		return Start(t), false
	}
	w.Group = int(cursor & (1<<GroupBits - 1))
	w.Position = cursor >> GroupBits & (1<<scanBits - 1)
	w.back = cursor >> (GroupBits + scanBits + stampBits) & (1<<backBits - 1)
	low := cursor >> (GroupBits + scanBits)
	behind := (t.Stamps.Now - low) & (1<<stampBits - 1)
	if behind >= 1<<(stampBits-1) || behind > t.Stamps.Now {
		return w, true
	}
	w.stamp = t.Stamps.Now - behind
	return w, false
}

// Encode returns the client's cursor. It truncates the server's cursor to fit; see IsAhead.
func (w Keyspace) Encode() uint64 {
	return uint64(w.Group) | w.Position&(1<<scanBits-1)<<GroupBits | w.stamp&(1<<stampBits-1)<<(GroupBits+scanBits) |
		w.back<<(GroupBits+scanBits+stampBits)
}

// Covers reports whether the round includes a slot.
func (w Keyspace) Covers(t *routing.Table, slot int) bool {
	return w.back == allSlots || t.Stamps.Slots[slot]+w.back > w.stamp
}

// restart begins a new round that covers this round's slots and all slots that have migrated since.
func (w Keyspace) restart(t *routing.Table) Keyspace {
	since := t.Stamps.Now - w.stamp
	return Keyspace{stamp: t.Stamps.Now, back: min(w.back+since, allSlots)}
}

// Next advances to the group to read next. more is false at the end.
func (w Keyspace) Next(t *routing.Table) (next Keyspace, more bool) {
	if w.Position > 0 && t.Stamps.Groups[w.Group] > w.stamp { // the new master orders its keys differently
		w = w.restart(t)
	}
	for {
		if i := slices.IndexFunc(t.Owners, func(i int) bool { return t.Targets[i].Group >= max(w.Group, 1) }); i >= 0 {
			if group := t.Targets[t.Owners[i]].Group; group != w.Group {
				w.Group, w.Position = group, 0
			}
			return w, true
		}
		if w.stamp == t.Stamps.Now {
			return w, false
		}
		// Only the slots that have migrated since this round began remain.
		w = Keyspace{stamp: t.Stamps.Now, back: min(t.Stamps.Now-w.stamp, allSlots)}
	}
}

// IsAhead reports whether a server's cursor, once truncated, is still beyond the starting position from. Redis increments cursors
// in reverse bit order.
func IsAhead(cursor, from uint64) bool {
	reversed := func(c uint64) uint64 { return bits.Reverse64(c & (1<<scanBits - 1)) }
	return reversed(cursor) > reversed(from)
}

// Start returns the state of a new scan.
func Start(t *routing.Table) Keyspace { return Keyspace{stamp: t.Stamps.Now, back: allSlots} }

// Partial reports whether the round covers only some slots.
func (w Keyspace) Partial() bool { return w.back != allSlots }
