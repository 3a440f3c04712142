package position

import "cmp"

// Copy is the evidence about one server's data.
type Copy struct {
	// Addr is the server's key in Heartbeat.AOFs.
	Addr string
	// ReplID and Offset are the exact position, as reported by a running replica or a snapshot. ReplID is empty if unknown.
	ReplID string
	Offset int64
	// Promoted is the epoch of the last promotion that the data is known to include.
	Promoted uint64
	// Heartbeat and AOF are nil if the server has none.
	Heartbeat *Heartbeat
	AOF       *AOF
	// Tail is nil unless the server is managed and still has the data that it started with; see WithTail.
	Tail *Tail
	// Expired counts the keys and hash fields that expired since the restart. Each expiry appends to the AOF.
	Expired int64
	// Keys counts the client keys, and Persistent counts the client keys without a TTL.
	Keys, Persistent int64
}

// Order is the result of a comparison.
type Order uint8

const (
	// Unknown means that the evidence is missing or contradictory.
	Unknown Order = iota
	// Older means that the first copy lacks writes of the second.
	Older
	// Same means that both have the same writes.
	Same
	// Newer means that the first copy has writes that the second lacks.
	Newer
)

func (o Order) String() string { return [...]string{"unknown", "older", "same", "newer"}[o] }

// Covers reports whether the first copy has every write of the second.
func (o Order) Covers() bool { return o == Same || o == Newer }

func orderOf(comparison int) Order { return Order(int(Same) + comparison) }

// Sizes of commands in the replication stream and the AOF, in bytes.
const (
	// PingSize is the size of a master's periodic PING. Every write is longer.
	PingSize = int64(len("*1\r\n$4\r\nPING\r\n"))
	// selectSize is the size of a SELECT, which may appear in only one of the AOF and the stream.
	selectSize = int64(len("*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n"))
	leastDel   = int64(len("*2\r\n$3\r\nDEL\r\n$1\r\nk\r\n"))
	// longDel is a generous size for the DEL or HDEL that records an expiry.
	longDel = 256
)

// Compare orders two copies. If proven is false, both end within the same heartbeat interval, and the order is an estimate that the
// key counts do not contradict.
//
// The order is an estimate if keys or hash fields have expired since the restart, if an AOF is compared with an RDB file, after two
// restarts in a row, or for a master's RDB file before Redis 7. If expiries could explain an AOF's lead, the copy with more keys wins,
// or else the one without expiries.
//
// The order can be unknown if an AOF was rewritten in the last second, if an AOF is compared with an RDB file under WAIT or PUBLISH
// traffic, without heartbeats, or if both servers restarted between a full synchronization and the next heartbeat.
func Compare(a, b Copy) (order Order, proven bool) {
	if a.ReplID != "" && a.ReplID == b.ReplID {
		return orderOf(cmp.Compare(a.Offset, b.Offset)), true
	}
	x, y := a.Heartbeat, b.Heartbeat
	switch {
	case x == nil && y == nil:
		return compareUnmarked(a, b)
	case a.hidesHeartbeat() || b.hidesHeartbeat():
		return Unknown, false
	case x == nil || y == nil:
		// A copy without a heartbeat predates the first one, unless FLUSHALL or eviction has just removed it.
		h := cmp.Or(x, y)
		if (x == nil && a.end(h).known || y == nil && b.end(h).known) && max(a.Promoted, b.Promoted) <= h.Epoch {
			return compareEnds(a, b, h)
		}
		x, y = cmp.Or(x, &Heartbeat{}), cmp.Or(y, &Heartbeat{})
	case x.Origin != y.Origin:
		return Unknown, false
	}
	if c := cmp.Or(cmp.Compare(max(a.Promoted, x.Epoch), max(b.Promoted, y.Epoch)), cmp.Compare(x.Epoch, y.Epoch), cmp.Compare(x.Offset, y.Offset)); c != 0 {
		return orderOf(c), true
	}
	if a.Tail != nil && b.Tail != nil {
		return compareTails(*a.Tail, *b.Tail)
	}
	return compareEnds(a, b, x)
}

// compareUnmarked orders copies that have neither heartbeats nor a common replication ID.
func compareUnmarked(a, b Copy) (order Order, proven bool) {
	switch {
	case a.Promoted != b.Promoted:
		return orderOf(cmp.Compare(a.Promoted, b.Promoted)), true
	case a.Keys == 0 || b.Keys == 0: // overwriting an empty copy destroys nothing
		return orderOf(cmp.Compare(a.Keys, b.Keys)), a.Keys == b.Keys
	}
	return Unknown, false
}

