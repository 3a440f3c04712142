package failover

import (
	"cmp"
	"slices"

	"codis/migrate/position"
	"codis/migrate/probe"
)

// rank orders the copies of a group's data. Failovers, site promotions, their dry runs and all advice use it. It only estimates which
// copy is newest; position.Compare proves it.
type rank struct {
	member
	// intact is false if the copy has diverged, or lacks a part of its data.
	intact bool
	// fit is false for a server in criteria.unfit, and punctual for one whose clock would make it delete keys early.
	fit, punctual bool
	// stream is a replication ID, and offset the copy's position in that stream.
	stream string
	offset int64
	// heartbeat holds the epoch and offset of the copy's last heartbeat.
	heartbeat [2]int64
	keys      int64
}

// rank returns what a server's replication state says about its data.
func (m member) rank(r criteria) rank {
	k := rank{member: m, intact: !m.diverged(r) && !m.Emptied, stream: m.ReplID, offset: m.Offset,
		fit: !slices.Contains(r.unfit, m.addr)}
	// With durable writes, the clock is ignored, because only the newest replica may be promoted.
	k.punctual = m.clock == nil || *m.clock-r.clock <= probe.MaxSkew || r.durability > 0
	if m.sharesStream(r.replID) || m.atOrigin(r) {
		k.stream, k.offset = r.replID, m.commonOffset(r)
	}
	return k
}

// rankProbed returns the rank of a probed server.
func rankProbed(h probe.Health, r criteria) rank {
	k := memberOf(h).rank(r)
	k.heartbeat, k.keys = [2]int64{int64(h.Heartbeat.Epoch), h.Heartbeat.Offset}, h.Keys
	return k
}

// rank returns the rank of an inspected server.
func (c dataCopy) rank(r criteria) rank {
	k, h := c.member.rank(r), cmp.Or(c.at.Heartbeat, &position.Heartbeat{})
	k.intact, k.heartbeat, k.keys = k.intact && !c.at.Damaged(), [2]int64{int64(h.Epoch), h.Offset}, c.at.Keys
	return k
}

// compare returns a positive number if a is the better master. An intact copy wins, then one that would not expire keys early, and
// then the newer one: by offset within a stream, otherwise by heartbeat, and as a last resort by key count. Ties go to a fit server,
// to one within its maxmemory, and then to the lower replica-priority.
func (a rank) compare(b rank) int {
	newer := cmp.Or(slices.Compare(a.heartbeat[:], b.heartbeat[:]), cmp.Compare(a.keys, b.keys))
	if a.stream == b.stream && a.stream != "" {
		newer = cmp.Compare(a.offset, b.offset)
	}
	return cmp.Or(prefer(a.intact, b.intact), prefer(a.punctual, b.punctual), newer, prefer(a.fit, b.fit),
		prefer(!a.overLimit(), !b.overLimit()), cmp.Compare(b.Priority, a.Priority), cmp.Compare(b.addr, a.addr))
}

// prefer orders false before true.
func prefer(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return 1
	}
	return -1
}
