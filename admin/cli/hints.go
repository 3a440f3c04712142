package cli

import (
	"reflect"
	"slices"
	"strings"
	"sync"

	"codis/admin"
	"codis/internal/usertext"
)

// CommandLine returns the shell command that is equivalent to an admin command.
func CommandLine(command []string) string {
	op, args, err := admin.Find(operations(), command)
	if err != nil { // from a newer node
		return usertext.Shell(append([]string{"redis-cli"}, command...)...)
	}
	line := slices.Concat([]string{"codis"}, pathOf(op))
	if op.Sub != "" {
		at, sub := max(1, op.SubAt)-1, strings.ToLower(op.Sub)
		if op.Flag {
			sub = "--" + sub
		}
		line, args = slices.Concat(line, args[:at], []string{sub}), args[at:]
	}
	required := 0
	for _, a := range op.Args {
		if a.Keyword == "" && a.Required() {
			required++
		}
	}
	required -= max(1, op.SubAt) - 1
	var positional, flags []string
	for i := 0; i < len(args); i++ {
		at := slices.IndexFunc(op.Args, func(a admin.Arg) bool { return a.Keyword != "" && a.Keyword == args[i] })
		if at < 0 || i < required {
			positional = append(positional, args[i])
			continue
		}
		flags = append(flags, "--"+flagOf(op.Args[at]))
		if op.Args[at].Type.Kind() != reflect.Bool && i+1 < len(args) { // a value is never a keyword
			i++
			flags = append(flags, args[i])
		}
	}
	if slices.ContainsFunc(positional, isFlag) {
		return usertext.Shell(slices.Concat(line, flags, []string{"--"}, positional)...)
	}
	return usertext.Shell(slices.Concat(line, positional, flags)...)
}

// inLines translates the admin commands and options in a node's message to command-line syntax. It is only for messages:
// data, such as a key or a request, could look like an option. Text without a space, quoted text and names stay unchanged.
func inLines(text string) string {
	if !strings.Contains(text, " ") {
		return text
	}
	words := usertext.Split(text)
	for i := 0; i < len(words); i++ {
		core := strings.Trim(words[i], punctuation)
		if i > 0 && slices.Contains(namedObjects, words[i-1]) && !strings.HasPrefix(core, "CODIS.") {
			continue
		}
		if core == "*" && i > 0 && words[i-1] == "get" { // the shell would expand it
			words[i] = strings.Replace(words[i], "*", "'*'", 1)
		}
		if line := lineOf(core, words[i:]); line != core {
			words[i] = strings.Replace(words[i], core, line, 1)
		}
		if core == "CODIS.COLOCATE" {
			i += ruleFlags(words[i+1:])
		}
	}
	return strings.Join(slices.DeleteFunc(words, func(word string) bool { return word == gone }), " ")
}

// namedObjects are followed by a name that a user has chosen.
var namedObjects = []string{"user", "rule", "script", "node", "zone"}

// ruleKeywords are too common to be rewritten outside CODIS.COLOCATE ADD.
var ruleKeywords = []string{"DB", "PREFIX", "GROUP"}

// ruleFlags rewrites what follows CODIS.COLOCATE, and returns the number of tokens that are final.
func ruleFlags(tokens []string) (n int) {
	if len(tokens) < 2 || tokens[0] != "add" && tokens[0] != "del" {
		return 0
	}
	for n = 2; n+1 < len(tokens) && slices.Contains(ruleKeywords, tokens[n]); n += 2 {
		if _, value, after := usertext.Unquote(tokens[n+1]); tokens[n+1] != value+after {
			tokens[n+1] = usertext.Shell(value) + after
		}
		tokens[n] = "--" + strings.ToLower(tokens[n])
	}
	return n
}

// punctuation may stand around a word. The line break is that of an error reply.
const punctuation = "(),.;:\r\n"

// gone stands for a word that has become a part of another one.
const gone = "\x00"

// operations are in a variable, since texts are many.
var operations = sync.OnceValue(admin.Operations)

// lineOf returns what stands for the first of words on the command line. It may change
// those that follow.
func lineOf(core string, words []string) string {
	line := core
	for _, op := range operations() {
		if at := max(1, op.SubAt); op.Name == core && !unlisted(op) {
			line = "codis " + strings.Join(pathOf(op), " ")
			if core == "CODIS.HELP" {
				line = "codis --help"
			}
			if at < len(words) && op.Sub != "" && strings.Trim(words[at], punctuation) == op.Sub {
				sub := strings.ToLower(op.Sub)
				if op.Flag {
					sub = "--" + sub
				}
				words[at] = strings.Replace(words[at], op.Sub, sub, 1)
			}
		}
		for _, a := range op.Args {
			if a.Keyword != core || a.Keyword == "" || slices.Contains(ruleKeywords, core) {
				continue
			}
			switch flag := "--" + flagOf(a); {
			case a.Type == reflect.TypeFor[admin.Weights]() && len(words) > 2 && words[0] == core:
				line, words[1], words[2] = flag+" "+words[1]+"="+words[2], gone, gone
			case a.Type != reflect.TypeFor[*admin.Auth]():
				line = flag
			case len(words) > 2 && words[1] == "[user]":
				line, words[1], words[2] = flag+"-user USER", flag+"-password", strings.Replace(words[2], "password", "PASSWORD", 1)
			}
			return line
		}
	}
	return line
}
