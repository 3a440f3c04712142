package cli

import (
	"encoding/hex"
	"reflect"
	"slices"
	"strings"
	"sync"
	"unicode"

	"codis/admin"
	"codis/router/usertext"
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
			value := args[i]
			if op.Args[at].Type == reflect.TypeFor[admin.Prefixes]() && strings.Contains(value, "\x00") {
				flags[len(flags)-1] += hexSuffix
				value = hex.EncodeToString([]byte(value))
			}
			flags = append(flags, value)
		}
	}
	if slices.ContainsFunc(positional, isFlag) {
		return usertext.Shell(slices.Concat(line, flags, []string{"--"}, positional)...)
	}
	return usertext.Shell(slices.Concat(line, positional, flags)...)
}

// toCLISyntax translates the admin commands and options in a node's message to command-line syntax. It must not be applied to data,
// such as a key, which could look like an option. Text without a space, quoted text and names are unchanged.
func toCLISyntax(text string) string {
	if !strings.Contains(text, " ") {
		return text
	}
	tokens := usertext.Split(text)
	for i := 0; i < len(tokens); i++ {
		core := strings.Trim(tokens[i], punctuation)
		if i > 0 && slices.Contains(namedObjects, tokens[i-1]) && !strings.HasPrefix(core, "CODIS.") {
			continue
		}
		if core == "*" && i > 0 && tokens[i-1] == "get" { // quote it, or the shell would expand it
			tokens[i] = strings.Replace(tokens[i], "*", "'*'", 1)
		}
		if line := translateToken(core, tokens[i:]); line != core {
			tokens[i] = strings.Replace(tokens[i], core, line, 1)
		}
		if core == "CODIS.COLOCATE" {
			i += ruleFlags(tokens[i+1:])
		}
	}
	return strings.Join(slices.DeleteFunc(tokens, func(token string) bool { return token == merged }), " ")
}

// namedObjects lists the nouns that are followed by a user-chosen name.
var namedObjects = []string{"user", "rule", "script", "node", "zone", "site"}

// ruleKeywords lists the keywords that are rewritten as flags only within CODIS.COLOCATE ADD, because they are common elsewhere.
var ruleKeywords = []string{"DB", "PREFIX", "GROUP", "SEPARATOR"}

// ruleFlags rewrites the tokens that follow CODIS.COLOCATE, and returns how many need no further translation.
func ruleFlags(tokens []string) (n int) {
	if len(tokens) < 2 || tokens[0] != "add" && tokens[0] != "del" {
		return 0
	}
	if n = 2; n < len(tokens) && tokens[n] == "SPLIT" {
		tokens[n], n = "--split", n+1
	}
	for ; n+1 < len(tokens) && slices.Contains(ruleKeywords, tokens[n]); n += 2 {
		if _, value, after := usertext.Unquote(tokens[n+1]); tokens[n+1] != value+after {
			tokens[n+1] = usertext.Shell(value) + after
		}
		tokens[n] = "--" + strings.ToLower(tokens[n])
	}
	return n
}

// punctuation lists the characters that may surround a token, including the CRLF of an error reply.
const punctuation = "(),.;:\r\n"

// merged marks a token that has been merged into an earlier one.
const merged = "\x00"

// operations caches the operation list, which is consulted for every token of a message.
var operations = sync.OnceValue(admin.Operations)

// translateToken returns the command-line form of the first token; core is that token without its punctuation. It may modify the
// following tokens.
func translateToken(core string, tokens []string) string {
	if strings.ContainsFunc(core, unicode.IsLower) { // most words; every start of the program translates all help texts
		return core
	}
	line := core
	for _, op := range operations() {
		if at := max(1, op.SubAt); op.Name == core && !unlisted(op) {
			line = "codis " + strings.Join(pathOf(op), " ")
			if core == "CODIS.HELP" {
				line = "codis --help"
			}
			if at < len(tokens) && op.Sub != "" && strings.Trim(tokens[at], punctuation) == op.Sub {
				sub := strings.ToLower(op.Sub)
				if op.Flag {
					sub = "--" + sub
				}
				tokens[at] = strings.Replace(tokens[at], op.Sub, sub, 1)
			}
		}
		for _, a := range op.Args {
			if a.Keyword != core || a.Keyword == "" || slices.Contains(ruleKeywords, core) {
				continue
			}
			switch flag := "--" + flagOf(a); {
			case a.Type == reflect.TypeFor[admin.Weights]() && len(tokens) > 2 && tokens[0] == core:
				line, tokens[1], tokens[2] = flag+" "+tokens[1]+"="+tokens[2], merged, merged
			case a.Type != reflect.TypeFor[*admin.Auth]():
				line = flag
			case len(tokens) > 2 && tokens[1] == "[user]":
				line, tokens[1], tokens[2] = flag+"-user USER", flag+"-password", strings.Replace(tokens[2], "password", "PASSWORD", 1)
			}
			return line
		}
	}
	return line
}
