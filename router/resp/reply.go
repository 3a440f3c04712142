package resp

import (
	"bytes"
	"strconv"
	"strings"
)

// Kind is the type of a Reply.
type Kind uint8

// Reply kinds, first those of RESP2 and then those added in RESP3. All three nulls are KindNil, and a blob error is KindError.
const (
	KindNone      Kind = iota // the zero Reply
	KindSimple                // +OK
	KindError                 // -ERR text, !10 text
	KindInteger               // :1
	KindBulk                  // $3 abc
	KindNil                   // $-1, *-1, _
	KindArray                 // *2
	KindDouble                // ,1.5
	KindBool                  // #t: Int is 0 or 1
	KindBigNumber             // (123
	KindVerbatim              // =7 txt:abc: Str is the text without "txt:"
	KindMap                   // %1: Array holds alternating names and values
	KindSet                   // ~2
	KindPush                  // >2
)

// String returns the kind's name in lower case.
func (k Kind) String() string {
	names := [...]string{"none", "simple", "error", "integer", "bulk", "nil", "array", "double",
		"bool", "big number", "verbatim", "map", "set", "push"}
	if int(k) < len(names) {
		return names[k]
	}
	return "kind " + strconv.Itoa(int(k))
}

// Reply is one decoded reply.
type Reply struct {
	Kind Kind
	// Str is the payload of a textual kind. For an error, it includes the error code.
	Str []byte
	// Int is the value of an Integer, and 0 or 1 for a Bool.
	Int int64
	// Array holds the elements of an Array, Set, Push or Map.
	Array []Reply
}

// Err returns a *ServerError if the reply is an error, and otherwise nil.
func (r Reply) Err() error {
	if r.Kind != KindError {
		return nil
	}
	text := string(r.Str)
	code, _, _ := strings.Cut(text, " ")
	return &ServerError{Code: code, Text: text}
}

// Text returns a scalar reply as a string, formatting integers and booleans. It returns "" for nulls and aggregates.
func (r Reply) Text() string {
	switch r.Kind {
	case KindInteger:
		return strconv.FormatInt(r.Int, 10)
	case KindBool:
		return strconv.FormatBool(r.Int != 0)
	}
	return string(r.Str)
}

// IsNil reports whether the reply is a null.
func (r Reply) IsNil() bool { return r.Kind == KindNil }

// Strings returns the Text of each element.
func (r Reply) Strings() []string {
	out := make([]string, len(r.Array))
	for i, e := range r.Array {
		out[i] = e.Text()
	}
	return out
}

// ServerError is an error reply.
type ServerError struct {
	// Code is the error code, such as ERR, NOAUTH or WRONGTYPE.
	Code string
	// Text is the whole message, including the code. AppendError(dst, Text) reproduces the reply.
	Text string
}

// Error returns the server's message.
func (e *ServerError) Error() string { return e.Text }

// UnknownCommand reports whether the server does not know the command. It inspects the message, because Redis has no error code for
// this.
func (e *ServerError) UnknownCommand() bool { return strings.HasPrefix(e.Text, "ERR unknown command") }

// maxDepth is the maximum nesting depth that ParseReply decodes.
const maxDepth = 128

var errReplyDepth = &ProtocolError{"reply is nested too deep"}

// ParseReply decodes the reply at the start of buf. n is its length, or 0 if it is incomplete. The Reply's strings are slices of
// buf, and attributes are dropped. ParseReply allocates, so the hot path avoids it.
func ParseReply(buf []byte) (r Reply, n int, err error) {
	var s ReplyScanner
	if n, err = s.Next(buf); n == 0 {
		return Reply{}, 0, err
	}
	r, _, err = decode(buf[:n], 0)
	if err != nil {
		return Reply{}, 0, err
	}
	return r, n, nil
}

// decode decodes one element of a reply that the scanner has validated, and returns the remaining bytes.
func decode(buf []byte, depth int) (r Reply, rest []byte, err error) {
	if depth > maxDepth {
		return Reply{}, nil, errReplyDepth
	}
	kind := buf[0]
	lf := bytes.IndexByte(buf, '\n')
	line, rest := buf[1:lf-1], buf[lf+1:]
	switch kind {
	case '+':
		return Reply{Kind: KindSimple, Str: line}, rest, nil
	case '-':
		return Reply{Kind: KindError, Str: line}, rest, nil
	case ',':
		return Reply{Kind: KindDouble, Str: line}, rest, nil
	case '(':
		return Reply{Kind: KindBigNumber, Str: line}, rest, nil
	case '_':
		return Reply{Kind: KindNil}, rest, nil
	case '#':
		r = Reply{Kind: KindBool}
		if line[0] == 't' {
			r.Int = 1
		}
		return r, rest, nil
	}
	n, _ := ParseInt(line)
	switch {
	case kind == ':':
		return Reply{Kind: KindInteger, Int: n}, rest, nil
	case n < 0:
		return Reply{Kind: KindNil}, rest, nil
	case kind == '$' || kind == '!' || kind == '=':
		return decodeBlob(kind, rest[:n]), rest[n+2:], nil
	}
	return decodeElements(kind, int(n), rest, depth)
}

func decodeBlob(kind byte, text []byte) Reply {
	switch {
	case kind == '!':
		return Reply{Kind: KindError, Str: text}
	case kind == '=' && len(text) >= 4 && text[3] == ':':
		return Reply{Kind: KindVerbatim, Str: text[4:]}
	case kind == '=':
		return Reply{Kind: KindVerbatim, Str: text}
	}
	return Reply{Kind: KindBulk, Str: text}
}

// decodeElements decodes an aggregate. It can safely allocate for the announced count, because the scanner has seen all elements.
func decodeElements(kind byte, n int, rest []byte, depth int) (r Reply, _ []byte, err error) {
	switch kind {
	case '*':
		r.Kind = KindArray
	case '~':
		r.Kind = KindSet
	case '>':
		r.Kind = KindPush
	case '%':
		r.Kind, n = KindMap, 2*n
	case '|':
		for range 2 * n {
			if _, rest, err = decode(rest, depth+1); err != nil {
				return Reply{}, nil, err
			}
		}
		return decode(rest, depth+1)
	}
	r.Array = make([]Reply, n)
	for i := range r.Array {
		if r.Array[i], rest, err = decode(rest, depth+1); err != nil {
			return Reply{}, nil, err
		}
	}
	return r, rest, nil
}

// IsError reports whether an encoded reply is an error.
func IsError(reply []byte) bool {
	return len(reply) > 0 && (reply[0] == '-' || reply[0] == '!')
}

// Int parses a complete integer reply such as ":1\r\n".
func Int(reply []byte) (n int64, ok bool) {
	if len(reply) == 4 && reply[0] == ':' && reply[1]-'0' <= 9 {
		return int64(reply[1] - '0'), true
	}
	if len(reply) < 4 || reply[0] != ':' {
		return 0, false
	}
	return ParseInt(reply[1 : len(reply)-2])
}

// ArrayLen parses the header of a complete array reply. The elements start at buf[headerLen:]. n is -1 for the null array.
func ArrayLen(buf []byte) (n, headerLen int, ok bool) {
	if len(buf) == 0 || buf[0] != '*' {
		return 0, 0, false
	}
	for i := 2; i+1 < len(buf) && i < 24; i++ {
		if buf[i] == '\r' {
			v, ok := ParseInt(buf[1:i])
			return int(v), i + 2, ok && buf[i+1] == '\n'
		}
	}
	return 0, 0, false
}
