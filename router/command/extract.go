package command

import (
	"bytes"
)

const (
	errSortBy = Error("ERR BY option of SORT denied: keys formed by the pattern may be in another slot; " +
		"put the hash tag of the sorted key before the *, or use BY nosort")
	errSortGet = Error("ERR GET option of SORT denied: keys formed by the pattern may be in another slot; " +
		"put the hash tag of the sorted key before the *")
)

// sortKeys finds the sorted key, and the key of the last STORE, which is the one that the
// server uses. SORT_RO refuses STORE.
func sortKeys(c *Command, dst []int, args [][]byte) ([]int, error) {
	if len(args) < 2 {
		return dst, c.arityError()
	}
	dst = append(dst, 1)
	store := 0
	for at, option := range c.Options(args) {
		if option == "" { // the server rejects the request
			break
		}
		if option == "store" {
			store = at
		}
	}
	if store == 0 || c.Flags.Has(FlagReadonly) {
		return dst, nil
	}
	return append(dst, store+1), nil
}

// checkSort refuses patterns that may name keys of other slots. The server that sorts
// does not have those keys: it would treat them as missing, without an error.
func checkSort(c *Command, args [][]byte, slotOf func(key []byte) int) error {
	for at, option := range c.Options(args) {
		switch {
		case option == "": // the server rejects the request
			return nil
		case option == "by" && !patternStays(args[at+1], slotOf, slotOf(args[1])):
			return errSortBy
		case option == "get" && !patternStays(args[at+1], slotOf, slotOf(args[1])):
			return errSortGet
		}
	}
	return nil
}

// patternStays reports whether every key that pattern can name is in slot. Without a '*'
// it names none: BY then means not to sort, GET # is the element itself, and any other
// GET is nil. With a '*', each element is put in its place. Then the slot is certain only
// if a complete hash tag stands before it.
func patternStays(pattern []byte, slotOf func(key []byte) int, slot int) bool {
	star := bytes.IndexByte(cString(pattern), '*')
	if star < 0 {
		return true
	}
	open := bytes.IndexByte(pattern[:star], '{')
	if open < 0 || bytes.IndexByte(pattern[open:star], '}') < 0 {
		return false
	}
	return slotOf(pattern) == slot
}

// xreadKeys finds the keys: the first half of what follows STREAMS. The other half are
// IDs. If the number is odd, the server refuses the request, and any of the keys leads to
// a server.
func xreadKeys(c *Command, dst []int, args [][]byte) ([]int, error) {
	first := c.Option(args, "streams") + 1
	if first == 1 {
		return dst, ErrSyntax
	}
	count := max((len(args)-first)/2, 1)
	for i := first; i < first+count; i++ {
		dst = append(dst, i)
	}
	return dst, nil
}

// georadiusKeys finds the key, and the key of every STORE and STOREDIST. The server uses
// the last of these, COMMAND GETKEYS tells the first of each. Here all of them count: a
// request that names several must have them all in one slot, so it is right whichever the
// server uses.
func georadiusKeys(c *Command, dst []int, args [][]byte) ([]int, error) {
	if len(args) < 2 {
		return dst, c.arityError()
	}
	dst = append(dst, 1)
	for at, option := range c.Options(args) {
		if option == "store" || option == "storedist" {
			dst = append(dst, at+1)
		}
	}
	return dst, nil
}

// migrateKeys serves COMMAND GETKEYS only: the proxy refuses MIGRATE. The key is args[3].
// If that is empty, the keys follow KEYS.
func migrateKeys(c *Command, dst []int, args [][]byte) ([]int, error) {
	if len(args) < 6 {
		return dst, ErrNoKeys
	}
	at := c.Option(args, "keys")
	switch {
	case at == 0:
		return append(dst, 3), nil
	case len(args[3]) > 0:
		return dst, ErrNoKeys
	}
	for i := at + 1; i < len(args); i++ {
		dst = append(dst, i)
	}
	return dst, nil
}
