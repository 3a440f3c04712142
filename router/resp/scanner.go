package resp

import (
	"bytes"
	"encoding/binary"
	"math"
)

// keptArgs is the maximum capacity of the argument slice that is retained between requests. Otherwise one MSET with a million
// arguments would pin 24 MB for the life of the connection.
const keptArgs = 4096

// crlf is "\r\n" as a little-endian uint16.
const crlf = '\n'<<8 | '\r'

// Scanner parses the request at the start of a buffer. It is resumable: a frame costs O(bytes) in total, however it is fragmented.
// The zero value is ready to use, with DefaultLimits. Each connection needs its own Scanner.
//
// Two parsers implement the same grammar. fill, the hot path, parses a complete request in one pass. walk handles everything else:
// it distinguishes incomplete frames from invalid ones, and keeps only four integers until the frame is complete, at which point
// fill runs again. Headers are thus read a bounded number of times, and the content of bulk strings is never read.
type Scanner struct {
	// Limits may be changed between requests, for example after AUTH.
	Limits Limits

	args   [][]byte
	inline bool

	// The state of an incomplete frame, all zero between frames. Offsets are relative to the frame's first byte, so the caller may
	// move its buffer.

	need int // minimum buffer length for Next to make progress
	pos  int // start of the first incomplete element
	left int // number of arguments remaining from pos; 0 until the header is complete
	seek int // the line at pos has no terminator before this offset
}

// Next scans the request at the start of buf, and returns its length. If the request is incomplete, it returns 0; call it again
// with a longer buf that starts with the same bytes. After n > 0, Args returns slices of buf, which are valid until buf is reused
// or Next is called. `*0`, `*-1` and empty lines yield n > 0 and no arguments. Errors are of type *ProtocolError, and require
// closing the connection.
func (s *Scanner) Next(buf []byte) (n int, err error) {
	if cap(s.args) > keptArgs {
		s.args = nil
	}
	s.args = s.args[:0]
	s.inline = false
	if s.need == 0 {
		if n = s.fill(buf); n > 0 {
			return n, nil
		}
	}
	return s.resume(buf)
}

// Need returns the minimum length of the incomplete frame, or 0 if there is none.
func (s *Scanner) Need() int { return s.need }

// Args returns the arguments of the request that Next found.
func (s *Scanner) Args() [][]byte { return s.args }

// Inline reports whether the request was an inline command. To forward it, encode Args with AppendCommand. Quoted arguments are
// copies, not slices of buf.
func (s *Scanner) Inline() bool { return s.inline }

// Reset discards an incomplete frame and drops all references to buffers.
func (s *Scanner) Reset() {
	s.forget()
	s.inline = false
	if cap(s.args) > 64 {
		s.args = nil
		return
	}
	clear(s.args[:cap(s.args)])
	s.args = s.args[:0]
}

func (s *Scanner) forget() { s.need, s.pos, s.left, s.seek = 0, 0, 0, 0 }

// fill parses a complete multibulk request into args, and returns its length. Otherwise it returns 0, with pos and left set to
// where it stopped.
func (s *Scanner) fill(buf []byte) int {
	count, i := 0, 0
	if len(buf) >= 8 {
		count, i = shortLength(binary.LittleEndian.Uint64(buf), '*')
	}
	if i == 0 {
		count, i = lengthLine(buf, 0, '*')
	}
	if i == 0 || count == 0 || count > s.Limits.MaxArgs {
		return 0
	}
	args, limit := s.args, s.Limits.MaxBulk
	for ; count > 0; count-- {
		n, start := 0, 0
		if i+8 <= len(buf) {
			n, start = shortLength(binary.LittleEndian.Uint64(buf[i:]), '$')
		}
		if start > 0 {
			start += i
		} else if n, start = lengthLine(buf, i, '$'); start == 0 {
			break
		}
		if n > limit || n > len(buf)-start-2 {
			break
		}
		end := start + n
		if binary.LittleEndian.Uint16(buf[end:]) != crlf {
			break
		}
		args = append(args, buf[start:end:end])
		i = end + 2
	}
	s.args = args
	if count > 0 {
		s.pos, s.left, s.args = i, count, args[:0]
		return 0
	}
	return i
}

// shortLength parses a length line with one or two digits, such as "$64\r\n", which is the common case. x holds the line's first
// eight bytes. size is the line's length, or 0 for any other line.
func shortLength(x uint64, kind uint64) (n, size int) {
	d, e := x>>8&0xff-'0', x>>16&0xff-'0'
	if x&0xffff00ff == '\n'<<24|'\r'<<16|kind && d <= 9 {
		return int(d), 4
	}
	if x&0xffff0000ff == '\n'<<32|'\r'<<24|kind && d-1 <= 8 && e <= 9 {
		return int(d*10 + e), 5
	}
	return 0, 0
}

