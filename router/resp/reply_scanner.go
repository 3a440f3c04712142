package resp

import (
	"bytes"
	"encoding/binary"
	"math"
	"strings"
)

// maxReply is the maximum length of a bulk string or line. It far exceeds Redis's 512 MB limit for values, because replies to DUMP
// and scripts can be longer. maxElements is the maximum number of outstanding elements, which keeps their sum within 32 bits.
const (
	maxReply    = math.MaxInt32 - 64
	maxElements = 1 << 28
)

// Errors of ReplyScanner.Next.
var (
	errReplyLength = &ProtocolError{"invalid length in reply"}
	errReplyLine   = &ProtocolError{"reply line without CRLF"}
	errReplyInt    = &ProtocolError{"invalid integer in reply"}
	errReplyNull   = &ProtocolError{"invalid null or boolean in reply"}
	errReplyMany   = &ProtocolError{"too many elements in reply"}
	errReplyStream = &ProtocolError{"streamed reply of unknown length"}
	errReplyPush   = &ProtocolError{"push inside a reply"}
	errReplyBulk   = &ProtocolError{"expected CRLF after bulk in reply"}
)

func errReplyType(got byte) error {
	return &ProtocolError{"unknown reply type '" + showByte(got) + "'"}
}

// ReplyScanner finds the end of the RESP2 or RESP3 reply at the start of a buffer, including its attributes. A push message, which
// starts with '>', counts as a separate reply. The scanner is resumable, and handles any nesting depth by counting outstanding
// elements instead of keeping a stack. It reads each header byte at most twice, and never reads the content of bulk strings. The
// zero value is ready to use.
type ReplyScanner struct {
	// MaxBulk is the maximum length in bytes of a string in a reply. Zero means 2 GB.
	MaxBulk int
	// sawText is set once any reply has had an error, or a status that may be free text.
	sawText bool

	// The state of an incomplete reply. Offsets are relative to its first byte, and all fields are zero between replies.

	need int // minimum buffer length for Next to make progress
	pos  int // start of the first incomplete element
	left int // number of elements remaining from pos
	seek int // the line at pos has no LF before this offset
}

// Next scans the reply at the start of buf, and returns its length. If the reply is incomplete, it returns 0; call it again with a
// longer buf that starts with the same bytes. Errors are of type *ProtocolError, and require closing the connection.
func (s *ReplyScanner) Next(buf []byte) (n int, err error) {
	if len(buf) < s.need {
		return 0, nil
	}
	i, left := s.pos, s.left
	if s.need == 0 {
		left = 1
	}
	for i < len(buf) {
		end, more := 0, 0
		switch buf[i] {
		case '$':
			end = fillBulk(buf, i, s.MaxBulk)
		case '*':
			more, end = lengthLine(buf, i, '*')
		case ':':
			_, end = lengthLine(buf, i, ':')
		case '+':
			if i+5 <= len(buf) && string(buf[i+1:i+5]) == "OK\r\n" {
				end = i + 5
			}
		}
		if end == 0 {
			s.pos = i
			if end, more, err = s.element(buf); end == 0 {
				return 0, s.stop(buf, left, err)
			}
		}
		i = end
		if left += more - 1; left == 0 {
			s.Reset()
			return i, nil
		}
		if left > maxElements {
			return 0, s.stop(buf, left, errReplyMany)
		}
	}
	s.pos = i
	return 0, s.stop(buf, left, nil)
}

// Need returns the minimum length of the incomplete reply, or 0 if there is none.
func (s *ReplyScanner) Need() int { return s.need }

// Reset discards the state of an incomplete reply.
func (s *ReplyScanner) Reset() { s.need, s.pos, s.left, s.seek = 0, 0, 0, 0 }

// stop saves the state of an incomplete reply, or clears it after an error.
func (s *ReplyScanner) stop(buf []byte, left int, err error) error {
	if err != nil {
		s.Reset()
		return err
	}
	if len(buf) > 0 {
		s.left, s.need = left, max(s.need, len(buf)+1)
	}
	return nil
}

