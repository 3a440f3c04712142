package copier

import (
	"context"
	"errors"
	"fmt"
	"time"

	"codis/migrate/audit"
	"codis/migrate/internal/catchup"
	"codis/migrate/mover"
	"codis/migrate/redis"
	"codis/migrate/writefence"
	"codis/router/resp"
)

// ErrIncomplete is returned when the target has lost data that was copied to it.
var ErrIncomplete = errors.New("the target is incomplete")

// preflight checks, without writing, that the target can hold the source's data.
func (c *Copier) preflight(ctx context.Context) error {
	if err := c.monitor.check(ctx); err != nil {
		return err
	}
	var dataset int64
	if err := c.negotiate(ctx); err != nil {
		return err
	}
	for _, addr := range c.from.Masters {
		source, err := audit.Take(ctx, c.from.master(addr))
		if err != nil {
			return err
		}
		dataset += source.Dataset
		switch fence, err := writefence.Prepare(ctx, c.from.master(addr)); {
		case errors.Is(err, writefence.ErrUnsupported):
			c.warnf("%v, so a switchover will fail; %s", err, manualSwitchover)
		case err != nil:
			return err
		case fence.WasRaised():
			c.warnf("%s still rejects writes after an earlier switchover; to undo: %s", addr, fence.UndoCommand())
		}
	}
	c.checkClocks(ctx, append(c.from.masters(), c.monitor.reachable()...))
	if err := c.monitor.checkMemory(dataset); err != nil {
		return err
	}
	return c.checkFunctions(ctx)
}

// checkClocks warns if two servers' clocks differ by a second, because some expiry times are copied as timestamps. A slow reply causes no
// warning, and a server that denies TIME is skipped.
func (c *Copier) checkClocks(ctx context.Context, servers []redis.Target) {
	var ahead, behind string
	var atLeast, atMost time.Duration // their clocks minus the local one
	for _, t := range servers {
		conn, err := redis.Dial(ctx, t)
		if err != nil {
			continue
		}
		sent := time.Now()
		reply, err := conn.Do(ctx, "TIME")
		if conn.Close(); err != nil {
			continue
		}
		clock := time.UnixMilli(redis.UnixMilli(reply))
		if offset := time.Until(clock); ahead == "" || offset > atLeast {
			ahead, atLeast = t.Addr, offset
		}
		if offset := clock.Sub(sent); behind == "" || offset < atMost {
			behind, atMost = t.Addr, offset
		}
	}
	if skew := atLeast - atMost; skew >= time.Second {
		c.warnf("the clock of %s is %v ahead of that of %s, so large keys and hash fields can expire at the wrong time; synchronize the clocks", ahead, skew.Round(time.Second), behind)
	}
}

// negotiate chooses how values are copied.
func (c *Copier) negotiate(ctx context.Context) error {
	var dialects [2][]mover.Dialect
	for side, servers := range [][]redis.Target{c.from.masters(), c.monitor.reachable()} {
		for _, t := range servers {
			d, err := mover.AskDialect(ctx, options(t))
			if err != nil {
				return redis.Explain(t.Addr, err)
			}
			dialects[side] = append(dialects[side], d)
		}
	}
	if c.format = mover.Negotiate(dialects[0], dialects[1]); c.format.NoDump != "" {
		c.warnf("%s", c.format.Warning())
	}
	return nil
}

// verify checks that the target has every key of the source. It can run while clients write.
func (c *Copier) verify(ctx context.Context) error {
	c.verifying.Store(true)
	defer c.verifying.Store(false)
	if c.recopied && !c.cfg.Replace { // a restart can bring back deleted keys
		n, example, err := c.difference(ctx, c.to.endpoints(), func(p *worker) comparison { return comparison{has: &p.to, lacks: &p.from} })
		if err != nil {
			return err
		}
		if n > 0 {
			return fmt.Errorf("%w: after its restart or failover, the target has %d keys that the source does not, such as %v", ErrAgain, n, example)
		}
	}
	n, example, err := c.difference(ctx, c.from.masters(), func(p *worker) comparison { return comparison{has: &p.from, lacks: &p.to} })
	if err == nil && n > 0 {
		return fmt.Errorf("%w: it lacks %d of %d keys, such as %v; they were evicted (check maxmemory) or deleted there", ErrIncomplete, n, c.scanned.Load(), example)
	}
	return err
}

