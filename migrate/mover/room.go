package mover

import (
	"context"
	"fmt"

	"codis/migrate/pipeline"
	"codis/router/bytesize"
	"codis/router/resp"
)

// keyOverhead is the approximate memory that a key uses in addition to its name and value.
const keyOverhead = 100

// checkRoom fails if the additional bytes would take the target to its maxmemory, where it would evict keys or reject its own
// clients' writes (SAFETY M1). It is skipped during a cutover, which copies little.
func (m *Mover) checkRoom(ctx context.Context, target *pipeline.Conn, need int64) error {
	if m.held || m.cfg.MayEvict == nil {
		return nil
	}
	fields, err := target.Info(ctx, "memory")
	info := resp.Info(fields)
	limit := info.Int("maxmemory")
	if err != nil || limit == 0 || m.cfg.MayEvict(info["maxmemory_policy"]) {
		return err
	}
	if m.cfg.SmallFits && IsSmall(m.needed.Add(need), info) {
		return nil
	}
	const reserve = 50 // 1/50 of maxmemory stays free for the target's clients
	if free := freeMemory(info) - limit/reserve; need > free {
		return fmt.Errorf("the keys do not fit on %s (maxmemory %s, %s); raise maxmemory, or see the setting migrate-eviction",
			target.Addr(), bytesize.Format(limit), info["maxmemory_policy"])
	}
	return nil
}

// IsSmall reports whether copying this many bytes to a server is as harmless as ordinary client writes: they are at most 1% of its
// maxmemory, and the server either has room for them or evicts keys. info is the memory section of its INFO.
func IsSmall(bytes int64, info resp.Info) bool {
	return bytes <= info.Int("maxmemory")/100 && (info["maxmemory_policy"] != "noeviction" || bytes <= freeMemory(info))
}

// memoryOf estimates the memory that items need on the target, including its input buffer.
func memoryOf(items []item) (n int64) {
	var largest int64
	for i := range items {
		if it := &items[i]; it.value != nil {
			sent := int64(len(it.name) + len(it.value))
			n, largest = n+max(sent+sent/4+keyOverhead, knownSize(it.memory)), max(largest, sent)
		}
	}
	return n + largest
}

// checkRoomForBig is checkRoom for the big keys that were found since the last call.
func (m *Mover) checkRoomForBig(ctx context.Context) error {
	if m.held {
		return nil
	}
	var need, largest int64
	known := m.fitted
	m.fitted = map[dbKey]bool{}
	for db, keys := range m.dirty.tracked() {
		for _, k := range keys {
			at := dbKey{db, k.Name}
			if m.fitted[at] = true; !known[at] {
				need, largest = need+knownSize(k.Size), max(largest, knownSize(k.Size))
			}
		}
	}
	if need == 0 {
		return nil
	}
	return m.checkRoom(ctx, m.to, need+min(largest, m.cfg.Limits().Big.Bytes))
}

func knownSize(size int64) int64 {
	if size == unknownSize {
		return 0
	}
	return size
}
