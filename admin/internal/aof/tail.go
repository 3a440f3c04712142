package aof

import (
	"context"
	"errors"
	"hash/crc32"

	"codis/migrate/fence"
	"codis/migrate/position"
)

// heartbeatStart is the start of the command that stores a heartbeat.
const heartbeatStart = "*3\r\n$3\r\nSET\r\n$16\r\n" + fence.HeartbeatKey + "\r\n"

// Log is a sequence of files that holds a server's commands without a gap.
type Log struct {
	Paths []string
	// Label names the server's group. Heartbeats of other groups, which may be stored in values, count as ordinary data.
	Label string
}

// Place is an offset in one of a Log's files.
type Place struct {
	File   int   `json:"file"`
	Offset int64 `json:"offset"`
}

// heartbeat returns the heartbeat that a command stores, or nil.
func (l Log) heartbeat(c *Command) *position.Heartbeat {
	if len(c.Args) != 3 || string(c.Args[1]) != fence.HeartbeatKey {
		return nil
	}
	if h := position.ParseHeartbeat(string(c.Args[2])); h != nil && h.Origin == l.Label {
		return h
	}
	return nil
}

// Find returns the place of the last heartbeat that satisfies want. It reads backward, and so only as much as follows that heartbeat.
func (l Log) Find(ctx context.Context, want func(*position.Heartbeat) bool) (at Place, found bool) {
	for at.File = len(l.Paths) - 1; at.File >= 0 && ctx.Err() == nil; at.File-- {
		path := l.Paths[at.File]
		if err := findBackward(path, []byte(heartbeatStart), func(offset int64) bool {
			_, _ = Scan(path, offset, func(c *Command) bool { // a torn heartbeat is skipped
				h := l.heartbeat(c)
				at.Offset, found = offset, h != nil && want(h)
				return false
			})
			return !found && ctx.Err() == nil
		}); err != nil || found {
			return at, found
		}
	}
	return Place{}, false
}

// Scan calls visit for each command from a place on, until visit returns false. It returns the end of the last complete command or
// transaction, which after an error is where the damage starts.
func (l Log) Scan(from Place, visit func(file int, c *Command) bool) (end Place, err error) {
	more := true
	for end = from; end.File < len(l.Paths); end = (Place{File: end.File + 1}) {
		end.Offset, err = Scan(l.Paths[end.File], end.Offset, func(c *Command) bool { more = visit(end.File, c); return more })
		if err != nil || !more || end.File == len(l.Paths)-1 {
			break
		}
	}
	return end, err
}

// Tail describes the last heartbeat at or after a place, and the complete transactions that follow it. Its other results are Scan's.
func (l Log) Tail(from Place) (whole position.Tail, end Place, err error) {
	var t position.Tail
	end, err = l.Scan(from, func(_ int, c *Command) bool {
		if l.advance(&t, c); !c.Open {
			whole = t
		}
		return true
	})
	return whole, end, err
}

// advance adds a command to a Tail. A heartbeat starts a new one.
func (l Log) advance(t *position.Tail, c *Command) {
	switch h := l.heartbeat(c); {
	case h != nil:
		*t = position.Tail{Heartbeat: h, Bytes: int64(len(c.Raw))}
	case !c.Is("SELECT") && !c.Is("MULTI") && !c.Is("EXEC") && !c.Is("DEBUG"):
		t.Writes, t.Bytes, t.Sum = t.Writes+1, t.Bytes+int64(len(c.Raw)), crc32.Update(t.Sum, crc32.IEEETable, c.Raw)
	}
}

// Contains reports whether the log has another server's last heartbeat, followed by the same writes.
func (l Log) Contains(ctx context.Context, other position.Tail) bool {
	from, found := l.Find(ctx, other.Heartbeat.Is)
	if !found || other.Partial {
		return false
	}
	var t position.Tail
	_, err := l.Scan(from, func(_ int, c *Command) bool {
		l.advance(&t, c)
		return t.Heartbeat.Is(other.Heartbeat) && t.Writes < other.Writes
	})
	return (err == nil || errors.Is(err, ErrTorn)) && t.Heartbeat.Is(other.Heartbeat) && t.Writes == other.Writes && t.Sum == other.Sum
}
