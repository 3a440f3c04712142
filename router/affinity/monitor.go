package affinity

import (
	"strconv"
	"strings"
)

// Line is a command as MONITOR shows it.
type Line struct {
	DB int
	// Client is an address, or ScriptClient.
	Client string
	Args   [][]byte
}

// ScriptClient is the client of a script's commands. They directly follow the call.
const ScriptClient = "lua"

// ParseLine reads `1339518083.107412 [0 127.0.0.1:60866] "get" "x"`.
func ParseLine(text string) (line Line, ok bool) {
	head, words, ok := strings.Cut(text, `] "`)
	seconds, from, isHead := strings.Cut(strings.TrimLeft(head, " \t"), " [")
	number, client, hasClient := strings.Cut(from, " ")
	db, err := strconv.ParseUint(number, 10, 31)
	if !ok || !isHead || !hasClient || err != nil || !strings.Contains(seconds, ".") || strings.Trim(seconds, digits+".") != "" {
		return line, false
	}
	line.DB, line.Client = int(db), client
	for rest := `"` + words; rest != ""; rest = strings.TrimLeft(rest, " ") {
		word, err := strconv.QuotedPrefix(rest)
		if err != nil {
			return line, false
		}
		arg, _ := strconv.Unquote(word)
		line.Args, rest = append(line.Args, []byte(arg)), rest[len(word):]
	}
	return line, true
}