// fillBulk returns the end of the bulk string at buf[i:]. It returns 0 if the string is incomplete or unusual; the caller then
// falls back to ReplyScanner.element.
func fillBulk(buf []byte, i, limit int) (end int) {
	n, start := 0, 0
	if i+8 <= len(buf) {
		n, start = shortLength(binary.LittleEndian.Uint64(buf[i:]), '$')
	}
	if start > 0 {
		start += i
	} else if n, start = lengthLine(buf, i, '$'); start == 0 {
		if i+5 <= len(buf) && string(buf[i+1:i+5]) == "-1\r\n" {
			return i + 5
		}
		return 0
	}
	if limit > 0 && n > limit || n > len(buf)-start-2 || binary.LittleEndian.Uint16(buf[start+n:]) != crlf {
		return 0
	}
	return start + n + 2
}

// element validates the element at pos. end is 0 if it is incomplete. more is the number of nested elements that follow.
func (s *ReplyScanner) element(buf []byte) (end, more int, err error) {
	kind := buf[s.pos]
	switch kind {
	case '$', '*', ':', '+', '-', '_', '#', ',', '(', '!', '=', '~', '%', '|':
	case '>':
		if s.pos > 0 {
			return 0, 0, errReplyPush
		}
	default:
		return 0, 0, errReplyType(kind)
	}
	line, err := s.line(buf)
	if line == nil {
		return 0, 0, err
	}
	end = s.pos + len(line) + 3
	switch kind {
	case '+', '-', ',', '(':
		s.sawText = s.sawText || kind == '-' || kind == '+' && !isFixedStatus(line)
		return end, 0, nil
	case ':':
		if _, ok := ParseInt(line); !ok {
			return 0, 0, errReplyInt
		}
		return end, 0, nil
	case '_', '#':
		if !validScalar(kind, line) {
			return 0, 0, errReplyNull
		}
		return end, 0, nil
	}
	return s.sized(buf, kind, line)
}

// sized checks the rest of an element whose first line announces a length or a number of
// elements.
func (s *ReplyScanner) sized(buf []byte, kind byte, line []byte) (end, more int, err error) {
	start := s.pos + len(line) + 3
	n, ok := ParseInt(line)
	switch {
	case len(line) > 0 && line[0] == '?':
		return 0, 0, errReplyStream
	case ok && n == -1 && (kind == '$' || kind == '*'):
		return start, 0, nil
	case !ok || n < 0 || n > maxReply:
		return 0, 0, errReplyLength
	case n > maxElements && strings.IndexByte("*~>%|", kind) >= 0:
		return 0, 0, errReplyMany
	}
	switch kind {
	case '*', '~', '>':
		return start, int(n), nil
	case '%':
		return start, 2 * int(n), nil
	case '|': // an attribute precedes the element that it describes
		return start, 2*int(n) + 1, nil
	}
	if s.MaxBulk > 0 && n > int64(s.MaxBulk) || n > int64(math.MaxInt-2-start) {
		return 0, 0, errReplyLength
	}
	end = start + int(n) + 2
	if end > len(buf) {
		s.need = end
		return 0, 0, nil
	}
	if buf[end-2] != '\r' || buf[end-1] != '\n' {
		return 0, 0, errReplyBulk
	}
	return end, 0, nil
}

// line returns the line at pos without its type byte and CRLF, or nil if it is incomplete.
func (s *ReplyScanner) line(buf []byte) ([]byte, error) {
	limit := maxReply
	switch buf[s.pos] {
	case '+', '-', ',', '(':
		if s.MaxBulk > 0 {
			limit = min(limit, s.MaxBulk)
		}
	default:
		limit = 32
	}
	from, most := max(s.pos+1, s.seek), len(buf)
	if most-s.pos > limit+3 {
		most = s.pos + limit + 3
	}
	i := bytes.IndexByte(buf[from:most], '\n')
	if i < 0 {
		s.seek = most
		if most-s.pos == limit+3 {
			return nil, errReplyLine
		}
		return nil, nil
	}
	s.seek = 0
	end := from + i - 1
	if end <= s.pos || buf[end] != '\r' {
		return nil, errReplyLine
	}
	return buf[s.pos+1 : end], nil
}

func validScalar(kind byte, line []byte) bool {
	if kind == '_' {
		return len(line) == 0
	}
	return string(line) == "t" || string(line) == "f"
}