// span holds bounds on the replication offset of the last write in a server's dataset.
type span struct {
	least, most, estimate int64
	// doubt is the part of the estimate, in bytes, that may be due to keys expiring after the restart.
	doubt        int64
	known, byAOF bool
}

// end estimates the offset at which a copy's writes end, relative to a heartbeat.
func (c Copy) end(h *Heartbeat) span {
	if c.Tail != nil {
		return c.Tail.span()
	}
	then, sampled := h.AOFs[c.Addr]
	if growth, ok := c.AOF.since(then); sampled && ok {
		at := then.Offset + growth - c.Expired*leastDel
		// The upper bound adds the server's lag when it was sampled, because that part of the stream may include commands that no
		// AOF stores.
		s := span{least: at - selectSize, most: at + max(0, h.Offset-then.Offset), estimate: at, known: true, byAOF: true}
		if c.Expired > 0 {
			s.least, s.doubt = h.Offset, c.Expired*(longDel-leastDel)
		}
		return s
	}
	if c.ReplID == h.ReplID {
		// An offset also counts PING, PUBLISH and REPLCONF.
		return span{least: min(h.Offset, c.Offset), most: c.Offset, estimate: c.Offset, known: true}
	}
	if c.ReplID != "" && c.Heartbeat != nil && c.Offset > h.Offset {
		// The snapshot was saved again after a restart, which changes the replication ID but preserves the offset.
		return span{least: h.Offset, most: c.Offset, estimate: c.Offset, known: true}
	}
	return span{}
}

// compareEnds orders copies by how far they extend beyond the same heartbeat.
func compareEnds(a, b Copy, h *Heartbeat) (order Order, proven bool) {
	x, y := a.end(h), b.end(h)
	estimate, keys := 0, cmp.Compare(a.Persistent, b.Persistent)
	switch {
	case a.Heartbeat == nil && x.most <= h.Offset:
		return Older, true
	case b.Heartbeat == nil && y.most <= h.Offset:
		return Newer, true
	case x.known && !y.known && b.AOF != nil:
		return x.yieldIfIdle(h, Older), false
	case y.known && !x.known && a.AOF != nil:
		return y.yieldIfIdle(h, Newer), false
	case !x.known || !y.known: // for example, a master's snapshot before Redis 7
	case x.least > y.most:
		return Newer, true
	case y.least > x.most:
		return Older, true
	case max(x.estimate, y.estimate)-min(x.estimate, y.estimate) > PingSize:
		estimate = cmp.Compare(x.estimate, y.estimate)
		ahead, behind := sorted(x, y)
		if ahead.estimate-ahead.doubt <= behind.estimate && !behind.idle(h) {
			// One AOF may be longer only because of expiries. If the key counts are equal, prefer the file with fewer expiries.
			return orderOf(cmp.Or(keys, cmp.Compare(y.doubt, x.doubt), estimate)), false
		}
		if h.Noisy && keys == 0 && behind.byAOF && !ahead.byAOF {
			return behind.yieldIfIdle(h, orderOf(estimate)), false // the difference in offsets may be due only to non-write commands
		}
	}
	if keys != 0 && keys != estimate {
		return Unknown, false
	}
	return orderOf(estimate), false
}

func sorted(x, y span) (ahead, behind span) {
	if x.estimate < y.estimate {
		return y, x
	}
	return x, y
}

// yieldIfIdle returns the preferred order if s has no writes after the heartbeat, and Unknown otherwise. Only in the first case is
// it safe to prefer a copy whose position is unknown, such as a rewritten AOF.
func (s span) yieldIfIdle(h *Heartbeat, preferred Order) Order {
	if s.idle(h) {
		return preferred
	}
	return Unknown
}

// idle reports whether the copy appears to contain no writes after the heartbeat.
func (s span) idle(h *Heartbeat) bool { return s.estimate <= h.Offset+h.size()+PingSize }

// Lacks reports whether the copy is missing writes that were made before the heartbeat.
func (c Copy) Lacks(h Heartbeat) bool {
	const overhead = 64 // a PING and a REPLCONF GETACK may follow the last write
	own := c.Heartbeat
	switch {
	case c.ReplID == h.ReplID:
		return c.Offset+overhead < h.Offset
	case own == nil:
		return !c.end(&h).known && !c.hidesHeartbeat()
	case own.ReplID != h.ReplID: // within an epoch, a master starts a new stream when its first replica connects
		return own.Epoch < h.Epoch || own.Epoch == h.Epoch && own.At < h.At && c.end(own).known && c.end(own).idle(own)
	case c.Tail != nil && !c.Tail.Partial:
		return c.end(own).estimate+overhead < h.Offset
	}
	return max(own.Offset, c.end(own).most)+overhead < h.Offset
}
