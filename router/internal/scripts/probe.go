package scripts

import (
	"bytes"
	_ "embed"
	"encoding/hex"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"

	"codis/router/command"
	"codis/router/resp"
)

//go:embed probe.lua
var probeSource string

//go:embed run.lua
var runSource string

//go:embed rehearsal.lua
var rehearsalSource string

var (
	generalProbe, oneKeyProbe = variants(probeSource)
	rehearsal                 = minify(rehearsalSource)
	// namedCall matches a call with a literal command name, and indirectCall any other way to send a command.
	namedCall    = regexp.MustCompile(`\b(?:redis|server)\.p?call\(\s*(?:'(\w+)'|"(\w+)")\s*[,)]`)
	indirectCall = regexp.MustCompile(`call|\b(redis|server)\b([^.]|$)|fenv`)
	errorMark    = regexp.MustCompile(` codis-probe:(\d+):([0-9a-f]*);`)
	// declaredCall matches a command on a declared key, and otherAccess anything that could reach another key.
	declaredCall = regexp.MustCompile(`\bredis\.p?call\(\s*(?:'(\w+)'|"(\w+)")\s*,\s*KEYS\[\d+\]\s*[,)]`)
	// keylessCall matches a command that uses no key.
	keylessCall = regexp.MustCompile(`(?i)\bredis\.p?call\(\s*["'](?:time|ping|echo|publish)["']\s*[,)]`)
	otherAccess = regexp.MustCompile(`KEYS|redis|server|_G|load|fenv`)
	tailCall    = regexp.MustCompile(`\breturn\s+[\w.]*call\s*\(`)
)

// variants returns a wrapper with and without its multi-key sections. The server hashes it on every EVAL, so both are minified.
func variants(source string) (general, oneKey func() string) {
	return minify(source + runSource), minify(regexp.MustCompile(`(?s)-- BEGIN multi-key.*?-- END multi-key`).ReplaceAllString(source, "") + runSource)
}

// minify joins Lua code into one line. It drops whole-line comments, and the spaces next to punctuation outside strings.
// It does so on first use, because most runs of the program are CLI commands that need no script.
func minify(code string) func() string {
	return sync.OnceValue(func() string {
		line := strings.Join(strings.Fields(regexp.MustCompile(`(?m)^--.*$`).ReplaceAllString(code, "")), " ")
		return regexp.MustCompile(` ?('[^']*'|[=~<>,(){}\[\]+#]) ?`).ReplaceAllString(line, "$1")
	})
}

// replyMark follows the array header of a probe's reply.
const replyMark = "$11\r\ncodis-probe\r\n"

// IsConfined reports whether the text of a script proves that it uses only its declared keys: each of its commands has one
// key, which is given as KEYS[n].
func IsConfined(script []byte) bool {
	for _, call := range declaredCall.FindAllSubmatch(script, -1) {
		if c := command.Lookup(slices.Concat(call[1], call[2])); c == nil || c.Name == "move" || c.Key != 1 && !(c.Policy == command.PolicySplit && bytes.HasSuffix(call[0], []byte(")"))) {
			return false
		}
	}
	return !otherAccess.Match(keylessCall.ReplaceAll(declaredCall.ReplaceAll(script, []byte(" ")), []byte(" ")))
}

// Probe is a script that runs another one and also returns the names of the keys that it used (COMMANDS N5).
type Probe struct {
	script, text []byte
	// sha is the digest of text.
	sha []byte
	// layouts holds the key positions from keyLayouts, or nil if the probe is the variant for single-key commands.
	layouts []byte
	// readOnly is set for a rehearsal, and fence for the result of NewFence.
	readOnly, fence bool
}

// NewProbe wraps a script without changing its flags or line numbers. known supplies the key positions of commands.
func NewProbe(script []byte, compiled Compiled, known *command.Catalog) *Probe {
	shebang, body := cutShebang(script)
	p := &Probe{script: bytes.Clone(script)}
	return p.wrap(string(shebang), body, compiled.alias(), p.reporter(body, known))
}

