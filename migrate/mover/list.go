package mover

import (
	"context"

	"codis/migrate/fence"
	"codis/migrate/pipeline"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// Match selects keys. It must be safe for concurrent use. Reserved keys are never selected, regardless of its result.
type Match func(db int, key []byte) bool

// All selects every key.
func All(int, []byte) bool { return true }

// InSlots selects the keys that p maps to the given slots.
func InSlots(p *topology.Placement, slots *[topology.SlotCount]bool) Match {
	return func(db int, key []byte) bool { return slots[p.Slot(db, key)] }
}

// Visit receives key names as RESP bulk strings, and may retain them.
type Visit = func(db pipeline.Database, names [][]byte) error

// Lister calls visit with pages of names, which include every selected key that exists throughout the call. It may repeat keys and
// list deleted ones. The page's database is selected on c, which visit may use.
type Lister func(ctx context.Context, c *pipeline.Conn, visit Visit) error

// scanKeys is the COUNT argument of SCAN. It bounds how long one call blocks the server's other clients.
const scanKeys = 1000

// Scan lists keys by scanning the whole server.
func Scan(match Match) Lister {
	return func(ctx context.Context, c *pipeline.Conn, visit Visit) error {
		return c.EachDatabase(ctx, func(db pipeline.Database) error { return scanDatabase(ctx, c, db, match, visit) })
	}
}

func scanDatabase(ctx context.Context, c *pipeline.Conn, db pipeline.Database, match Match, visit Visit) error {
	if err := c.Select(ctx, db.Number); err != nil {
		return err
	}
	var names [][]byte
	for keys, err := range redis.Scan(ctx, c.One, scanKeys) {
		if err != nil {
			return err
		}
		for _, key := range keys {
			if !fence.IsReserved(key) && match(db.Number, key) {
				names = append(names, resp.AppendBulk(make([]byte, 0, len(key)+10), key))
			}
		}
		if len(names) >= scanKeys {
			if err := visit(db, names); err != nil {
				return err
			}
			names = nil
		}
	}
	if len(names) == 0 {
		return nil
	}
	return visit(db, names)
}
