// Package monitor collects a node's requests for MONITOR clients. The node of such a client polls all nodes, and a
// subscription ends when it is no longer polled.
package monitor

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"codis/router/command"
)

const (
	// maxQueued bounds the total size of all subscribers' queues.
	maxQueued = 32 << 20
	// maxLine is the length at which a request is truncated.
	maxLine = 256 << 10
	// expiry is how long a subscription lasts without a poll.
	expiry = 30 * time.Second
)

// Overflow is returned by Poll, in place of lines, once some were dropped.
const Overflow = "-"

// If a subscription's ID ends in withOffsets, each result of Poll starts with a header: the feed's name, and the number of bytes that
// earlier polls have taken. Version 1.0 neither requests nor sends it.
const (
	withOffsets = "+offsets"
	header      = "@%s %d\n"
)

// Feed queues a node's requests for its subscribers. It is safe for concurrent use.
type Feed struct {
	active atomic.Bool

	mu          sync.Mutex
	name        string
	subscribers map[string]*subscriber
	queued      int
}

type subscriber struct {
	lines    []byte
	taken    int
	polled   time.Time
	overflow bool
}

// Active reports whether requests must be passed to Add.
func (f *Feed) Active() bool { return f.active.Load() }

// Poll starts or renews a subscription, and returns its new lines as RESP simple strings.
func (f *Feed) Poll(id string) []byte {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.subscribers == nil {
		f.name, f.subscribers = rand.Text(), map[string]*subscriber{}
	}
	if f.subscribers[id] == nil {
		f.subscribers[id] = &subscriber{}
		f.active.Store(true)
	}
	s := f.subscribers[id]
	if s.polled = time.Now(); s.overflow {
		return []byte(Overflow)
	}
	if !strings.HasSuffix(id, withOffsets) {
		return f.takeLocked(s)
	}
	reply := fmt.Appendf(nil, header, f.name, s.taken)
	s.taken += len(s.lines)
	return append(reply, f.takeLocked(s)...)
}

func (f *Feed) takeLocked(s *subscriber) (lines []byte) {
	lines, s.lines = s.lines, nil
	f.queued -= len(lines)
	return lines
}

// End cancels a subscription.
func (f *Feed) End(id string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.endLocked(id)
}

func (f *Feed) endLocked(id string) {
	if s := f.subscribers[id]; s != nil {
		f.takeLocked(s)
		delete(f.subscribers, id)
		f.active.Store(len(f.subscribers) > 0)
	}
}

// Add queues a request. Like Redis, it omits administrative commands and redacts credentials.
func (f *Feed) Add(db int, client string, cmd *command.Command, args [][]byte) {
	if cmd.Flags.Has(command.FlagAdmin) {
		return
	}
	now := time.Now()
	line := fmt.Appendf(nil, "+%d.%06d [%d %s]", now.Unix(), now.Nanosecond()/1000, db, client)
	for i, arg := range args {
		if i > 0 && cmd.Local == command.LocalAuth || i > 1 && cmd.Local == command.LocalHello {
			arg = []byte("(redacted)")
		}
		room := max(0, maxLine-len(line))
		if line = appendQuoted(line, arg[:min(len(arg), room)]); len(arg) >= room {
			line = appendQuoted(line, []byte("(truncated)"))
			break
		}
	}
	line = append(line, "\r\n"...)
	f.mu.Lock()
	defer f.mu.Unlock()
	for id, s := range f.subscribers {
		if now.Sub(s.polled) > expiry {
			f.endLocked(id)
		} else if !s.overflow {
			s.lines, f.queued = append(s.lines, line...), f.queued+len(line)
		}
	}
	for f.queued > maxQueued {
		slowest := slices.MaxFunc(slices.Collect(maps.Values(f.subscribers)), func(a, b *subscriber) int { return len(a.lines) - len(b.lines) })
		slowest.overflow = true
		f.takeLocked(slowest)
	}
}

func appendQuoted(line, arg []byte) []byte {
	line = append(line, ' ', '"')
	for _, c := range arg {
		switch at := bytes.IndexByte([]byte("\\\"\n\r\t\a\b"), c); {
		case at >= 0:
			line = append(line, '\\', `\"nrtab`[at])
		case c < ' ' || c > '~':
			line = fmt.Appendf(line, `\x%02x`, c)
		default:
			line = append(line, c)
		}
	}
	return append(line, '"')
}

// Reader combines the feeds of all nodes for one client.
type Reader struct {
	// ID names the subscription.
	ID string
	// received counts bytes by feed.
	received map[string]int
}

// NewReader returns a Reader. name must be unique in the cluster.
func NewReader(name string) *Reader {
	return &Reader{ID: name + withOffsets, received: map[string]int{}}
}

// Merge orders the results of several nodes' Poll by time. It returns false if one has overflowed, or the lines of an earlier poll were lost.
func (r *Reader) Merge(polls [][]byte) (merged []byte, ok bool) {
	var lines [][]byte
	for _, poll := range polls {
		if string(poll) == Overflow {
			return nil, false
		}
		var feed string
		var offset int
		if _, err := fmt.Fscanf(bytes.NewReader(poll), header, &feed, &offset); err == nil {
			if offset != r.received[feed] {
				return nil, false
			}
			_, poll, _ = bytes.Cut(poll, []byte("\n"))
			r.received[feed] += len(poll)
		}
		lines = slices.AppendSeq(lines, bytes.Lines(poll))
	}
	stamp := func(line []byte) []byte { return line[:bytes.IndexByte(line, ' ')+1] }
	slices.SortStableFunc(lines, func(a, b []byte) int { return bytes.Compare(stamp(a), stamp(b)) })
	return bytes.Join(lines, nil), true
}
