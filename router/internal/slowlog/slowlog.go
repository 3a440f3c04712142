// Package slowlog stores a node's slow requests and formats them for SLOWLOG GET.
package slowlog

import (
	"bytes"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"codis/router/acl"
	"codis/router/command"
	"codis/router/resp"
)

// HeadSize is how many leading bytes of each in-flight request are kept for the log.
const HeadSize = 96

// Log holds entries, newest last. It is safe for concurrent use.
type Log struct {
	mu      sync.Mutex
	entries []Entry
	nextID  int64
	limit   int
	// inquiries and known are keyed by server address.
	inquiries map[string]*inquiry
	known     map[string]known
}

// Entry is one slow request and its timing breakdown.
type Entry struct {
	id   int64
	At   time.Time
	Args []string
	// Queued is the time before dispatch. Server is the time until the last server (Addr) replied, including any time to connect.
	// Reply is the time spent waiting for earlier replies or for a slow client.
	Queued, Server, Reply time.Duration
	Addr                  string
	Client, Name          string
	// User is empty for a client that has connected directly to the server.
	User string
	// Ran is the time for which the request has blocked its server, or 0 if it is not in the server's slow log.
	Ran time.Duration
	// Lost is set if the request got no reply, and so may have run for longer than Server.
	Lost bool
	// Queues has the Bit of each command in a transaction.
	Queues uint64
}

// Total returns the request's duration.
func (e *Entry) Total() time.Duration { return e.Queued + e.Server + e.Reply }

// Add appends an entry and keeps limit entries: the recent blockers, and the newest others.
func (g *Log) Add(e Entry, limit int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.limit, e.id = limit, g.nextID; e.Addr != "" && len(e.Args) > 0 {
		g.suspectLocked(e)
	}
	g.addLocked(e)
}

func (g *Log) addLocked(e Entry) {
	e.id = g.nextID
	g.nextID++
	g.entries = append(g.entries[max(len(g.entries)-g.limit, 0):], e) // the limit may have been lowered
	if len(g.entries) > g.limit {
		g.evictLocked()
	}
}

// Newest returns at most n entries, newest first.
func (g *Log) Newest(n int) []Entry {
	g.mu.Lock()
	defer g.mu.Unlock()
	n = min(n, len(g.entries))
	found := make([]Entry, n)
	for i := range found {
		found[i] = g.entries[len(g.entries)-1-i]
	}
	return found
}

// Len returns the number of entries.
func (g *Log) Len() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return len(g.entries)
}

// Reset removes all entries.
func (g *Log) Reset() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.entries, g.inquiries = nil, nil
}

// ParseArgs decodes the head of a request, and marks truncation as Redis does.
func ParseArgs(head []byte) []string {
	n, rest := cutHeader(head)
	var args []string
	for len(rest) > 0 && len(args) < n {
		var size int
		if size, rest = cutHeader(rest); size < 0 {
			break
		}
		if size+2 > len(rest) {
			if missing := size - len(rest); missing > 0 {
				args = append(args, fmt.Sprintf("%s... (%d more bytes)", rest, missing))
			} else {
				args = append(args, string(rest[:size]))
			}
			break
		}
		args = append(args, string(rest[:size]))
		rest = rest[size+2:]
	}
	if missing := n - len(args); missing > 0 {
		args = append(args, fmt.Sprintf("... (%d more arguments)", missing))
	}
	return args
}

// cutHeader returns the number in a RESP header, or -1, and the bytes after it.
func cutHeader(b []byte) (int, []byte) {
	end := bytes.IndexByte(b, '\n')
	if end < 2 {
		return -1, nil
	}
	n, err := strconv.Atoi(string(b[1 : end-1]))
	if err != nil {
		return -1, nil
	}
	return n, b[end+1:]
}

// Serve handles SLOWLOG GET, LEN and RESET for a user, which may be nil. Client libraries accept only Redis's six fields,
// so the timing breakdown is an extra argument of the logged command.
func (g *Log) Serve(reader *acl.User, cmd *command.Command, args [][]byte) []byte {
	n := 10 // Redis's default
	switch {
	case cmd.Local == command.LocalSlowLogLen:
		return resp.Append(nil, g.Len())
	case cmd.Local == command.LocalSlowLogReset:
		g.Reset()
		return resp.AppendSimple(nil, "OK")
	case len(args) > 2:
		var err error
		if n, err = strconv.Atoi(string(args[2])); err != nil || n < -1 {
			return resp.AppendError(nil, "ERR count should be greater than or equal to -1")
		} else if n == -1 {
			n = math.MaxInt
		}
	}
	var rows resp.List
	for _, e := range g.Newest(n) {
		rows = append(rows, resp.List{e.id, e.At.Unix(), e.Total().Microseconds(), append(slices.Clip(reader.RedactRequest(e.Args)), e.times()), e.Client, e.Name})
	}
	return resp.Append(nil, rows)
}

// times formats the timing breakdown.
func (e *Entry) times() string {
	parts := []string{fmt.Sprintf("queue=%dus", e.Queued.Microseconds())}
	if e.Addr != "" {
		parts = append(parts, fmt.Sprintf("server=%dus@%s", e.Server.Microseconds(), e.Addr))
	}
	return "(" + strings.Join(append(parts, fmt.Sprintf("reply=%dus", e.Reply.Microseconds())), " ") + ")"
}
