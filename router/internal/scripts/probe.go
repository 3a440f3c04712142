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

	"codis/router/command"
	"codis/router/resp"
)

//go:embed probe.lua
var probeSource string

//go:embed rehearsal.lua
var rehearsalSource string

var (
	// The server hashes a probe's source on every call, so both variants are minified.
	generalProbe = minify(probeSource)
	oneKeyProbe  = minify(regexp.MustCompile(`(?s)-- BEGIN multi-key.*?-- END multi-key`).ReplaceAllString(probeSource, ""))
	rehearsal    = minify(rehearsalSource)
	// namedCall matches a call with a literal command name, and indirectCall any other way to send a command.
	namedCall    = regexp.MustCompile(`\b(?:redis|server)\.p?call\(\s*(?:'(\w+)'|"(\w+)")\s*[,)]`)
	indirectCall = regexp.MustCompile(`call|\b(redis|server)\b([^.]|$)|fenv`)
	errorMark    = regexp.MustCompile(` codis-probe:(\d+):([0-9a-f]*);`)
	// declaredCall matches a command on a declared key, and otherAccess anything that could reach another key.
	declaredCall = regexp.MustCompile(`\bredis\.p?call\(\s*(?:'(\w+)'|"(\w+)")\s*,\s*KEYS\[\d+\]\s*[,)]`)
	otherAccess  = regexp.MustCompile(`KEYS|redis|server|_G|load|fenv`)
	tailCall     = regexp.MustCompile(`\breturn\s+[\w.]*call\s*\(`)
)

// minify joins Lua code into one line. It drops whole-line comments, and the spaces next to punctuation outside strings.
func minify(code string) string {
	code = strings.Join(strings.Fields(regexp.MustCompile(`(?m)^--.*$`).ReplaceAllString(code, "")), " ")
	return regexp.MustCompile(` ?('[^']*'|[=~<>,(){}\[\]+#]) ?`).ReplaceAllString(code, "$1")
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
	return !otherAccess.Match(declaredCall.ReplaceAll(script, []byte(" ")))
}

// Probe is a script that runs another one and also returns the names of the keys that it used (COMMANDS N5).
type Probe struct {
	script, text []byte
	// sha is the digest of text, and load the command that loads it.
	sha, load []byte
	// layouts holds the key positions from keyLayouts, or nil if the probe is the variant for single-key commands.
	layouts []byte
	// readOnly is set for a rehearsal.
	readOnly bool
}

// NewProbe wraps a script without changing its flags or line numbers. known supplies the key positions of commands.
func NewProbe(script []byte, compiled Compiled, known *command.Catalog) *Probe {
	shebang, body := cutShebang(script)
	alias := "redis"
	if compiled == CompilesOnValkey {
		alias = "server"
	}
	return (&Probe{script: bytes.Clone(script)}).wrap(string(shebang), body, alias, "", known)
}

// NewRehearsal returns a probe that runs a script without its writes. The server enforces that, so it needs Redis 7.
func NewRehearsal(script []byte, known *command.Catalog) *Probe {
	_, body := cutShebang(script) // its flags would keep the server from running the script read-only
	return (&Probe{script: bytes.Clone(script), readOnly: true}).wrap("", body, "server", rehearsal+" ", known)
}

func (p *Probe) wrap(shebang string, body []byte, alias, prelude string, known *command.Catalog) *Probe {
	wrapper := oneKeyProbe
	if layouts, oneKey := keyLayouts(body, known); !oneKey {
		p.layouts, wrapper = layouts, generalProbe
	}
	p.text = fmt.Appendf(nil, "%slocal script = function(redis, %s, ...) %s\nend %s%s", shebang, alias, body, prelude, wrapper)
	p.sha, p.load = []byte(SHA(p.text)), resp.AppendCommandStrings(nil, "SCRIPT", "LOAD", string(p.text))
	return p
}

// Size returns the probe's approximate memory in bytes.
func (p *Probe) Size() int { return len(p.script) + len(p.text) + len(p.load) + len(p.layouts) }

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

// CompileRequest returns a command that tests whether the script and the probe compile. Unlike SCRIPT LOAD, it leaves
// neither in the server's cache.
func (p *Probe) CompileRequest() []byte {
	_, script := cutShebang(p.script)
	_, text := cutShebang(p.text)
	const test = "return loadstring(ARGV[1]) and (loadstring(ARGV[2]) and (rawget(_G, 'server') and 3 or 2) or 1) or 0"
	return resp.AppendCommandStrings(nil, "EVAL", test, "0", string(script), string(text))
}

// keyLayouts encodes the key positions of the commands that a script may call. The probe reports any other command with all
// its arguments. oneKey reports whether the first argument of every call is its only key.
func keyLayouts(script []byte, known *command.Catalog) (layouts []byte, oneKey bool) {
	named := map[string]bool{}
	for _, call := range namedCall.FindAllSubmatch(script, -1) {
		named[strings.ToLower(string(call[1])+string(call[2]))] = true
	}
	indirect := indirectCall.Match(namedCall.ReplaceAll(script, []byte(" ")))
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

// Request returns the command that replaces a script call and, for EVALSHA, the SCRIPT LOAD that must precede it. Except in a rehearsal,
// the command name is unchanged, because the caller's ACL may allow no other. The probe reports only one of the keys that start with prefix.
func (p *Probe) Request(call [][]byte, prefix string) (load, frame []byte) {
	args := slices.Clone(call)
	if p.layouts != nil {
		args = append(args, p.layouts)
	}
	args = append(args, []byte(prefix))
	if args[1] = p.text; p.readOnly {
		args[0] = []byte("EVAL_RO")
	} else if command.Lookup(call[0]).Flags.Has(command.FlagScript) {
		args[1], load = p.sha, p.load
	}
	return load, resp.AppendCommand(nil, args...)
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
	if !ok || !bytes.HasPrefix(reply[header:], []byte(replyMark)) {
		return reply, nil
	}
	commands, result := resp.CutBulk(reply[header+len(replyMark):])
	if count == 2 { // a nil result truncates the Lua array
		result = null
	}
	return result, parseReport(commands)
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
