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

// maxQuoted is the maximum number of bytes of an argument that an error repeats.
const maxQuoted = 64

// Quote escapes and truncates an argument for an error message.
func Quote(arg string) string {
	if len(arg) > maxQuoted {
		return strconv.Quote(arg[:maxQuoted]) + "..."
	}
	return strconv.Quote(arg)
}

// quoteBare is like Quote, but omits the quotation marks, as Redis errors do.
func quoteBare(arg string) string { return strings.ReplaceAll(Quote(arg), `"`, "") }
