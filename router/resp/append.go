package resp

import (
	"bytes"
	"strconv"
)

// AppendCommand appends a request.
func AppendCommand(dst []byte, args ...[]byte) []byte {
	dst = AppendArray(dst, len(args))
	for _, a := range args {
		dst = AppendBulk(dst, a)
	}
	return dst
}

// AppendCommandStrings appends a request.
func AppendCommandStrings(dst []byte, args ...string) []byte {
	return AppendStrings(AppendArray(dst, len(args)), args...)
}

// AppendStrings appends bulk strings, without an array header.
func AppendStrings(dst []byte, values ...string) []byte {
	for _, v := range values {
		dst = AppendBulkString(dst, v)
	}
	return dst
}

// List is an array for Append.
type List []any

// Map is a RESP3 map for Append, with alternating names and values.
type Map []any

// Append appends values of type string, int, int64, []string, List or Map. It may allocate, so data commands avoid it.
func Append(dst []byte, values ...any) []byte {
	for _, value := range values {
		switch v := value.(type) {
		case string:
			dst = AppendBulkString(dst, v)
		case int:
			dst = AppendInt(dst, int64(v))
		case int64:
			dst = AppendInt(dst, v)
		case []string:
			dst = AppendCommandStrings(dst, v...)
		case List:
			dst = Append(AppendArray(dst, len(v)), v...)
		case Map:
			dst = Append(AppendMap(dst, len(v)/2), v...)
		default:
			panic("resp: Append: unsupported type")
		}
	}
	return dst
}

// AppendArray appends the header of an array of n elements, or of a request with n arguments. The caller appends the elements.
func AppendArray(dst []byte, n int) []byte { return appendHeader(dst, '*', int64(n)) }

// AppendBulk appends a bulk string.
func AppendBulk(dst, b []byte) []byte {
	dst = appendHeader(dst, '$', int64(len(b)))
	dst = append(dst, b...)
	return append(dst, '\r', '\n')
}

// AppendBulkString appends a bulk string.
func AppendBulkString(dst []byte, s string) []byte {
	dst = appendHeader(dst, '$', int64(len(s)))
	dst = append(dst, s...)
	return append(dst, '\r', '\n')
}

// AppendInt appends an integer reply.
func AppendInt(dst []byte, n int64) []byte { return appendHeader(dst, ':', n) }

// AppendNil appends a null bulk string.
func AppendNil(dst []byte) []byte { return append(dst, "$-1\r\n"...) }

// AppendSimple appends a status reply such as +OK. CR and LF in s become spaces.
func AppendSimple(dst []byte, s string) []byte { return appendLine(dst, '+', s) }

// AppendError appends an error reply. text starts with the error code, usually "ERR". CR and LF in it become spaces.
func AppendError(dst []byte, text string) []byte { return appendLine(dst, '-', text) }

func appendHeader(dst []byte, kind byte, n int64) []byte {
	if 0 <= n && n <= 9 {
		return append(dst, kind, '0'+byte(n), '\r', '\n')
	}
	dst = strconv.AppendInt(append(dst, kind), n, 10)
	return append(dst, '\r', '\n')
}

func appendLine(dst []byte, kind byte, s string) []byte {
	dst = append(dst, kind)
	start := len(dst)
	dst = append(dst, s...)
	for i := start; i < len(dst); i++ {
		if dst[i] == '\r' || dst[i] == '\n' {
			dst[i] = ' '
		}
	}
	return append(dst, '\r', '\n')
}

// Protocol is a client's RESP version. Any value other than RESP3 means RESP2.
type Protocol uint8

// RESP3 is the protocol that clients select with HELLO 3.
const RESP3 Protocol = 3

// AppendMap appends the header of a map of n names and values (RESP3).
func AppendMap(dst []byte, n int) []byte { return appendHeader(dst, '%', int64(n)) }

// AppendSet appends the header of a set of n elements (RESP3).
func AppendSet(dst []byte, n int) []byte { return appendHeader(dst, '~', int64(n)) }

// AppendPush appends the header of a push message with n elements (RESP3).
func AppendPush(dst []byte, n int) []byte { return appendHeader(dst, '>', int64(n)) }

// AppendNull appends the RESP3 null.
func AppendNull(dst []byte) []byte { return append(dst, "_\r\n"...) }

// AppendVerbatim appends a verbatim string in the "txt" format (RESP3).
func AppendVerbatim(dst []byte, text string) []byte {
	dst = appendHeader(dst, '=', int64(len(text)+len("txt:")))
	dst = append(append(dst, "txt:"...), text...)
	return append(dst, '\r', '\n')
}

// AppendAs appends a RESP3 reply built with this package, converted to protocol p. In RESP2, maps, sets and pushes become arrays,
// and verbatim strings become bulk strings. It must not be used for servers' replies, whose RESP2 form is ambiguous: RESP2 has two
// nulls, and several encodings of numbers and maps.
func (p Protocol) AppendAs(dst, reply []byte) []byte {
	if p == RESP3 {
		return append(dst, reply...)
	}
	for len(reply) > 0 {
		line := bytes.IndexByte(reply, '\n') + 1
		n, _ := ParseInt(reply[1 : line-2])
		switch reply[0] {
		case '%':
			dst = AppendArray(dst, 2*int(n))
		case '~', '>':
			dst = AppendArray(dst, int(n))
		case '_':
			dst = AppendNil(dst)
		case '=':
			dst = AppendBulk(dst, reply[line+len("txt:"):line+int(n)])
			line += int(n) + 2
		case '$':
			if n >= 0 {
				line += int(n) + 2
			}
			dst = append(dst, reply[:line]...)
		default:
			dst = append(dst, reply[:line]...)
		}
		reply = reply[line:]
	}
	return dst
}
