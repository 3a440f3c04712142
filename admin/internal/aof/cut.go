package aof

import (
	"context"

	"codis/migrate/fence"
	"codis/migrate/position"
)

// skew is how far the clocks in two markers may disagree, in milliseconds.
const skew = 5000

// Cut is the position up to which a Log must be replayed to get a group's data as it was at a requested time.
type Cut struct {
	Place
	// Progress orders the cuts of a group's servers.
	Progress position.Progress `json:"progress"`
	// Confirmed means that a later heartbeat or marker follows, so that the server has received everything before the time.
	Confirmed bool `json:"confirmed"`
	// Promoted means that the first heartbeat after the cut came from a different master than the last one before it.
	Promoted bool `json:"promoted"`
	// Second is the last timestamp annotation that was read.
	Second int64 `json:"second"`
}

// Cut returns the position that corresponds to the time at, in Unix milliseconds. The position is never inside a transaction. It follows
// all heartbeats and markers with earlier times and precedes all others, so a replica's lag does not affect it. Between two heartbeats
// or markers, the server's own timestamp annotations decide. If the marker of a flush or rewind has exactly the time at, the position is
// just before that flush or rewind. The files l.Paths[:before] must all start before at.
func (l Log) Cut(ctx context.Context, at int64, before int) Cut {
	from, _ := Log{l.Paths[:before], l.Label}.Find(ctx, func(h *position.Heartbeat) bool { return h.At < at-skew })
	c := cutter{log: l, at: at, boundary: Cut{Place: from}}
	_, _ = l.Scan(from, func(file int, cmd *Command) bool { return c.visit(file, cmd) && ctx.Err() == nil }) // damage ends the log
	if !c.timed && !c.cut.Confirmed {
		c.cut = c.boundary
	}
	c.cut.Second = c.second
	return c.cut
}

// cutter holds the state of one call of Log.Cut.
type cutter struct {
	log Log
	at  int64
	// tail describes the commands so far, and boundary is the end of the last complete transaction.
	tail     position.Tail
	boundary Cut
	open     bool
	second   int64
	// cut is the result so far. timed is set if a timestamp has placed it, and flushing if the marker of a flush has.
	cut             Cut
	timed, flushing bool
}

// visit handles one command, and reports whether a later one can still move the cut.
func (c *cutter) visit(file int, cmd *Command) (more bool) {
	if c.second = max(c.second, cmd.Second); !c.open && !c.timed && !c.cut.Confirmed && cmd.Second*1000 >= c.at {
		c.cut, c.timed = c.boundary, true
	}
	var event fence.Event
	var at int64
	h := c.log.heartbeat(cmd)
	if h != nil {
		at = h.At
	} else if len(cmd.Args) == 3 && string(cmd.Args[1]) == fence.MarkerKey {
		event, at = fence.ParseMarker(string(cmd.Args[2]))
	}
	switch exact := at == c.at && (event == fence.EventFlush || event == fence.EventRewind); {
	case exact, c.flushing && (cmd.Is("FLUSHALL") || cmd.Is("FLUSHDB")): // other clients can write between a flush and its marker
		c.cut, c.flushing = c.boundary, event == fence.EventFlush
		if c.cut.Confirmed = true; !c.flushing {
			return false
		}
	case at == 0 || c.cut.Confirmed:
	case at < c.at:
		c.timed = false
	default:
		if !c.timed {
			c.cut = c.boundary
		}
		c.cut.Confirmed, c.cut.Promoted = true, h != nil && c.tail.Heartbeat != nil && h.ReplID != c.tail.Heartbeat.ReplID
	}
	c.log.advance(&c.tail, cmd)
	if c.open = cmd.Open; !c.open {
		c.boundary = Cut{Place: Place{file, cmd.End}, Progress: c.tail.Progress()}
	}
	return at <= c.at+skew
}
