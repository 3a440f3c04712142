package resp

import (
	"errors"
	"fmt"
	"math"
)

// Limits bounds the size of a request. A zero field selects the default.
type Limits struct {
	// MaxBulk is the maximum length of an argument in bytes (proto-max-bulk-len).
	MaxBulk int
	// MaxInline is the maximum length in bytes of an inline request or any other line (PROTO_INLINE_MAX_SIZE). The minimum is 64.
	MaxInline int
	// MaxArgs is the maximum number of arguments of a request.
	MaxArgs int
	// Unauthenticated selects the error texts that Redis uses when a client exceeds the limits before authenticating.
	Unauthenticated bool
}

// DefaultLimits returns Redis's limits for an authenticated client: 512 MB per argument, 64 KB per line and 1,048,576 arguments.
func DefaultLimits() Limits {
	return Limits{MaxBulk: 512 << 20, MaxInline: 64 << 10, MaxArgs: 1 << 20}
}

// UnauthenticatedLimits returns Redis 7's limits for a client that has not authenticated: 10 arguments of at most 16 KB.
func UnauthenticatedLimits() Limits {
	l := DefaultLimits()
	l.MaxBulk, l.MaxArgs, l.Unauthenticated = 16<<10, 10, true
	return l
}

// withDefaults replaces zero and invalid fields with their defaults.
func (l Limits) withDefaults() Limits {
	d := DefaultLimits()
	if l.MaxBulk <= 0 {
		l.MaxBulk = d.MaxBulk
	}
	if l.MaxInline <= 0 {
		l.MaxInline = d.MaxInline
	}
	l.MaxInline = max(l.MaxInline, 64) // Scanner.fill does not check MaxInline, so it must allow any header
	if l.MaxArgs <= 0 {
		l.MaxArgs = d.MaxArgs
	}
	return l
}

// checkCount validates a request's argument count.
func (l *Limits) checkCount(n int64, ok bool) error {
	switch {
	case !ok || n > math.MaxInt32:
		return errCount
	case n <= int64(l.MaxArgs):
		return nil
	case l.Unauthenticated:
		return errCountUnauth
	}
	return errCount
}

// checkLength validates the length of an argument.
func (l *Limits) checkLength(n int64, ok bool) error {
	switch {
	case !ok || n < 0:
		return errLength
	case n <= int64(l.MaxBulk):
		return nil
	case l.Unauthenticated && n <= int64(DefaultLimits().MaxBulk):
		return errLengthUnauth
	}
	return errLength
}

// ErrProtocol is wrapped by the errors for input that is not valid RESP or exceeds a limit. The frame boundaries are then lost, so
// the connection must be closed.
var ErrProtocol = errors.New("protocol error")

// ProtocolError describes invalid input. For requests, Text matches Redis 7's message (networking.c), so that clients see no
// difference.
type ProtocolError struct{ Text string }

// Error returns the text that follows "-ERR " on the wire.
func (e *ProtocolError) Error() string { return "Protocol error: " + e.Text }

// Unwrap makes errors.Is(err, ErrProtocol) true.
func (e *ProtocolError) Unwrap() error { return ErrProtocol }

// Errors of Scanner.Next. All texts are Redis's, except for errTrailer: Redis skips the two bytes after a bulk string without
// checking them.
var (
	errCount        = &ProtocolError{"invalid multibulk length"}
	errCountLine    = &ProtocolError{"too big mbulk count string"}
	errCountUnauth  = &ProtocolError{"unauthenticated multibulk length"}
	errLength       = &ProtocolError{"invalid bulk length"}
	errLengthLine   = &ProtocolError{"too big bulk count string"}
	errLengthUnauth = &ProtocolError{"unauthenticated bulk length"}
	errInline       = &ProtocolError{"too big inline request"}
	errQuotes       = &ProtocolError{"unbalanced quotes in request"}
	errTrailer      = &ProtocolError{"expected CRLF after bulk"}
)

func errNotBulk(got byte) error {
	return &ProtocolError{"expected '$', got '" + showByte(got) + "'"}
}

// showByte formats a byte for an error message. CR and LF become spaces, as in Redis, and other unprintable bytes are escaped to
// protect logs and terminals.
func showByte(c byte) string {
	switch {
	case c == '\r' || c == '\n':
		return " "
	case c < ' ' || c > '~':
		return fmt.Sprintf(`\x%02x`, c)
	}
	return string(rune(c))
}

// ParseInt parses a line like Redis's string2ll. It allows a minus sign, but no plus sign, leading zeros, spaces, "-0" or values
// beyond 64 bits.
func ParseInt(line []byte) (n int64, ok bool) {
	negative := len(line) > 0 && line[0] == '-'
	if negative {
		line = line[1:]
	}
	if len(line) == 0 || len(line) > 19 {
		return 0, false
	}
	if line[0] == '0' {
		return 0, len(line) == 1 && !negative
	}
	var u uint64 // 19 digits always fit
	for _, c := range line {
		d := c - '0'
		if d > 9 {
			return 0, false
		}
		u = u*10 + uint64(d)
	}
	if negative {
		return -int64(u), u <= -math.MinInt64
	}
	return int64(u), u <= math.MaxInt64
}
