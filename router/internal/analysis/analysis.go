// Package analysis derives from the text of a Lua script or function library which keys it can use. It is conservative: whatever it
// cannot follow is unknown. Package scripts decides from the result how a call runs.
package analysis

import (
	"bytes"
	"slices"
	"strings"

	"github.com/yuin/gopher-lua/ast"
	"github.com/yuin/gopher-lua/parse"

	"codis/router/command"
)

// These limits bound the time for which an analysis occupies an event loop. Code beyond them is unknown.
const (
	maxCode  = 256 << 10
	maxSteps = 400_000
	maxDepth = 1000
	maxKeys  = 256
	maxParts = 32
)

// Code is what is known about a script or library.
type Code struct {
	// Parsed is false if nothing is known.
	Parsed bool
	// Stateful is set if a library may behave differently when it is loaded again for each call.
	Stateful bool
	// Computed is set if the code may run commands that are not in Names.
	Computed bool
	// Exposed is set if the code may use the server's API in ways that the analysis does not follow.
	Exposed bool
	// Names holds the string constants that name a command, as they are spelled.
	Names map[string]*command.Command
	// Calls counts the places that run each of them.
	Calls map[string]int
	// UsesMoreAPI is set if the code uses a field of the API other than call and pcall.
	UsesMoreAPI bool
	// Declared is the highest constant index into KEYS.
	Declared int
	// TailCall is the line of the last "return redis.call(...)", or 0.
	TailCall int

	globals map[string]bool
	// lost lists the indexes into KEYS of the entries that the analysis has lost track of, with 0 for any.
	lost []int
	// namesDatabase is set if a string constant is a command or option that reaches another database.
	namesDatabase, namesPubSub bool
	// functions holds the entry points by lowercase name. shared stands for the script, or for any other function.
	functions map[string]*Entry
	shared    *Entry
}

// Entry is what is known about a script or one function.
type Entry struct {
	// Writes is set if a call may change anything.
	Writes bool
	// ChangesData is set unless a call only reads keys of its database, and changes their TTLs.
	ChangesData bool

	code *Code
	// unknown is set if a call may use keys that are not listed.
	unknown   bool
	keys      []access
	completed bool
}

// access is the use of a key.
type access struct {
	key template
	// certain is set if no branch leads around it. afterWrite is set if a write may precede it.
	certain, afterWrite bool
}

// Script analyzes the text of a script, which may be nil if it is unknown.
func Script(text []byte, known *command.Catalog) *Code { return analyze(text, known, (*walker).script) }

// Library is like Script for a function library.
func Library(text []byte, known *command.Catalog) *Code {
	return analyze(text, known, (*walker).library)
}

// CutShebang splits off the line with a script's flags. The body starts with the line break, so that it keeps its line numbers.
func CutShebang(text []byte) (shebang, body []byte) {
	if end := bytes.IndexByte(text, '\n'); end >= 0 && bytes.HasPrefix(text, []byte("#!")) {
		return text[:end], text[end:]
	}
	return nil, text
}

// analyze walks the code until it has found all variables and tables that change, since their first values prove nothing.
func analyze(text []byte, known *command.Catalog, walk func(*walker, []ast.Stmt)) *Code {
	nothing := &Code{Stateful: true, Computed: true, Exposed: true, namesDatabase: true, lost: []int{0}}
	nothing.shared = &Entry{Writes: true, ChangesData: true, code: nothing, unknown: true}
	if text == nil || len(text) > maxCode {
		return nothing
	}
	_, body := CutShebang(text)
	chunk, err := parse.Parse(bytes.NewReader(body), "")
	if err != nil {
		return nothing
	}
	changed := map[any]bool{}
	for steps := 0; steps < maxSteps; {
		code := &Code{Parsed: true, Names: map[string]*command.Command{}, Calls: map[string]int{},
			globals: map[string]bool{}, functions: map[string]*Entry{}, shared: new(Entry)}
		w, before := &walker{code: code, known: known, entry: code.shared, changed: changed, steps: steps}, len(changed)
		walk(w, chunk)
		if steps = w.steps; len(changed) == before && steps < maxSteps {
			code.Computed = code.Computed || code.Exposed
			code.shared.complete(code)
			return code
		}
	}
	return nothing
}

