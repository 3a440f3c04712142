package scripts

import (
	"bytes"
	"cmp"
	_ "embed"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"

	"codis/raftstore/topology"
	"codis/router/command"
	"codis/router/internal/analysis"
	"codis/router/resp"
)

var (
	//go:embed wrapper.lua
	wrapperSource string
	//go:embed checker.lua
	checkerSource string
	//go:embed dryrun.lua
	dryRunSource string
	//go:embed relay.lua
	relaySource string

	// These are prepared on first use, because most runs of the program are CLI commands.
	checker  = sync.OnceValue(func() string { return minify(checkerSource + dryRunSource) })
	relayer  = sync.OnceValue(func() string { return minify(checkerSource + relaySource) })
	sections = sync.OnceValue(func() (all [][2]string) {
		for text := range strings.SplitSeq("\n"+strings.ReplaceAll(wrapperSource, "-- END", "-- IF "), "-- IF ") {
			condition, code, _ := strings.Cut(text, "\n")
			all = append(all, [2]string{condition, minify(code)})
		}
		return all
	})
)

// minify joins our own Lua code into one line. It drops whole-line comments, and the spaces next to punctuation outside strings.
func minify(code string) string {
	line := strings.Join(strings.Fields(regexp.MustCompile(`(?m)^\s*--.*$`).ReplaceAllString(code, "")), " ")
	return regexp.MustCompile(` ?('[^']*'|[=~<>,(){}\[\]+#]) ?`).ReplaceAllString(line, "$1")
}

// Form selects one of a Source's wrappers.
type Form struct {
	// Shebang is the line with the flags under which the server runs it.
	Shebang string
	// Valkey is set if the server may also have its API under the name "server".
	Valkey bool
	// Cached is set if the server keeps the wrapper. Otherwise a loader, which all scripts share, compiles it in each call.
	Cached bool
	// Relay is set for the passes of a Relay.
	Relay bool
}

// Wrapper is a script that runs another script or a function, and checks or reports its keys (COMMANDS N8).
type Wrapper struct {
	// Text is the script that the server runs, and SHA its digest.
	Text, SHA []byte
	// program is the loader's argument, or nil if Text has it.
	program []byte
	source  *Source
}

const loader = "return loadstring(table.remove(ARGV), '@user_script')()"

func newWrapper(s *Source, f Form) *Wrapper {
	w := &Wrapper{source: s, program: s.program(f), Text: []byte(f.Shebang)}
	switch {
	case f.Cached:
		w.Text, w.program = append(w.Text, w.program...), nil
	case f.Shebang != "":
		w.Text = append(w.Text, "\n"+loader...)
	default:
		w.Text = []byte(loader)
	}
	w.SHA = []byte(SHA(w.Text))
	return w
}

// program returns the source's code, on its original lines, followed by one line with the wrapper.
func (s *Source) program(f Form) (text []byte) {
	code, own := s.Code, specialize(s.Code)
	needs := map[string]bool{"pcall": code.Exposed || code.Uses("redis.pcall"), "api": code.Exposed || code.UsesMoreAPI, "library": s.isLibrary, "exposed": code.Exposed, "reflects": code.Reflects(),
		"catches": code.Uses("pcall", "xpcall", "coroutine"), "relay": f.Relay}
	shebang, body := analysis.CutShebang(s.Text)
	if shebang != nil {
		text, body = append(text, '\n'), body[1:]
	}
	alias := "redis"
	if f.Valkey {
		alias = "server"
	}
	text = fmt.Appendf(text, "%s%s\nend ", scriptHead(alias), body)
	layout := "local function newChecker(...)local commands='%s' %s"
	if !f.Cached { // most calls need not compile it
		layout = "local function newChecker(...)return loadstring([==[local commands='%s' %s]==],'checker')(...)"
	}
	checks := checker
	if f.Relay {
		checks = relayer
	}
	text = fmt.Appendf(text, layout, s.describeCommands(), checks())
	text = append(text, " end"...)
	for _, section := range sections() {
		if !slices.ContainsFunc(strings.Fields(section[0]), func(condition string) bool { return !needs[condition] }) {
			text = append(append(text, ' '), own.Replace(section[1])...)
		}
	}
	return text
}

