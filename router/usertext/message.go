package usertext

import (
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// Messages are stored, and pass through nodes of other versions, as plain text. They name keys in three ways:
//
//	key "a:1"                               quoted by %q
//	keys a:*, 'b c'*                        prefixes, quoted by Arg
//	CODIS.COLOCATE ADD a PREFIX a: ...      a Command, whose rule is named after its first prefix

// Hidden replaces text that the reader may not see. It is not a valid rule name, so a command that contains it is rejected.
const Hidden = "(hidden)"

const ruleCommand = "CODIS.COLOCATE"

// quoted matches a token that starts with quoted text. A truncated message may lack the closing double quote.
var quoted = regexp.MustCompile(`(?s)^([(\[]*)("(?:[^"\\]|\\.?)*"?|'[^']*')([^ ]*)`)

// Split splits a message at the spaces outside quotes.
func Split(message string) (tokens []string) {
	for {
		end := len(quoted.FindString(message))
		space := strings.IndexByte(message[end:], ' ')
		if space < 0 {
			return append(tokens, message)
		}
		tokens, message = append(tokens, message[:end+space]), message[end+space+1:]
	}
}

// Unquote returns the text in a token of Split, and the punctuation around it.
func Unquote(token string) (before, text, after string) {
	m := quoted.FindStringSubmatch(token)
	if m == nil {
		text = strings.TrimRight(token, "*,;)\r\n")
		return "", text, token[len(text):]
	}
	if m[2][0] == '\'' {
		return m[1], m[2][1 : len(m[2])-1], m[3]
	}
	var b []byte
	for rest := m[2][1:]; rest != "" && rest[0] != '"'; {
		r, multibyte, tail, err := strconv.UnquoteChar(rest, '"')
		switch {
		case err != nil: // an escape that is not valid in Go, such as \$
			b, tail = append(b, rest[1:min(2, len(rest))]...), rest[min(2, len(rest)):]
		case multibyte:
			b = append(b, string(r)...)
		default:
			b = append(b, byte(r))
		}
		rest = tail
	}
	return m[1], string(b), m[3]
}

// Redact hides each key name or prefix in message for which visible returns false. Anything in double quotes counts as a key name,
// except the value of a setting.
func Redact(message string, visible func(name string) bool) string {
	if !strings.Contains(message, " ") { // a bare name or value, not a message
		return message
	}
	tokens := Split(message)
	at := func(i int) string { return tokens[max(i, 0)] }
	ruleName, inKeyList := 0, false
	for i, token := range tokens {
		before, name, after := Unquote(token)
		if at(i-2) == ruleCommand && at(i-1) == "ADD" {
			ruleName = i
		}
		inKeyList = inKeyList || token == "keys"
		isPrefix := ruleName > 0 && at(i-1) == "PREFIX" || inKeyList && strings.HasPrefix(after, "*")
		isSetting := at(i-3) == "setting" && at(i-1) == "is" || strings.TrimPrefix(at(i-1), "(") == "save"
		if name == "" || !isPrefix && (isSetting || !strings.HasPrefix(token[len(before):], `"`)) || visible(name) {
			continue
		}
		if tokens[i] = before + Hidden + after; ruleName > 0 && at(i-1) == "PREFIX" {
			tokens[ruleName] = Hidden
		}
	}
	return strings.Join(tokens, " ")
}

// RedactCommand is Redact for the argument list of an admin command.
func RedactCommand(args []string, visible func(name string) bool) []string {
	if len(args) < 3 || args[0] != ruleCommand {
		return args
	}
	args = slices.Clone(args)
	for i := 3; i+1 < len(args); i++ {
		if args[i] == "PREFIX" {
			if i++; !visible(args[i]) {
				args[2], args[i] = Hidden, Hidden
			}
		}
	}
	return args
}
