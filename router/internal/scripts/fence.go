package scripts

import (
	"bytes"
	_ "embed"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"codis/raftstore/topology"
	"codis/router/command"
)

//go:embed fence.lua
var fenceSource string

var (
	generalFence, oneKeyFence = variants(fenceSource)
	// escape matches the ways in which a script can reach the server's API without its wrapper.
	escape = regexp.MustCompile(`\b(_G|load|loadstring|[gs]etfenv)\b`)
	// otherDatabase matches the names of the commands that reach another database.
	otherDatabase = regexp.MustCompile(`(?i)["'](select|move|copy|swapdb|flushall)["']`)
	copyOption    = regexp.MustCompile(`(?i)["']db["']`)
	// specialCommands use more than their key specs say.
	specialCommands = []string{"select", "keys", "scan", "randomkey", "dbsize", "flushdb", "flushall", "swapdb", "move", "copy", "sort", "sort_ro"}
)

// Escapes reports whether a script may run commands that a fence does not see.
func Escapes(script []byte) bool { return escape.Match(script) }

// LeavesDatabase reports whether a script names a command that reaches another database.
func LeavesDatabase(script []byte) bool { return otherDatabase.Match(script) }

// MayCopyAway reports whether a script names the option by which COPY reaches another database.
func MayCopyAway(script []byte) bool { return copyOption.Match(script) }

// NewFence returns a probe that stops a script before its first command that uses a key outside a scope (COMMANDS N8). Its report has
// only that command.
func NewFence(script []byte, compiled Compiled, known *command.Catalog) *Probe {
	shebang, body := cutShebang(script)
	wrapper := oneKeyFence()
	if layouts := fenceLayouts(body, known); layouts != "" {
		wrapper = "local layouts='" + layouts + "' " + generalFence()
	}
	return (&Probe{script: bytes.Clone(script), fence: true}).wrap(string(shebang), body, compiled.alias(), wrapper)
}

// fenceLayouts lists those commands that a script may call whose first argument is not their only key.
func fenceLayouts(script []byte, known *command.Catalog) string {
	named, indirect := calledCommands(script)
	var layouts []byte
	for c := range known.All() {
		container, _, isSub := strings.Cut(c.Name, "|")
		switch {
		case !indirect && !named[container], c.Flags.Has(command.FlagNoScript), isSub && !c.HasKeys(), strings.ContainsAny(c.Name, `' \`):
		case slices.Contains(specialCommands, c.Name), c.Flags.Has(command.FlagWholeDatabase):
			layouts = fmt.Appendf(layouts, " %s=!", c.Name)
		case c.Subs != nil:
			layouts = fmt.Appendf(layouts, " %s=|", c.Name)
		case c.Key != 1:
			layouts = c.AppendKeyLayout(fmt.Appendf(layouts, " %s=", c.Name))
		}
	}
	return string(layouts)
}

// AppendScope encodes the scope of a database for a fence. The script's own database must come first.
func AppendScope(dst []byte, db int, scope topology.Scope) []byte {
	entry := func(sign, kind byte, text string) {
		dst = append(append(strconv.AppendInt(append(dst, sign, kind), int64(len(text)), 10), ':'), text...)
	}
	if len(dst) == 0 {
		entry('+', 'o', strconv.Itoa(db))
	} else {
		entry('+', 'd', strconv.Itoa(db))
	}
	for _, one := range scope {
		if one.Excludes {
			entry('-', byte(one.Kind), one.Text)
		} else {
			entry('+', byte(one.Kind), one.Text)
		}
	}
	return dst
}
