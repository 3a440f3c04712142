package position

import (
	"math"
	"slices"
)

// maxPast bounds Heartbeat.Past. One restart of a master can change its replication ID twice.
const maxPast = 4

// Point is a position in a replication stream.
type Point struct {
	ReplID string `json:"replid"`
	Offset int64  `json:"offset"`
}

// Lineage describes the writes that a server is known to have.
type Lineage struct {
	// Current is the replication ID of a running master, which has every write under that ID. It is empty for other servers.
	Current string
	// Promoted is the promotion epoch stored in the running master's data.
	Promoted uint64
	// Exact lists the offsets up to which the server has the writes of earlier replication IDs.
	Exact []Point
	// Heartbeat is the server's last heartbeat, or nil.
	Heartbeat *Heartbeat
}

// Continue returns the value of Heartbeat.Past for the next heartbeat, which is written under replID. h may be nil.
func (h *Heartbeat) Continue(replID string) []Point {
	if h == nil {
		return nil
	}
	if h.ReplID == replID {
		return h.Past
	}
	past := h.points()
	return past[max(0, len(past)-maxPast):]
}

// points returns the positions of the heartbeat and of its predecessors under other replication IDs.
func (h *Heartbeat) points() []Point {
	if h == nil {
		return nil
	}
	return append(slices.Clone(h.Past), Point{h.ReplID, h.Offset})
}

// heartbeats returns positions before which the server has every heartbeat and every write.
func (l Lineage) heartbeats() []Point {
	return append(l.Heartbeat.points(), Point{l.Current, math.MaxInt64})
}

// Has reports whether the server is known to have every write up to p.
func (l Lineage) Has(p Point) bool {
	return p.ReplID != "" && slices.ContainsFunc(append(l.heartbeats(), l.Exact...), func(own Point) bool {
		return own.ReplID == p.ReplID && own.Offset >= p.Offset
	})
}

// Contains reports whether the server is known to have every write of a copy. Unlike Compare, it never relies on an estimate.
func (l Lineage) Contains(c Copy) bool {
	if l.Has(Point{c.ReplID, c.Offset}) {
		return true
	}
	h := c.Heartbeat
	if h == nil {
		return false
	}
	if c.Promoted > h.Epoch { // the copy's master wrote no heartbeat after its promotion, so only that same master is known to contain it
		return c.Promoted == l.Promoted && Lineage{Exact: l.Exact}.Has(Point{h.ReplID, h.Offset})
	}
	if slices.ContainsFunc(l.heartbeats(), func(later Point) bool { return later.ReplID == h.ReplID && later.Offset > h.Offset }) {
		return true // the server has a later heartbeat that the copy lacks
	}
	if t := c.Tail; t != nil {
		return t.Writes == 0 && !t.Partial && l.Has(Point{h.ReplID, h.Offset})
	}
	c.Expired = 0 // do not subtract expiries, whose size is only an estimate
	end := c.end(h)
	return end.known && end.most <= h.Offset+h.size()+PingSize && l.Has(Point{h.ReplID, h.Offset})
}
