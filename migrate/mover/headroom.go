package mover

import (
	"context"
	"errors"
	"fmt"

	"codis/migrate/parts"
	"codis/router/bytesize"
	"codis/router/resp"
)

// minRead is the minimum read size in bytes, even if the source has no free memory.
const minRead = 64 << 10

// headroom is the source's free memory. A reply counts toward maxmemory until it is sent, so a large one makes the source evict
// keys or reject writes (SAFETY M8). The zero value has no limit.
type headroom struct {
	limited bool
	free    int64
	// evicts allows a value to be read in one piece, at the cost of evictions, if there is no other way to copy it.
	evicts bool
}

// headroomOf reads INFO memory. mayEvict may be nil.
func headroomOf(info resp.Info, mayEvict func(policy string) bool) headroom {
	policy := info["maxmemory_policy"]
	h := headroom{limited: info.Int("maxmemory") > 0, free: freeMemory(info), evicts: mayEvict != nil && mayEvict(policy)}
	if policy == "noeviction" && h.free < minRead { // the source already rejects writes, and a migration is the remedy
		return headroom{}
	}
	return h
}

func freeMemory(info resp.Info) int64 {
	return info.Int("maxmemory") - info.Int("used_memory") + info.Int("mem_not_counted_for_evict")
}

// pageBytes returns the maximum size of one read. It leaves room for clients and for parallel batches.
func (h headroom) pageBytes() int64 {
	if !h.limited {
		return pageBytes
	}
	return min(max(h.free/4, minRead), pageBytes)
}

// fits reports whether a value can be read in one reply.
func (h headroom) fits(size int64) bool { return !h.limited || size <= max(h.free/2, minRead) }

// permits reports whether a value that cannot be chunked may be read in one reply.
func (h headroom) permits(size int64) bool { return h.fits(size) || h.evicts }

func (h headroom) refusal(k parts.Key) error {
	return fmt.Errorf("it must be read in one piece, which needs %s of free memory on the source; raise maxmemory there, or migrate other slots first",
		bytesize.Format(2*k.Size))
}

// measureHeadroom updates m.headroom. A cutover keeps the last value, to save a round trip.
func (m *Mover) measureHeadroom(ctx context.Context) error {
	if m.held {
		return nil
	}
	info, err := m.read.Info(ctx, "memory")
	m.headroom = headroomOf(info, m.cfg.MayEvict)
	return err
}

// parallelTransfers is the assumed number of Transfers that share one source.
const parallelTransfers = 4

// measureShare sets the headroom of a standalone Transfer. A source that denies INFO is treated as unlimited.
func (t *Transfer) measureShare(ctx context.Context) error {
	info, err := t.read.Info(ctx, "memory")
	t.headroom = headroomOf(info, nil)
	t.headroom.free /= parallelTransfers
	if errors.As(err, new(*resp.ServerError)) {
		return nil
	}
	return err
}
