package command

import (
	"bytes"
	"iter"
	"math"
	"time"

	"codis/router/resp"
)

// This file implements the option parser shared by the router, the ACL checks and the replication stream. It follows the server's
// rules: names are compared as C strings, ignoring ASCII case; an option's value is never treated as an option; and the last
// occurrence of an option wins.

// OptionIs reports whether the server would interpret arg as the named option. Anything after a zero byte is ignored, so
// "store\x00x" is STORE.
func OptionIs(arg []byte, name string) bool {
	if len(arg) > len(name) && arg[len(name)] == 0 {
		arg = arg[:len(name)]
	}
	return equalFold(arg, name)
}

// OptionName returns arg as the server interprets an option name: lower-cased, and cut at the first zero byte.
func OptionName(arg []byte) string {
	name := bytes.Clone(cString(arg))
	for i, c := range name {
		name[i] = lower(c)
	}
	return string(name)
}

func cString(arg []byte) []byte {
	before, _, _ := bytes.Cut(arg, []byte{0})
	return before
}

// grammar describes the options of a command, which start at the index first.
type grammar struct {
	first   int
	options []option
}

// option is a name followed by a fixed number of values, or by allValues.
type option struct {
	name   string
	values int
}

// allValues marks an option whose values are the rest of the request, at least one.
const allValues = -1

var (
	sortGrammar  = grammar{2, []option{{"asc", 0}, {"desc", 0}, {"alpha", 0}, {"limit", 2}, {"store", 1}, {"by", 1}, {"get", 1}}}
	xreadGrammar = grammar{1, []option{{"block", 1}, {"count", 1}, {"claim", 1}, {"group", 2}, {"noack", 0}, {"streams", allValues}}}
	geoOptions   = []option{{"count", 1}, {"store", 1}, {"storedist", 1}}
	// The other options of the hash field commands take numbers, which cannot be mistaken for FIELDS.
	fieldsGrammar = grammar{2, []option{{"fields", allValues}}}
)

// grammars holds the grammar of each command whose options matter to the proxy.
var grammars = map[string]grammar{
	"sort": sortGrammar, "sort_ro": sortGrammar,
	"xread": xreadGrammar, "xreadgroup": xreadGrammar,
	"georadius": {6, geoOptions}, "georadiusbymember": {5, geoOptions},
	"hexpire": fieldsGrammar, "hpexpire": fieldsGrammar, "hexpireat": fieldsGrammar, "hpexpireat": fieldsGrammar,
	"hpersist": fieldsGrammar, "hgetdel": fieldsGrammar, "hgetex": fieldsGrammar, "hsetex": fieldsGrammar,

	"bitfield": {2, []option{{"get", 2}, {"overflow", 1}, {"set", 3}, {"incrby", 3}}},
	"copy":     {3, []option{{"db", 1}, {"replace", 0}}},
	"migrate":  {6, []option{{"auth", 1}, {"auth2", 2}, {"keys", allValues}}},
	"zadd":     {2, []option{{"nx", 0}, {"xx", 0}, {"gt", 0}, {"lt", 0}, {"ch", 0}, {"incr", 0}}},
}

// Options yields the index in args and the lower-case name of each option of a request. The
// name is empty for an argument that is not a known option or lacks its values. Commands
// without an entry in grammars yield nothing.
func (c *Command) Options(args [][]byte) iter.Seq2[int, string] {
	return func(yield func(int, string) bool) { c.grammar.parse(args, yield) }
}

func (g grammar) parse(args [][]byte, yield func(int, string) bool) {
	for at := g.first; g.options != nil && at < len(args); at++ {
		o := g.match(args[at:])
		if !yield(at, o.name) || o.values == allValues {
			return
		}
		at += o.values
	}
}

func (g grammar) match(args [][]byte) option {
	for _, o := range g.options {
		if len(args) > max(o.values, -o.values) && OptionIs(args[0], o.name) {
			return o
		}
	}
	return option{}
}

// Option returns the index in args of the last occurrence of an option, or 0 if there is none.
func (c *Command) Option(args [][]byte, name string) (index int) {
	for at, option := range c.Options(args) {
		if option == name {
			index = at
		}
	}
	return index
}

// BlockOption returns the index of the last BLOCK in an XREAD or XREADGROUP, or 0 if there is none.
func BlockOption(args [][]byte) int {
	xread := Command{grammar: xreadGrammar}
	if xread.Option(args, "streams") == 0 {
		return 0
	}
	return xread.Option(args, "block")
}

// StreamRead is a parsed XREAD or XREADGROUP.
type StreamRead struct {
	// Args is the request without any BLOCK option, so that a server never blocks on it.
	Args [][]byte
	// Timeout is the value of BLOCK; 0 waits forever.
	Timeout time.Duration
	// Claims is set by CLAIM: pending entries become readable after MinIdle, without any write to the key.
	Claims  bool
	MinIdle time.Duration
}

// ParseStreamRead parses an XREAD or XREADGROUP. It validates every BLOCK, with the server's
// error texts, and leaves the other options for the server to validate.
func (c *Command) ParseStreamRead(args [][]byte) (StreamRead, error) {
	read, copied := StreamRead{Args: make([][]byte, 0, len(args))}, 0
	for at, option := range c.Options(args) {
		switch option {
		case "block":
			ms, ok := resp.ParseInt(args[at+1])
			switch {
			case !ok:
				return StreamRead{}, Error("ERR timeout is not an integer or out of range")
			case ms < 0:
				return StreamRead{}, Error("ERR timeout is negative")
			}
			read.Timeout = milliseconds(ms)
			read.Args, copied = append(read.Args, args[copied:at]...), at+2
		case "claim":
			ms, _ := resp.ParseInt(args[at+1])
			read.Claims, read.MinIdle = true, milliseconds(ms)
		}
	}
	read.Args = append(read.Args, args[copied:]...)
	return read, nil
}

// milliseconds converts ms to a duration. It clamps the result to about a century, so that adding it to a time cannot overflow.
func milliseconds(ms int64) time.Duration {
	return min(time.Duration(max(ms, 0)), math.MaxInt64/3/time.Millisecond) * time.Millisecond
}