// complete adds what any entry point may do, and removes duplicates.
func (e *Entry) complete(c *Code) {
	e.Writes, e.unknown = e.Writes || c.shared.Writes || c.Exposed, e.unknown || c.shared.unknown || c.Exposed
	e.code, e.ChangesData = c, e.ChangesData || c.shared.ChangesData || c.Exposed
	if c.Exposed && !slices.Contains(c.lost, 0) {
		c.lost = append(c.lost, 0)
	}
	var distinct []access
	for _, a := range slices.Concat(e.keys, c.shared.keys) {
		switch at := slices.IndexFunc(distinct, func(other access) bool { return slices.Equal(a.key, other.key) }); {
		case at >= 0:
			distinct[at].afterWrite = distinct[at].afterWrite || a.afterWrite
		case len(distinct) < maxKeys:
			a.certain = a.certain && !c.Exposed
			distinct = append(distinct, a)
		default:
			e.keys, e.unknown, e.completed = distinct, true, true
			return
		}
	}
	e.keys, e.completed = distinct, true
}

// Entry returns the entry point for a function's name, or for "" that of a script.
func (c *Code) Entry(function string) *Entry {
	if e := c.functions[strings.ToLower(function)]; e != nil {
		if !e.completed {
			e.complete(c)
		}
		return e
	}
	return c.shared
}

// Uses reports whether the code may use one of the given global variables.
func (c *Code) Uses(globals ...string) bool {
	uses := func(name string) bool { return c.globals[name] }
	return !c.Parsed || slices.ContainsFunc(globals, uses) || slices.ContainsFunc(reflective, uses)
}

// Reflects reports whether the code may reach global variables without naming them.
func (c *Code) Reflects() bool { return c.Uses() }

// NamesDatabase reports whether the code names a command or option that reaches another database.
func (c *Code) NamesDatabase() bool { return c.namesDatabase }

var reflective = []string{"_G", "load", "loadstring", "getfenv", "setfenv"}

// IsSpecial reports whether a command uses more than its key specs say.
func IsSpecial(c *command.Command) bool {
	switch c.Name {
	case "select", "keys", "scan", "randomkey", "dbsize", "flushdb", "flushall", "swapdb", "move", "copy", "sort", "sort_ro":
		return true
	}
	name, _, _ := strings.Cut(c.Name, "|")
	return c.Flags.Has(command.FlagWholeDatabase) || slices.Contains(OneServer, name) || slices.Contains(OneServer, c.Name)
}

// OneServer lists the commands that a script may call, but whose reply describes only its own server. PUBSUB would count the nodes'
// connections instead of the clients.
var OneServer = []string{"pubsub", "slowlog", "commandlog", "lastsave", "memory|doctor", "memory|malloc-stats", "memory|purge", "memory|stats"}

// NamesPubSub reports whether the code names the PUBSUB command.
func (c *Code) NamesPubSub() bool { return c.namesPubSub }

// keepsData reports whether a command only reads keys of the current database, or changes their TTLs.
func keepsData(c *command.Command) bool {
	switch c.Name {
	case "expire", "pexpire", "expireat", "pexpireat", "persist", "hexpire", "hpexpire", "hexpireat", "hpexpireat", "hpersist",
		"getex", "hgetex", "keys", "scan", "randomkey", "dbsize":
		return true
	}
	return IsRead(c) && !IsSpecial(c)
}

// IsRead reports whether a script can run a command without any lasting effect.
func IsRead(c *command.Command) bool {
	return c.Flags.Has(command.FlagReadonly) || slices.Contains([]string{"time", "ping", "echo", "info", "select"}, c.Name)
}
