// Package usertext quotes untrusted text, such as key names, for redis-cli, shells and terminals, and locates such text in messages
// for redaction. Package acl decides who may see it.
package usertext

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Command formats an argument list as a line for redis-cli, the form used in messages. The line is safe to paste into a shell,
// although a shell does not decode its \x escapes.
func Command(args []string) string { return join(args, Arg) }

// Arg quotes one argument of Command.
func Arg(text string) string {
	switch {
	case isPlain(text):
		return text
	case isPrintable(text) && !strings.ContainsAny(text, `'\`):
		return "'" + text + "'"
	}
	// A shell has no escape for ! within double quotes.
	return `"` + escape(strings.NewReplacer(`\`, `\\`, `"`, `\"`, "$", `\$`, "`", "\\`").Replace(text), "!") + `"`
}

// Shell returns an argument list as a line for a POSIX shell. Unprintable bytes need $'...', which older shells lack.
func Shell(args ...string) string {
	return join(args, func(text string) string {
		switch {
		case isPlain(text):
			return text
		case isPrintable(text):
			return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
		}
		var b strings.Builder
		for _, c := range []byte(text) {
			if c < ' ' || c > '~' || strings.IndexByte(`'\!`, c) >= 0 {
				fmt.Fprintf(&b, `\%03o`, c) // shells disagree on where a hexadecimal escape ends
			} else {
				b.WriteByte(c)
			}
		}
		return "$'" + b.String() + "'"
	})
}

// Terminal replaces unprintable characters with escapes such as \x1b.
func Terminal(text string) string { return escape(text, "") }

// escape is like Terminal, but also escapes the characters in more.
func escape(text, more string) string {
	var b strings.Builder
	for text != "" {
		r, size := utf8.DecodeRuneInString(text)
		if isPrintable(text[:size]) && !strings.ContainsRune(more, r) {
			b.WriteRune(r)
		} else {
			for _, c := range []byte(text[:size]) {
				fmt.Fprintf(&b, `\x%02x`, c)
			}
		}
		text = text[size:]
	}
	return b.String()
}

func join(args []string, quote func(string) string) string {
	quoted := make([]string, len(args))
	for i, arg := range args {
		quoted[i] = quote(arg)
	}
	return strings.Join(quoted, " ")
}

func isPrintable(text string) bool {
	return utf8.ValidString(text) && !strings.ContainsFunc(text, func(r rune) bool { return !unicode.IsPrint(r) })
}

// isPlain reports whether an argument needs no quotes. One that starts with = does, because zsh would expand it.
func isPlain(text string) bool {
	return text != "" && text[0] != '=' && !strings.ContainsFunc(text, func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune(":._-/@=+", r)
	})
}
