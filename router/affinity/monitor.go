package affinity

import (
	"slices"
	"strconv"
	"strings"

	"codis/router/command"
	"codis/router/internal/analysis"
	"codis/router/internal/scripts"
)

// Line is a parsed line of MONITOR output.
type Line struct {
	DB int
	// Client is an address, or ScriptClient.
	Client string
	Args   [][]byte
}

// ScriptClient is the client name that MONITOR shows for a script's commands, which directly follow the script call.
const ScriptClient = "lua"

// ParseLine parses a line such as `1339518083.107412 [0 127.0.0.1:60866] "get" "x"`.
func ParseLine(text string) (line Line, ok bool) {
	head, args, ok := strings.Cut(text, `] "`)
	seconds, from, isHead := strings.Cut(strings.TrimLeft(head, " \t"), " [")
	number, client, hasClient := strings.Cut(from, " ")
	db, err := strconv.ParseUint(number, 10, 31)
	if !ok || !isHead || !hasClient || err != nil || !strings.Contains(seconds, ".") || strings.Trim(seconds, digits+".") != "" {
		return line, false
	}
	line.DB, line.Client = int(db), client
	for rest := `"` + args; rest != ""; rest = strings.TrimLeft(rest, " ") {
		quoted, err := strconv.QuotedPrefix(rest)
		if err != nil {
			return line, false
		}
		arg, _ := strconv.Unquote(quoted)
		line.Args, rest = append(line.Args, []byte(arg)), rest[len(quoted):]
	}
	return line, true
}

// CapturedScripts holds the scripts whose text a capture contains, by SHA1.
type CapturedScripts map[string]*analysis.Entry

// Adjust learns the script of EVAL or SCRIPT LOAD. For a call of a known script, it removes the entries of KEYS that are not used as keys
// from r.Keys, unless none would remain. It reports whether the call runs across groups without a rule.
func (c CapturedScripts) Adjust(r *Request) (relayed bool) {
	var text []byte
	if r.Cmd.Name == "script|load" {
		text = r.Args[2]
	} else if r.Cmd.Flags.Has(command.FlagScriptText) {
		text = r.Args[1]
	}
	if text != nil && len(c) < maxKnownScripts && c[scripts.SHA(text)] == nil {
		c[scripts.SHA(text)] = analysis.Script(text, nil).Entry("")
	}
	if !r.Cmd.RunsScript() || c[r.Script().Name] == nil {
		return false
	}
	entry := c[r.Script().Name]
	if used := slices.DeleteFunc(slices.Clone(r.Keys), func(at int) bool { return entry.UseOf(r.Inputs(), at-3) != analysis.Used }); len(used) > 0 {
		r.Keys = used
	}
	return !entry.ChangesData
}
