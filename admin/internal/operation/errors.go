package operation

import (
	"fmt"
	"strconv"
	"strings"

	"codis/raftstore/topology"
)

// CodeServer means that a Redis server is unreachable or unsuitable.
const CodeServer topology.Code = "SERVER"

// Refuse returns a coded error. Commands in the optional hint use RESP syntax, which the CLI translates.
func Refuse(code topology.Code, hint, format string, args ...any) error {
	return &topology.Error{Code: code, Message: fmt.Sprintf(format, args...), Hint: hint}
}

// BadArg rejects an argument that is invalid in every cluster state.
func BadArg(format string, args ...any) error {
	return Refuse(topology.CodeBadArg, "", format, args...)
}

// ServerError wraps a Redis server's error with CodeServer. tried optionally names the attempted action.
func ServerError(err error, tried string) error {
	if tried == "" {
		return Refuse(CodeServer, "", "%v", err)
	}
	return Refuse(CodeServer, "", "%s: %v", tried, err)
}

// maxQuoted bounds how much of a bad argument an error repeats.
const maxQuoted = 64

// Quote escapes and truncates an argument for an error message.
func Quote(word string) string {
	if len(word) > maxQuoted {
		return strconv.Quote(word[:maxQuoted]) + "..."
	}
	return strconv.Quote(word)
}

// shown is Quote without the quotation marks, as in Redis errors.
func shown(word string) string { return strings.ReplaceAll(Quote(word), `"`, "") }
