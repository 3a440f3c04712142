package rdb

import (
	"bytes"
	"encoding/binary"
	"slices"
)

// Types of the values that are stored as a count and that many strings, or pairs of strings, in the order of a hash table.
const (
	typeSet  = 2
	typeHash = 4
)

// SameValue reports whether two DUMP payloads hold the same value. It ignores their versions and the order of a hash table, which
// differs between processes. Equal values in different encodings count as different.
func SameValue(a, b []byte) bool {
	if len(a) != len(b) || len(a) <= footerSize || a[0] != b[0] {
		return false
	}
	a, b = a[:len(a)-footerSize], b[:len(b)-footerSize]
	if bytes.Equal(a, b) || a[0] != typeSet && a[0] != typeHash {
		return bytes.Equal(a, b)
	}
	x, y := elements(a), elements(b)
	return x != nil && slices.EqualFunc(x, y, bytes.Equal)
}

// elements returns the encoded members or fields of a set or hash, sorted. It returns nil if the value is malformed.
func elements(value []byte) (list [][]byte) {
	_, rest := cutLength(value[1:])
	for len(rest) > 0 {
		next := skipString(rest)
		if value[0] == typeHash {
			next = skipString(next)
		}
		if next == nil {
			return nil
		}
		list, rest = append(list, rest[:len(rest)-len(next)]), next
	}
	slices.SortFunc(list, bytes.Compare)
	return list
}

// cutLength decodes the length at the start of data. rest is nil if there is none.
func cutLength(data []byte) (n uint64, rest []byte) {
	switch {
	case len(data) >= 1 && data[0] < 0x40:
		return uint64(data[0]), data[1:]
	case len(data) >= 2 && data[0] < 0x80:
		return uint64(binary.BigEndian.Uint16(data) & 0x3fff), data[2:]
	case len(data) >= 5 && data[0] == 0x80:
		return uint64(binary.BigEndian.Uint32(data[1:])), data[5:]
	}
	return 0, nil
}

// skipString returns what follows the string at the start of data, or nil if there is none.
func skipString(data []byte) []byte {
	const integer, compressed = 0xc0, 0xc3
	n, rest := cutLength(data)
	switch {
	case len(data) == 0:
	case data[0] >= integer && data[0] < compressed: // 1, 2 or 4 bytes
		n, rest = 1<<(data[0]-integer), data[1:]
	case data[0] == compressed: // the stored length, and then the original one
		n, rest = cutLength(data[1:])
		_, rest = cutLength(rest)
	}
	if rest == nil || n > uint64(len(rest)) {
		return nil
	}
	return rest[n:]
}
