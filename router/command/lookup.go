package command

import (
	"encoding/binary"
	"math/bits"
)

// Lookup finds a top-level command by its case-insensitive name; see Resolve for subcommands. It returns nil if there is none, and
// does not allocate.
//
// Lookup runs for every request, so it avoids a Go map. It folds the name into at most three machine words, which take two
// multiplications to hash and three comparisons to compare.
func Lookup(name []byte) *Command {
	if len(name) == 0 || len(name) > maxName {
		return nil
	}
	key := nameKey(name)
	for i := key.hash(); ; i++ {
		slot := &byName[i&(indexSize-1)]
		if slot.command == nil {
			return nil
		}
		if slot.key == key {
			return slot.command
		}
	}
}

const (
	maxName   = 24 // three machine words
	indexBits = 10 // about four slots per command, which keeps collisions rare
	indexSize = 1 << indexBits
)

// foldedName is a lower-cased name packed into its first, middle and last eight bytes, which may overlap, and its length. Two
// values are equal exactly if the names are.
type foldedName struct{ head, middle, tail, length uint64 }

func nameKey(name []byte) foldedName {
	n := len(name)
	switch {
	case n > 16:
		return foldedName{
			fold(binary.LittleEndian.Uint64(name)),
			fold(binary.LittleEndian.Uint64(name[8:])),
			fold(binary.LittleEndian.Uint64(name[n-8:])),
			uint64(n),
		}
	case n >= 8:
		return foldedName{
			head:   fold(binary.LittleEndian.Uint64(name)),
			tail:   fold(binary.LittleEndian.Uint64(name[n-8:])),
			length: uint64(n),
		}
	case n >= 4:
		low, high := binary.LittleEndian.Uint32(name), binary.LittleEndian.Uint32(name[n-4:])
		return foldedName{head: fold(uint64(low) | uint64(high)<<32), length: uint64(n)}
	}
	// For one to three bytes, the first, middle and last bytes cover the name.
	w := uint64(name[0]) | uint64(name[n/2])<<8 | uint64(name[n-1])<<16
	return foldedName{head: fold(w), length: uint64(n)}
}

func (w foldedName) hash() uint64 {
	const odd = 0x9e3779b97f4a7c15 // 2^64 / golden ratio
	high, low := bits.Mul64(w.head^odd, (w.tail+w.middle*3+w.length)^(odd>>1))
	return ((high ^ low) * odd) >> (64 - indexBits)
}

// fold lower-cases the ASCII letters among the eight bytes of w. Setting bit 0x20 in every byte would be wrong: it turns '\r' into
// '-', so an unknown name could match a known one.
func fold(w uint64) uint64 {
	const ones = 0x0101010101010101
	low := w &^ (0x80 * ones)
	fromA := low + (0x80-'A')*ones
	pastZ := low + (0x80-'Z'-1)*ones
	capital := (fromA &^ pastZ &^ w) & (0x80 * ones)
	return w | capital>>2
}

// index is an open-addressed hash table that is never full. Each slot stores the name inline, so that a hit touches one cache line.
type index [indexSize]indexSlot

type indexSlot struct {
	key     foldedName
	command *Command
}

func newIndex(commands []*Command) *index {
	ix := &index{}
	for _, c := range commands {
		key := nameKey([]byte(c.Name))
		i := key.hash()
		for ix[i&(indexSize-1)].command != nil {
			i++
		}
		ix[i&(indexSize-1)] = indexSlot{key, c}
	}
	return ix
}

// equalFold reports whether b equals want, ignoring ASCII case.
func equalFold(b []byte, want string) bool {
	if len(b) != len(want) {
		return false
	}
	for i, c := range b {
		if c >= 'A' && c <= 'Z' {
			c += 'a' - 'A'
		}
		if c != lower(want[i]) {
			return false
		}
	}
	return true
}

func lower(c byte) byte {
	if c >= 'A' && c <= 'Z' {
		return c + 'a' - 'A'
	}
	return c
}
