package cli

import (
	"reflect"
	"slices"
	"strings"
	"sync"

	"codis/admin"
	"codis/router/affinity"
)

// CommandLine returns the shell command that is equivalent to an admin command.
func CommandLine(command []string) string {
	op, args, err := admin.Find(operations(), command)
	if err != nil { // from a newer node
		return affinity.QuoteCommands([][]string{append([]string{"redis-cli"}, command...)})[0]
	}
	line := slices.Concat([]string{"codis"}, pathOf(op))
	if op.Sub != "" {
		at, sub := max(1, op.SubAt)-1, strings.ToLower(op.Sub)
		if op.Flag {
			sub = "--" + sub
		}
		line, args = slices.Concat(line, args[:at], []string{sub}), args[at:]
	}
	for i := 0; i < len(args); i++ {
		at := slices.IndexFunc(op.Args, func(a admin.Arg) bool { return a.Keyword != "" && a.Keyword == args[i] })
		if at < 0 {
			line = append(line, args[i])
			continue
		}
		line = append(line, "--"+flagOf(op.Args[at]))
		if op.Args[at].Type.Kind() != reflect.Bool && i+1 < len(args) { // a value is never a keyword
			i++
			line = append(line, args[i])
		}
	}
	return affinity.QuoteCommands([][]string{line})[0]
}

// inLines replaces the commands in a node's text, which are written as in CODIS.HELP, by
// command lines. It goes by the definitions of the operations: a command keeps its words,
// and its options become flags. A text of a single word is a name or a value, and stays as
// it is. So does a quoted word, which is somebody's argument.
func inLines(text string) string {
	if !strings.Contains(text, " ") {
		return text
	}
	words := strings.Split(text, " ")
	for i := range words {
		if strings.Trim(words[i], punctuation) == "CODIS.COLOCATE" {
			ruleFlags(words[i:])
		}
		core := strings.Trim(words[i], punctuation)
		if core == "*" && i > 0 && words[i-1] == "get" { // the shell would expand it
			words[i] = strings.Replace(words[i], "*", "'*'", 1)
		}
		if line := lineOf(core, words[i:]); line != core {
			words[i] = strings.Replace(words[i], core, line, 1)
		}
	}
	return strings.Join(slices.DeleteFunc(words, func(word string) bool { return word == gone }), " ")
}

// ruleKeywords are too common to be rewritten outside CODIS.COLOCATE ADD.
var ruleKeywords = []string{"DB", "PREFIX", "GROUP"}

// ruleFlags rewrites the options of a CODIS.COLOCATE ADD command.
func ruleFlags(words []string) {
	for i := 3; i < len(words) && slices.Contains(ruleKeywords, words[i]); i += 2 {
		words[i] = "--" + strings.ToLower(words[i])
	}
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
