package command

import (
	"strings"
)

// extractor finds the keys of a command whose key specs are incomplete, or do not always
// agree with the server's own parser of that command.
type extractor func(c *Command, dst []int, args [][]byte) ([]int, error)

// extractors maps names of commands to their extractors, which are in extract.go.
var extractors = map[string]extractor{
	"sort":              sortKeys,
	"sort_ro":           sortKeys,
	"xread":             xreadKeys,
	"xreadgroup":        xreadKeys,
	"georadius":         georadiusKeys,
	"georadiusbymember": georadiusKeys,
	"migrate":           migrateKeys,
}

// AppendKeys appends the indexes in args of all keys of the command, and returns the
// extended slice. args is the whole request with the name, and has passed CheckArity. A
// command without keys gives no keys and no error, and so does one with
// FlagNoMandatoryKeys that came without any.
//
// If a request is wrong in some other way, its keys are still found where there are any,
// so that the server can tell the client what is wrong. If there is no usable key, the
// error is what the server would answer, to be sent as it is, and dst is returned
// unchanged. No arguments make it panic.
func (c *Command) AppendKeys(dst []int, args [][]byte) ([]int, error) {
	if c.Key != 0 {
		if c.Key >= len(args) {
			return dst, c.arityError()
		}
		return append(dst, c.Key), nil
	}
	if c.extract != nil {
		return c.extract(c, dst, args)
	}
	keys := dst
	for i := range c.specs {
		spec := &c.specs[i]
		if spec.flags&keyNotKey != 0 {
			continue
		}
		var err error
		if keys, err = spec.appendKeys(c, keys, args); err != nil {
			return dst, err
		}
	}
	if len(keys) == len(dst) && c.mustHaveKeys() {
		if c.Flags.Has(FlagLearned) {
			return dst, c.arityError()
		}
		return dst, ErrNoKeys
	}
	return keys, nil
}

func (c *Command) mustHaveKeys() bool {
	return c.HasKeys() && !c.Flags.Has(FlagNoMandatoryKeys)
}

// HasKeys reports whether the command can have keys.
func (c *Command) HasKeys() bool {
	for i := range c.specs {
		if c.specs[i].flags&keyNotKey == 0 {
			return true
		}
	}
	return false
}

// keySpec tells where a command's keys are, as a server's COMMAND reply does: begin says
// where the first key is, find where the others are.
type keySpec struct {
	notes string
	flags keyFlags

	begin   beginKind
	pos     int    // beginIndex: index of the first key
	keyword string // beginKeyword: the key follows this argument,
	from    int    // looked for from here; backwards from the end when negative

	find    findKind
	lastKey int // findRange: the last key, from the first one; from the end when negative
	step    int // both: distance of two keys
	limit   int // findRange with lastKey -1: the keys are 1/limit of what is left
	numIdx  int // findKeynum: index of the number of keys, from the first one
	firstIn int // findKeynum: index of the first key, likewise
}

type beginKind uint8

const (
	beginUnknown beginKind = iota
	beginIndex
	beginKeyword
)

var beginNames = [...]string{"unknown", "index", "keyword"}

type findKind uint8

const (
	findUnknown findKind = iota
	findRange
	findKeynum
)

var findNames = [...]string{"unknown", "range", "keynum"}

// keyFlags says what a command does with a key.
type keyFlags uint16

const (
	keyRO keyFlags = 1 << iota
	keyRW
	keyOW
	keyRM
	keyAccess
	keyUpdate
	keyInsert
	keyDelete
	// keyNotKey marks an argument that is routed like a key but is not one
	// (the channel of SPUBLISH).
	keyNotKey
	// keyIncomplete marks a spec that does not find all keys.
	keyIncomplete
	// keyVariable marks flags that depend on the arguments.
	keyVariable
)

// keyFlagNames is in bit order, which is the order of the server's reply.
var keyFlagNames = [...]string{
	"RO", "RW", "OW", "RM", "access", "update", "insert", "delete",
	"not_key", "incomplete", "variable_flags",
}