// difference counts the keys of some servers that exist on one side only. It ignores dirty keys,
// which are copied again anyway.
func (c *Copier) difference(ctx context.Context, servers []redis.Target, sides func(*worker) comparison) (n int, example dbKey, err error) {
	var suspects catchup.Set
	if err := c.pass(ctx, c.scan(servers), func(ctx context.Context, w *worker, p page) error {
		missing, unknown, err := sides(w).run(ctx, p.db, p.keys)
		suspects.AddAll(p.db, missing)
		c.dirty.AddAll(p.db, unknown)
		return err
	}); err != nil {
		return 0, example, err
	}
	// After this, the dirty set includes every write that the comparison could have observed.
	if err := c.reach(ctx); err != nil {
		return 0, example, err
	}
	if suspects.Err() != nil {
		return 0, example, fmt.Errorf("%w: too many keys differ to list them", ErrIncomplete)
	}
	if err := c.missedWrites(); err != nil {
		return 0, example, err
	}
	names, _ := suspects.Take()
	for db, name := range names.All {
		if !c.dirty.Has(db, name) {
			n, example = n+1, dbKey{db, name}
		}
	}
	return n, example, nil
}

// comparison finds keys that one side has and the other lacks.
type comparison struct{ has, lacks *connSet }

// expiryMargin allows for a key that expires slightly earlier on one side.
const expiryMargin = time.Second

// run returns the missing keys, and the keys for which the result is inconclusive.
func (c comparison) run(ctx context.Context, db int, keys [][]byte) (missing, unknown [][]byte, err error) {
	const absent, persistent = -2, -1 // replies to PTTL
	replies, err := c.lacks.ttls(ctx, db, keys)
	if err != nil {
		return nil, nil, err
	}
	var suspects [][]byte
	for i, reply := range replies {
		if ttl, ok := resp.Int(reply); !ok {
			unknown = append(unknown, keys[i])
		} else if ttl == absent {
			suspects = append(suspects, keys[i])
		}
	}
	if replies, err = c.has.ttls(ctx, db, suspects); err != nil {
		return nil, nil, err
	}
	for i, reply := range replies {
		if ttl, ok := resp.Int(reply); ok && (ttl == persistent || ttl > expiryMargin.Milliseconds()) {
			missing = append(missing, suspects[i])
		} else if !ok || ttl != absent {
			unknown = append(unknown, suspects[i])
		}
	}
	return missing, unknown, nil
}

// ttls returns the reply to PTTL for each key.
func (l *connSet) ttls(ctx context.Context, db int, keys [][]byte) ([][]byte, error) {
	positions := map[string][]int{}
	for i, key := range keys {
		addr := l.place.endpoint(key)
		positions[addr] = append(positions[addr], i)
	}
	all := make([][]byte, len(keys))
	for addr, some := range positions {
		c, err := l.conn(ctx, addr, db)
		if err != nil {
			return nil, err
		}
		for _, i := range some {
			c.AddKey("PTTL", keys[i])
		}
		replies, err := c.Do(ctx)
		if err != nil {
			return nil, err
		}
		for n, i := range some {
			all[i] = replies[n]
		}
	}
	return all, nil
}

// countsAgree reports whether key counts show that the target has lost nothing since verify. Counting takes constant time, which
// matters while the source is fenced. A false result does not prove a loss, because counts include reserved keys, orphans and
// expired keys.
func (c *Copier) countsAgree(ctx context.Context) (bool, error) {
	from, err := c.from.count(ctx)
	if err != nil {
		return false, err
	}
	to, err := c.to.count(ctx)
	if err != nil || to.Persistent() < from.Persistent() || to.Keys == 0 && from.Keys > 0 {
		return false, err
	}
	return c.monitor.complete() || !c.cfg.Replace && to.Keys >= from.Keys, nil
}

func (p *Place) count(ctx context.Context) (audit.Count, error) {
	byServer := audit.Keyspace{}
	for i, t := range p.endpoints() {
		s, err := audit.Take(ctx, t)
		if err != nil {
			return audit.Count{}, err
		}
		byServer[i] = s.Keyspace.Total()
	}
	return byServer.Total(), nil
}