// NewRehearsal returns a probe that runs a script without its writes. The server enforces that, so it needs Redis 7.
func NewRehearsal(script []byte, known *command.Catalog) *Probe {
	_, body := cutShebang(script) // its flags would keep the server from running the script read-only
	p := &Probe{script: bytes.Clone(script), readOnly: true}
	if Escapes(body) {
		body = append([]byte(shadowedGlobals), body...)
	}
	return p.wrap("", body, "server", rehearsal()+" "+p.reporter(body, known))
}

// shadowedGlobals gives the wrapped API to code that reaches it through _G or loadstring.
const shadowedGlobals = `local _G = setmetatable({redis = redis, server = server}, {__index = _G}) local loadstring = function(code) ` +
	`local f, failure = loadstring('local redis, server = ... return function(...) ' .. code .. '\nend') return f and f(redis, server), failure end `

// RehearsalEnded reports whether the unwrapped reply to a rehearsal shows that it has reached its limit of commands.
func RehearsalEnded(reply []byte) bool {
	return resp.IsError(reply) && bytes.Contains(reply, []byte("the rehearsal has ended"))
}

// reporter returns the variant of probe.lua that a script needs, and sets the layouts for it.
func (p *Probe) reporter(body []byte, known *command.Catalog) string {
	layouts, oneKey := keyLayouts(body, known)
	if oneKey {
		return oneKeyProbe()
	}
	p.layouts = layouts
	return generalProbe()
}

func (p *Probe) wrap(shebang string, body []byte, alias, wrapper string) *Probe {
	p.text = fmt.Appendf(nil, "%slocal script = function(redis, %s, ...) %s\nend %s", shebang, alias, body, wrapper)
	p.sha = []byte(SHA(p.text))
	return p
}

// Size returns the probe's approximate memory in bytes.
func (p *Probe) Size() int { return len(p.script) + len(p.text) + len(p.layouts) }

// SHA returns the digest by which a server knows the probe.
func (p *Probe) SHA() []byte { return p.sha }

// LoadRequest returns the SCRIPT LOAD that a server needs before it can run the probe for an EVALSHA.
func (p *Probe) LoadRequest() []byte {
	return resp.AppendCommand(nil, []byte("SCRIPT"), []byte("LOAD"), p.text)
}

func cutShebang(script []byte) (shebang, body []byte) {
	if !bytes.HasPrefix(script, []byte("#!")) {
		return nil, script
	}
	end := bytes.IndexByte(script, '\n') + 1
	return script[:end], script[end:]
}

// Compiled is the reply to CompileRequest.
type Compiled string

const (
	SyntaxError Compiled = ":0\r\n"
	Compiles    Compiled = ":2\r\n"
	// CompilesOnValkey means that scripts can also call the API by the name "server".
	CompilesOnValkey Compiled = ":3\r\n"
)

// alias returns the other global name of the Lua API: "server" on Valkey. Redis has no other name, so there it returns "redis".
func (c Compiled) alias() string {
	if c == CompilesOnValkey {
		return "server"
	}
	return "redis"
}

// CompileRequest returns a command that tests whether the script and the probe compile. Unlike SCRIPT LOAD, it leaves
// neither in the server's cache.
func (p *Probe) CompileRequest() []byte {
	_, script := cutShebang(p.script)
	_, text := cutShebang(p.text)
	const test = "return loadstring(ARGV[1]) and (loadstring(ARGV[2]) and (rawget(_G, 'server') and 3 or 2) or 1) or 0"
	return resp.AppendCommandStrings(nil, "EVAL", test, "0", string(script), string(text))
}

// calledCommands returns the lowercase names of the commands that a script calls literally. indirect is set if it may call others.
func calledCommands(script []byte) (named map[string]bool, indirect bool) {
	named = map[string]bool{}
	for _, call := range namedCall.FindAllSubmatch(script, -1) {
		named[strings.ToLower(string(call[1])+string(call[2]))] = true
	}
	return named, indirectCall.Match(namedCall.ReplaceAll(script, []byte(" ")))
}