// specialize returns the parts of wrapper.lua that depend on the code. They recognize the named commands whose keys are their first
// arguments, the most frequent first. Building a table in each call would cost more than these comparisons.
func specialize(code *analysis.Code) *strings.Replacer {
	var declared, writes, reads, others string
	for i := range min(max(code.Declared, 1), 16) {
		declared += fmt.Sprintf("[keys[%d]or keys]=true,", i+1) // a missing key must not be nil
	}
	names := slices.Sorted(maps.Keys(code.Names))
	slices.SortStableFunc(names, func(a, b string) int { return code.Calls[b] - code.Calls[a] })
	for _, name := range names {
		c, last := code.Names[name], 0
		switch {
		case c.Subs != nil, analysis.IsSpecial(c), c.Flags&(command.FlagMovableKeys|command.FlagNoScript) != 0:
			continue
		case !c.HasKeys():
			last = 1
		case c.First != 1 || c.Step != 1 || c.Last < -1:
			continue
		case c.Last == -1:
			last = 1e9
		default:
			last = 1 + c.Last
		}
		switch {
		case last != 2:
			others += fmt.Sprintf("if name==%q then last,writes=%d,%t else", name, last, !analysis.IsRead(c))
		case analysis.IsRead(c):
			reads += fmt.Sprintf("name==%q or ", name)
		default:
			writes += fmt.Sprintf("name==%q or ", name)
		}
	}
	return strings.NewReplacer("DECLARED", declared, "WRITES_ONE", writes+"false", "READS_ONE", reads+"false", "OTHERS", cmp.Or(others, "do")+" end")
}