// appendKeys appends the indexes of the keys that s finds in args of c.
func (s *keySpec) appendKeys(c *Command, dst []int, args [][]byte) ([]int, error) {
	first := s.pos
	switch s.begin {
	case beginKeyword:
		if first = s.afterKeyword(args); first == 0 {
			return dst, nil // the keyword is optional
		}
	case beginUnknown:
		return dst, nil
	}
	step, last := s.step, first+s.lastKey
	switch s.find {
	case findUnknown:
		return dst, nil
	case findKeynum:
		return c.appendCountedKeys(dst, args, first+s.numIdx, first+s.firstIn, step)
	case findRange:
		if s.lastKey < 0 {
			last = len(args) + s.lastKey
		}
		if s.lastKey < 0 && s.limit > 1 {
			last = first + (len(args)-first)/s.limit + s.lastKey
		}
	}
	if first == len(args) && s.lastKey < 0 {
		return dst, nil // PFMERGE with a destination only
	}
	if c.Flags.Has(FlagLearned) && last >= len(args) { // modules need not declare their arity
		if last = len(args) - 1; last < first {
			return dst, nil
		}
	}
	if step < 1 || last >= len(args) || last < first {
		return dst, ErrNoKeys
	}
	if step > 1 && !c.Flags.Has(FlagLearned) && (len(args)-first)%step != 0 {
		return dst, c.arityError() // MSET with a key that has no value
	}
	for i := first; i <= last; i += step {
		dst = append(dst, i)
	}
	return dst, nil
}

// afterKeyword returns the index of the argument after s.keyword, 0 when the keyword is
// not there.
func (s *keySpec) afterKeyword(args [][]byte) int {
	if s.from >= 0 {
		for i := s.from; i < len(args)-1; i++ {
			if OptionIs(args[i], s.keyword) {
				return i + 1
			}
		}
		return 0
	}
	for i := len(args) + s.from; i > 1; i-- {
		if OptionIs(args[i], s.keyword) {
			return i + 1
		}
	}
	return 0
}

// numkeysErrors are the texts with which a server refuses the argument that
// counts the keys. They differ from command to command.
type numkeysErrors struct {
	min                      int64 // the smallest count that is taken
	notInteger, few, tooMany string
}

// numkeysErrorsOf returns the texts of c, if it has such an argument.
func numkeysErrorsOf(c *Command) numkeysErrors {
	const notInteger = "ERR value is not an integer or out of range"
	switch {
	case strings.HasPrefix(c.Name, "eval"):
		return numkeysErrors{0, notInteger, numkeysNegative, numkeysTooMany}
	case strings.HasPrefix(c.Name, "fcall"):
		return numkeysErrors{0, "ERR Bad number of keys provided", numkeysNegative, numkeysTooMany}
	case c.Name == "sintercard":
		return numkeysErrors{1, numkeysFew, numkeysFew, numkeysTooMany}
	case strings.HasSuffix(c.Name, "mpop"):
		return numkeysErrors{1, numkeysFew, numkeysFew, string(ErrSyntax)}
	}
	return numkeysErrors{1, notInteger,
		"ERR at least 1 input key is needed for '" + c.Name + "' command", string(ErrSyntax)}
}

const (
	numkeysNegative = "ERR Number of keys can't be negative"
	numkeysTooMany  = "ERR Number of keys can't be greater than number of args"
	numkeysFew      = "ERR numkeys should be greater than 0"
)

// appendCountedKeys appends the indexes of as many keys as the argument at
// count says, the first of them at first.
func (c *Command) appendCountedKeys(dst []int, args [][]byte, count, first, step int) ([]int, error) {
	if count >= len(args) || step < 1 {
		return dst, c.arityError()
	}
	texts := &c.numkeys
	n, ok := parseInt(args[count])
	if !ok {
		return dst, Error(texts.notInteger)
	}
	// Comparing n before any arithmetic keeps 1<<62 from overflowing.
	if n < texts.min {
		return dst, Error(texts.few)
	}
	if n > int64((len(args)-first)/step) {
		return dst, Error(texts.tooMany)
	}
	for i := first; i < first+int(n)*step; i += step {
		dst = append(dst, i)
	}
	return dst, nil
}

// parseInt reads a decimal integer as strictly as the server does: no spaces,
// no plus sign, no leading zero, and within 64 bits.
func parseInt(b []byte) (int64, bool) {
	if len(b) == 1 && b[0] == '0' {
		return 0, true
	}
	digits, negative := b, false
	if len(b) > 0 && b[0] == '-' {
		digits, negative = b[1:], true
	}
	if len(digits) == 0 || len(digits) > 19 || digits[0] == '0' {
		return 0, false
	}
	var n uint64 // 19 digits always fit
	for _, d := range digits {
		if d < '0' || d > '9' {
			return 0, false
		}
		n = n*10 + uint64(d-'0')
	}
	if negative {
		return -int64(n), n <= 1<<63
	}
	return int64(n), n < 1<<63
}