// keyLayouts encodes the key positions of the commands that a script may call. The probe reports any other command with all
// its arguments. oneKey reports whether the first argument of every call is its only key.
func keyLayouts(script []byte, known *command.Catalog) (layouts []byte, oneKey bool) {
	named, indirect := calledCommands(script)
	layouts = []byte{}
	for c := range known.All() {
		if !indirect && !named[c.Name] {
			continue
		}
		switch {
		case c.Subs != nil || strings.Contains(c.Name, "|") || c.Name == "move" || c.Name == "copy" || c.Flags.Has(command.FlagWholeDatabase):
		case c.Policy == command.PolicyPublish || c.Name == "time" || c.Name == "echo" || c.Name == "ping":
			layouts = fmt.Appendf(layouts, " %s:0,0,0", c.Name)
		case c.First > 0 && c.Step > 0 && !c.Flags.Has(command.FlagMovableKeys):
			layouts = fmt.Appendf(layouts, " %s:%d,%d,%d", c.Name, c.First, c.Last, c.Step)
		}
	}
	return layouts, !indirect && bytes.Count(layouts, []byte(":1,1,")) == len(named)
}

// Request returns the command that replaces a script call. Except in a rehearsal, the command name is unchanged, because the caller's
// ACL may allow no other. For a fence, extra is the result of AppendScope. Another probe reports only one of the keys that start with extra.
func (p *Probe) Request(call [][]byte, extra []byte) []byte {
	args := append(make([][]byte, 0, len(call)+2), call...)
	if p.layouts != nil {
		args = append(args, p.layouts)
	}
	args = append(args, extra)
	if args[1] = p.text; p.readOnly {
		args[0] = []byte("EVAL_RO")
	} else if command.Lookup(call[0]).Flags.Has(command.FlagScript) {
		args[1] = p.sha
	}
	size := 0
	for _, arg := range args {
		size += len(arg) + 16
	}
	return resp.AppendCommand(make([]byte, 0, size), args...)
}

// Report lists a script's key accesses.
type Report struct {
	// Commands lists commands that access the same keys as the script did, in order.
	Commands [][][]byte
	// Partial is set if there were too many to list.
	Partial bool
}

// Unwrap returns the reply that the unwrapped script would have given. The report is nil unless the script completed or raised an
// error.
func (p *Probe) Unwrap(reply, null []byte) ([]byte, *Report) {
	if resp.IsError(reply) {
		return p.unwrapError(reply)
	}
	count, header, ok := resp.ArrayLen(reply)
	if !ok || p.fence || !bytes.HasPrefix(reply[header:], []byte(replyMark)) {
		return reply, nil
	}
	commands, result := resp.CutBulk(reply[header+len(replyMark):])
	if count == 2 { // a nil result truncates the Lua array
		result = null
	}
	return result, parseReport(bytes.Clone(commands))
}

// unwrapError removes the report from an error, and restores the script's digest and line number.
func (p *Probe) unwrapError(reply []byte) (_ []byte, report *Report) {
	if mark := errorMark.FindSubmatch(reply); mark != nil {
		commands, _ := hex.DecodeString(string(mark[2]))
		line := string(mark[1])
		if line == "0" {
			line = strconv.Itoa(p.lastTailCall())
		}
		own := regexp.MustCompile(`(user_script: ?)` + strconv.Itoa(2+bytes.Count(p.script, []byte("\n"))) + `\b`)
		reply, report = own.ReplaceAll(bytes.Replace(reply, mark[0], nil, 1), []byte("${1}"+line)), parseReport(commands)
	}
	return bytes.ReplaceAll(reply, p.sha, []byte(SHA(p.script))), report
}

// lastTailCall returns the line of the script's last "return redis.call(".
func (p *Probe) lastTailCall() int {
	calls := tailCall.FindAllIndex(p.script, -1)
	if calls == nil {
		return 1
	}
	return 1 + bytes.Count(p.script[:calls[len(calls)-1][1]], []byte("\n"))
}

func parseReport(text []byte) *Report {
	report := &Report{Partial: bytes.HasSuffix(text, []byte("!"))}
	for len(text) > 0 && text[0] == '*' {
		scanner := resp.Scanner{Limits: resp.Limits{MaxBulk: math.MaxInt, MaxArgs: math.MaxInt}}
		n, err := scanner.Next(text)
		if n == 0 || err != nil {
			break
		}
		report.Commands, text = append(report.Commands, scanner.Args()), text[n:]
	}
	return report
}
