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

// sortKeys finds the key to sort and the destination of the last STORE, which is the one the server uses. SORT_RO does not allow
// STORE.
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

// checkSort rejects patterns that may name keys in other slots. The server would treat such keys as missing, without an error.
func checkSort(c *Command, args [][]byte, slotOf func(key []byte) int) error {
	for at, option := range c.Options(args) {
		switch {
		case option == "": // the server rejects the request
			return nil
		case option == "by" && !patternStaysInSlot(args[at+1], slotOf, slotOf(args[1])):
			return errSortBy
		case option == "get" && !patternStaysInSlot(args[at+1], slotOf, slotOf(args[1])):
			return errSortGet
		}
	}
	return nil
}

// patternStaysInSlot reports whether every key that a SORT pattern can name is in slot. A pattern without '*' names no key.
// Otherwise each element replaces the '*', so the slot is certain only if a complete hash tag precedes it.
func patternStaysInSlot(pattern []byte, slotOf func(key []byte) int, slot int) bool {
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

// xreadKeys finds the keys, which are the first half of the arguments after STREAMS. If the count is odd, the request is still
// routed, so that the server reports the error.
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

// georadiusKeys finds the source key and the destinations of all STORE and STOREDIST options. The server uses the last destination,
// while COMMAND GETKEYS reports the first. Requiring all of them to share a slot is correct in either case.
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

// migrateKeys finds the keys of MIGRATE: args[3] or, if that is empty, the arguments after KEYS. It is used only for COMMAND
// GETKEYS, because the proxy refuses MIGRATE.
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
