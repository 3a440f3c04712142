package topology

import (
	"net"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Maximum lengths of strings in the state, in bytes.
const (
	maxIDLength   = 64
	maxAddrLength = 300
	maxTextLength = 256
)

// CheckNodeID returns an error unless id consists of 1 to 64 letters, digits, dots, dashes and underscores, which are safe in
// tables and file names.
func CheckNodeID(id string) error {
	if id == "" || len(id) > maxIDLength {
		return refuse(CodeBadArg, "node ID %q must have 1 to %d characters", clip(id), maxIDLength)
	}
	for _, r := range id {
		if r > unicode.MaxASCII || !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("._-", r) {
			return refuse(CodeBadArg, "node ID %q may contain only letters, digits, '.', '-' and '_'", id)
		}
	}
	return nil
}

// CheckAddr returns an error if addr is not a valid host:port.
func CheckAddr(addr string) error {
	host, port, err := net.SplitHostPort(addr)
	if err != nil || host == "" || len(addr) > maxAddrLength || !isWord(host) {
		return refuse(CodeBadArg, "address %q is not host:port", clip(addr))
	}
	if number, err := strconv.Atoi(port); err != nil || number < 1 || number > 65535 || strconv.Itoa(number) != port {
		return refuse(CodeBadArg, "address %q: the port must be between 1 and 65535", clip(addr))
	}
	return nil
}

// isWord reports whether text is valid UTF-8 without spaces or control characters.
func isWord(text string) bool {
	return !strings.ContainsFunc(text, func(r rune) bool {
		return unicode.IsSpace(r) || unicode.IsControl(r) || r == utf8.RuneError
	})
}

// field is a value to validate and its name in error messages.
type field struct{ name, text string }

// checkFields rejects values that are too long or contain spaces or control characters. Empty values are valid. Fields are checked
// in order, because the error is replicated and must be the same on every node.
func checkFields(fields ...field) *Error {
	for _, w := range fields {
		if len(w.text) > maxTextLength || !isWord(w.text) {
			return refuse(CodeBadArg, "%s %q must be one word of at most %d characters", w.name, clip(w.text), maxTextLength)
		}
	}
	return nil
}

// clip truncates text to maxTextLength at a character boundary.
func clip(text string) string {
	if len(text) <= maxTextLength {
		return text
	}
	text = text[:maxTextLength]
	for len(text) > 0 && !utf8.ValidString(text) {
		text = text[:len(text)-1]
	}
	return text + "..."
}

// asRefusal converts the result of a Check function back to *Error.
func asRefusal(err error) *Error {
	if err == nil {
		return nil
	}
	return err.(*Error)
}
