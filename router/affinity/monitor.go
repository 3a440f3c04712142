package affinity

import (
	"strconv"
	"strings"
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
