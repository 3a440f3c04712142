package secure

import (
	"net"
	"os"
)

// Socket is the transport under every tls.Conn of this package. It starts as an ordinary blocking connection. Once an event loop
// has taken it over (see package secured), Read consumes In, which the loop fills, and Write appends to Out, which the loop sends.
type Socket struct {
	net.Conn
	Taken   bool
	In, Out []byte
}

// Read implements net.Conn. Instead of blocking it returns a temporary error, after which crypto/tls keeps its state and resumes on
// the next call. See readRecordOrCCS in that package, and TestSplitAnywhere.
func (s *Socket) Read(b []byte) (int, error) {
	if !s.Taken {
		return s.Conn.Read(b)
	}
	if len(s.In) == 0 {
		return 0, ErrNoMore
	}
	n := copy(b, s.In)
	s.In = s.In[n:]
	return n, nil
}

// ErrNoMore is returned when a read would block. It is a net.Error whose Temporary method returns true.
var ErrNoMore = os.ErrDeadlineExceeded

// Write implements net.Conn.
func (s *Socket) Write(b []byte) (int, error) {
	if !s.Taken {
		return s.Conn.Write(b)
	}
	s.Out = append(s.Out, b...)
	return len(b), nil
}