// describeCommands returns " name=" with the arity, r or w, and the key layout of each command that the code may run.
func (s *Source) describeCommands() (text []byte) {
	all := s.known.All()
	if !s.Code.Computed {
		var named []*command.Command
		for _, name := range slices.Sorted(maps.Keys(s.Code.Names)) {
			named = append(append(named, s.Code.Names[name]), s.Code.Names[name].Subs...)
		}
		all = slices.Values(named)
	}
	for c := range all {
		if strings.ContainsAny(c.Name, `' \`) {
			continue
		}
		class := 'w'
		if analysis.IsRead(c) {
			class = 'r'
		}
		switch text = fmt.Appendf(text, " %s=%d%c", c.Name, c.Arity, class); {
		case c.Subs != nil:
			text = append(text, '|')
		case c.Flags.Has(command.FlagNoScript) && c.Policy != command.PolicyBlock:
		case analysis.IsSpecial(c):
			text = append(text, '!')
		case c.Key == 1:
			text = append(text, '1')
		default:
			text = c.AppendKeyLayout(text)
		}
	}
	return text
}

// Plan holds a wrapper's instructions for one call.
type Plan struct {
	Decision
	// Nonce marks the wrapper's part of the reply, so that a client's data cannot pass for it.
	Nonce string
	// Function is the name under which the function was registered, or empty for a script.
	Function string
	DB       int
	// Scope is that of DB, and FirstKey a key in it or nil.
	Scope    topology.Scope
	FirstKey []byte
	// Others holds the scopes of other databases.
	Others map[int]topology.Scope
	// Cleared holds, by database, the patterns that match no key whose hash tag takes it out of the scope.
	Cleared map[int][]string
	// ReadOnly selects the _RO form of the command, and BySHA EVALSHA.
	ReadOnly, BySHA bool
	// InTransaction is set if other commands run with the call, whose writes a rehearsal cannot see.
	InTransaction bool
	// Narrowed is set if some entries of KEYS are not in the Scope.
	Narrowed bool
	// Relay, if not nil, makes the call its next pass.
	Relay *Relay
}

// ExtraArgs returns the number of arguments that Request appends.
func (w *Wrapper) ExtraArgs() int { return 4 + min(len(w.program), 1) }

// Request returns the command that replaces a call.
func (w *Wrapper) Request(call [][]byte, p *Plan) []byte {
	name, script := "EVAL_RO", w.Text
	if p.BySHA {
		name, script = "EVALSHA_RO", w.SHA
	}
	if !p.ReadOnly {
		name = strings.TrimSuffix(name, "_RO")
	}
	size := 256 + len(script) + len(w.program)
	for _, arg := range call[2:] {
		size += len(arg) + 10
	}
	dst := resp.AppendArray(make([]byte, 0, size), len(call)+w.ExtraArgs())
	dst = resp.AppendBulk(resp.AppendBulkString(dst, name), script)
	for _, arg := range call[2:] {
		dst = resp.AppendBulk(dst, arg)
	}
	buf := make([]byte, 0, 256)
	prefix, other := p.likely()
	dst = resp.AppendBulk(resp.AppendBulk(dst, prefix), appendPattern(buf, other, p.FirstKey))
	dst = resp.AppendBulk(resp.AppendBulk(dst, p.appendScopes(buf)), p.appendMode(buf))
	if w.program != nil {
		dst = resp.AppendBulk(dst, w.program)
	}
	return dst
}

// likely describes where most keys are expected. A key that starts with prefix is in the scope if the prefix has a hash tag, or the key
// has no brace. other precedes any exclusion, so its keys are in the scope too.
func (p *Plan) likely() (prefix []byte, other topology.Selector) {
	key := p.FirstKey
	tag := topology.HashTag(key)
	if prefix = []byte("{"); len(tag) < len(key) && p.Scope.Includes(key) { // no key passes with a lone brace
		prefix = key[:bytes.IndexByte(key, '{')+len(tag)+2]
	}
	for _, one := range p.Scope {
		switch {
		case one.Excludes:
			return prefix, other
		case strings.ContainsAny(one.Text, "{}"):
		case one.Kind == topology.SelectPrefix && len(tag) == len(key) && one.Text != "" && bytes.HasPrefix(key, []byte(one.Text)):
			prefix = key[:len(one.Text)]
		case other.Kind == 0, other.Kind != topology.SelectPrefix && one.Text != string(key):
			other = one
		}
	}
	return prefix, other
}

// appendPattern appends a Lua pattern that matches only keys of a selector: those with a hash tag if like has one, or else those without.
func appendPattern(dst []byte, one topology.Selector, like []byte) []byte {
	before, after := "^", "$"
	switch tagged := len(topology.HashTag(like)) < len(like) || one.Text == string(like); {
	case one.Kind == 0:
		return append(dst, "^[^%z%Z]"...) // matches nothing
	case one.Kind == topology.SelectPrefix && one.Text == "":
		return append(dst, '^')
	case one.Kind == topology.SelectPrefix && bytes.IndexByte(like, '{') >= 0:
		before, after = "^[^{]*{", "[^}]*}"
	case one.Kind == topology.SelectPrefix:
		after = "[^{]*$"
	case one.Kind == topology.SelectTag && tagged:
		before, after = "^[^{]*{", "}"
	}
	dst = append(dst, before...)
	for _, c := range []byte(one.Text) {
		switch {
		case c == 0:
			dst = append(dst, "%z"...)
		case strings.IndexByte("^$()%.[]*+-?", c) >= 0:
			dst = append(dst, '%', c)
		default:
			dst = append(dst, c)
		}
	}
	return append(dst, after...)
}

// appendScopes appends the nonce, function and database, and then entries of a sign, a kind, a length and a text.
func (p *Plan) appendScopes(dst []byte) []byte {
	dst = append(append(append(append(dst, p.Nonce...), ' '), p.Function...), ' ')
	dst = p.appendScope(append(strconv.AppendInt(dst, int64(p.DB), 10), ' '), p.DB, p.Scope)
	for db, scope := range p.Others {
		dst = p.appendScope(dst, db, scope)
	}
	if p.Relay != nil {
		dst = p.Relay.appendReplies(dst)
	}
	return dst
}

func (p *Plan) appendScope(dst []byte, db int, scope topology.Scope) []byte {
	dst = appendEntry(dst, '+', 'd', strconv.Itoa(db))
	for _, one := range scope {
		sign := byte('+')
		if one.Excludes {
			sign = '-'
		}
		dst = appendEntry(dst, sign, one.Kind, one.Text)
	}
	for _, pattern := range p.Cleared[db] {
		dst = appendEntry(dst, '+', 'l', pattern)
	}
	return dst
}

func appendEntry[T string | []byte](dst []byte, sign byte, kind topology.SelectorKind, text T) []byte {
	return append(append(strconv.AppendInt(append(dst, sign, byte(kind)), int64(len(text)), 10), ':'), text...)
}

// appendMode appends a letter for each part of the decision.
func (p *Plan) appendMode(dst []byte) []byte {
	for i, set := range [...]bool{p.Fence, p.DryRun, p.Sample, p.Track, p.Rehearsal == ToEnd, p.Rehearsal == ToFirstKey, p.Rehearsal == ToEnd && p.InTransaction,
		p.Narrowed, p.Relay != nil && p.Relay.exploring, p.Relay != nil && p.Relay.Access != Reads} {
		if set {
			dst = append(dst, "fdstrkmugw"[i])
		}
	}
	return dst
}
