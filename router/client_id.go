package router

import (
	"sync/atomic"
	"time"

	"codis/raftstore/topology"
)

// A client ID has 53 bits, so that a double holds it exactly: 45 for the time of the connection, and 8 for the node's rank. The rank
// separates the running nodes. The time separates a node's processes, and the nodes that have had one rank (COMMANDS K1).
const (
	clientIDTimeBits = 45
	clientIDRankBits = 8
	// clientIDTick is the unit of the time, which wraps around after 35 years.
	clientIDTick = 32 * time.Microsecond
	// clientIDEpoch is 2025-01-01 in Unix seconds. Earlier versions count from 1, far below any ID of a later date.
	clientIDEpoch = 1735689600
)

// clientIDs allocates client IDs. It is safe for concurrent use.
type clientIDs struct {
	rank atomic.Int64
	// last is the time in the last ID. It runs ahead of the clock while more than one client connects per tick.
	last atomic.Int64
}

// setRank counts the nodes that joined before self, so that adding a node changes no other rank.
func (c *clientIDs) setRank(nodes map[string]topology.Node, self string) {
	own, member := nodes[self]
	rank := int64(0)
	for id, n := range nodes {
		if !member || n.JoinedAt < own.JoinedAt || n.JoinedAt == own.JoinedAt && id < self {
			rank++
		}
	}
	c.rank.Store(rank % (1 << clientIDRankBits))
}

func (c *clientIDs) next(now time.Time) int64 {
	ticks := int64(now.Sub(time.Unix(clientIDEpoch, 0)) / clientIDTick)
	for {
		last := c.last.Load()
		if next := max(last+1, ticks); c.last.CompareAndSwap(last, next) {
			return next%(1<<clientIDTimeBits)<<clientIDRankBits | c.rank.Load()
		}
	}
}
