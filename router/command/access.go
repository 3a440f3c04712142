package command

import "bytes"

// Access is a set of ACL key permissions. It is empty for a request that only uses a key's
// metadata, such as EXISTS or STRLEN.
type Access uint8

const (
	// AccessRead is needed to return or copy a key's data.
	AccessRead Access = 1 << iota
	// AccessWrite is needed to insert, update or delete a key's data.
	AccessWrite
)

// KeyAccess returns the permissions that a request needs on the nth key that AppendKeys found.
func (c *Command) KeyAccess(args [][]byte, nth int) (need Access) {
	flags := c.keyFlags(args, nth)
	if flags&keyAccess != 0 {
		need |= AccessRead
	}
	if flags&(keyInsert|keyUpdate|keyDelete) != 0 {
		need |= AccessWrite
	}
	return need
}

// ReadsByPattern reports whether Redis requires read access to all keys for a request: a SORT
// with any GET, or with a BY pattern that contains a '*'.
func (c *Command) ReadsByPattern(args [][]byte) bool {
	if c.Name != "sort" && c.Name != "sort_ro" {
		return false
	}
	for at, option := range c.Options(args) {
		if option == "get" || option == "by" && bytes.IndexByte(cString(args[at+1]), '*') >= 0 {
			return true
		}
	}
	return false
}

// keyFlags returns the access flags of the request's nth key.
func (c *Command) keyFlags(request [][]byte, nth int) keyFlags {
	switch {
	case c.Name == "set":
		return setKeyFlags(request)
	case c.Name == "bitfield":
		return bitfieldKeyFlags(c, request)
	case c.extract == nil:
		return c.specOf(request, nth).flags
	case nth == 0:
		return c.specs[0].flags
	}
	// In commands with an extractor, all keys after the first have the same flags.
	return c.specs[len(c.specs)-1].flags &^ keyIncomplete
}

// specOf returns the spec that found the nth key.
func (c *Command) specOf(request [][]byte, nth int) *keySpec {
	last := &c.specs[len(c.specs)-1]
	for i := range c.specs[:len(c.specs)-1] {
		found, err := c.specs[i].appendKeys(c, nil, request)
		if err != nil || nth < len(found) {
			return &c.specs[i]
		}
		nth -= len(found)
	}
	return last
}

// setKeyFlags returns the key flags of SET, which reads its key only with the GET option.
func setKeyFlags(request [][]byte) keyFlags {
	for _, arg := range request[3:] {
		if OptionIs(arg, "get") {
			return keyRW | keyAccess | keyUpdate
		}
	}
	return keyOW | keyUpdate
}

// bitfieldKeyFlags returns the key flags of BITFIELD, which is read-only if it has only GET operations.
func bitfieldKeyFlags(c *Command, request [][]byte) keyFlags {
	for _, option := range c.Options(request) {
		if option != "get" && option != "overflow" {
			return keyRW | keyAccess | keyUpdate
		}
	}
	return keyRO | keyAccess
}