// lengthLine parses a length line such as "$64\r\n" at buf[i:]. next is the offset after the line, or 0 if it is incomplete,
// invalid or has more than nine digits.
func lengthLine(buf []byte, i int, kind byte) (n, next int) {
	if i+3 >= len(buf) || buf[i] != kind || buf[i+1]-'0' > 9 {
		return 0, 0
	}
	n = int(buf[i+1] - '0')
	most := min(len(buf)-1, i+11)
	for i += 2; i < most; i++ {
		d := int(buf[i]) - '0'
		if d < 0 {
			if buf[i] != '\r' || buf[i+1] != '\n' {
				return 0, 0
			}
			return n, i + 2
		}
		if d > 9 || n == 0 {
			return 0, 0
		}
		n = n*10 + d
	}
	return 0, 0
}

// resume continues scanning a frame that the fast path (fill) could not parse.
func (s *Scanner) resume(buf []byte) (n int, err error) {
	if len(buf) == 0 || len(buf) < s.need {
		return 0, nil
	}
	s.Limits = s.Limits.withDefaults()
	n, err = s.walk(buf)
	if n == 0 && err == nil {
		s.need = max(s.need, len(buf)+1)
		if cap(s.args) > keptArgs {
			s.args = nil
		}
		clear(s.args[:min(cap(s.args), 64)]) // an incomplete frame must not keep earlier buffers alive
		return 0, nil
	}
	counted := s.left == 0 && s.pos > 0 // a multibulk request has just been completed
	s.forget()
	if err != nil {
		return 0, err
	}
	if count, _ := lengthLine(buf, 0, '*'); counted && count > keptArgs {
		s.args = make([][]byte, 0, count)
	}
	if counted && s.fill(buf[:n]) == 0 {
		s.forget()
		return 0, errLength // a limit was lowered while the frame was pending
	}
	return n, nil
}

// walk validates the frame from pos onward, and returns the frame's length once it is complete.
func (s *Scanner) walk(buf []byte) (n int, err error) {
	if buf[0] != '*' {
		return s.walkInline(buf)
	}
	if s.left == 0 {
		line, err := s.line(buf, errCountLine, errCount)
		if line == nil {
			return 0, err
		}
		count, ok := ParseInt(line[1:])
		if err := s.Limits.checkCount(count, ok); err != nil {
			return 0, err
		}
		if count <= 0 {
			return len(line) + 2, nil
		}
		s.pos, s.left = len(line)+2, int(count)
	}
	for s.left > 0 {
		end, err := s.walkBulk(buf)
		if end == 0 {
			return 0, err
		}
		s.pos = end
		s.left--
	}
	return s.pos, nil
}

// walkBulk validates the argument at pos and returns its end. If the argument is incomplete, it returns 0 and sets s.need, so that
// Next skips scanning until the data has arrived. The header is then parsed again.
func (s *Scanner) walkBulk(buf []byte) (end int, err error) {
	line, err := s.line(buf, errLengthLine, errLength)
	if line == nil {
		return 0, err
	}
	if line[0] != '$' {
		return 0, errNotBulk(line[0])
	}
	n, ok := ParseInt(line[1:])
	if err := s.Limits.checkLength(n, ok); err != nil {
		return 0, err
	}
	start := s.pos + len(line) + 2
	if n > int64(math.MaxInt-2-start) {
		return 0, errLength
	}
	end = start + int(n)
	if len(buf) < end+2 {
		s.need = end + 2
		return 0, nil
	}
	if buf[end] != '\r' || buf[end+1] != '\n' {
		return 0, errTrailer
	}
	return end + 2, nil
}

// line returns the line at pos without its CRLF, or nil if it is incomplete. Like Redis, it validates only complete lines, so that
// invalid input gets the same error.
func (s *Scanner) line(buf []byte, tooBig, wrong error) ([]byte, error) {
	most := min(len(buf), s.pos+s.Limits.MaxInline+1)
	from := max(s.pos, s.seek)
	i := bytes.IndexByte(buf[from:most], '\r')
	if i < 0 {
		s.seek = most
		if most-s.pos > s.Limits.MaxInline {
			return nil, tooBig
		}
		return nil, nil
	}
	end := from + i
	if end+1 == len(buf) {
		s.seek = end
		return nil, nil
	}
	if end == s.pos {
		return nil, errNotBulk('\r')
	}
	if buf[end+1] != '\n' {
		return nil, wrong
	}
	return buf[s.pos:end], nil
}
