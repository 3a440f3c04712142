package command

import (
	"fmt"
	"strings"

	"codis/router/resp"
)

// extractor finds the keys of a command whose key specs are incomplete or disagree with the server's own parser.
type extractor func(c *Command, dst []int, args [][]byte) ([]int, error)

// extractors maps command names to their extractors.
var extractors = map[string]extractor{
	"sort":              sortKeys,
	"sort_ro":           sortKeys,
	"xread":             xreadKeys,
	"xreadgroup":        xreadKeys,
	"georadius":         georadiusKeys,
	"georadiusbymember": georadiusKeys,
	"migrate":           migrateKeys,
}

// AppendKeys appends the indexes of the request's keys to dst. args is the whole request, including the name, and must have passed
// CheckArity. A command without keys, or one with FlagNoMandatoryKeys that was given none, yields no keys and no error.
//
// If a request is otherwise invalid but has keys, they are still returned, so that the server can report the error. If there is no
// usable key, AppendKeys returns dst unchanged and the server's error text. It does not panic on any arguments.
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

// keySpec is a key specification from the reply to COMMAND. begin locates the first key, and find locates the rest.
type keySpec struct {
	notes string
	flags keyFlags

	begin   beginKind
	pos     int    // beginIndex: index of the first key
	keyword string // beginKeyword: the argument that precedes the first key
	from    int    // beginKeyword: index at which the search starts; negative searches backwards

	find    findKind
	lastKey int // findRange: last key relative to the first; negative counts from the end
	step    int // distance between keys
	limit   int // findRange with lastKey -1: keys are 1/limit of the remaining arguments
	numIdx  int // findKeynum: index of the key count, relative to the begin position
	firstIn int // findKeynum: index of the first key, relative to the begin position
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

// keyFlags describes how a command accesses a key.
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

// keyFlagNames lists the flag names in bit order, which matches the server's reply.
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

// afterKeyword returns the index of the argument after s.keyword, or 0 if the keyword is absent.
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

// numkeysErrors holds the server's error texts for an invalid numkeys argument, which vary by command.
type numkeysErrors struct {
	min                      int64 // smallest valid count
	notInteger, few, tooMany string
}

// numkeysErrorsOf returns the numkeys error texts of c.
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

// appendCountedKeys appends the indexes of the keys that start at first. args[count] gives their number.
func (c *Command) appendCountedKeys(dst []int, args [][]byte, count, first, step int) ([]int, error) {
	if count >= len(args) || step < 1 {
		return dst, c.arityError()
	}
	texts := &c.numkeys
	n, ok := resp.ParseInt(args[count])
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

// AppendKeyLayout appends the command's key specs for a reader in another language. Each is "keyword,position,counted,a,b,c;", where
// position is the index of the first key, or that at which the search for a keyword starts. If counted is 1, a and b are the offsets of the
// number of keys and of the first key, and c is the step. Otherwise they are the offset of the last key, the step and the limit.
func (c *Command) AppendKeyLayout(dst []byte) []byte {
	for _, s := range c.specs {
		position := s.pos
		if s.begin == beginKeyword {
			position = s.from
		}
		switch {
		case s.flags&keyNotKey != 0, s.begin == beginUnknown:
		case s.find == findKeynum:
			dst = fmt.Appendf(dst, "%s,%d,1,%d,%d,%d;", s.keyword, position, s.numIdx, s.firstIn, s.step)
		case s.find == findRange:
			dst = fmt.Appendf(dst, "%s,%d,0,%d,%d,%d;", s.keyword, position, s.lastKey, s.step, s.limit)
		}
	}
	return dst
}
