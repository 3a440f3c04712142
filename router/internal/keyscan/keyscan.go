// Package keyscan lists and counts the keys that clients can see, which excludes reserved keys and the copies that a
// migration makes.
package keyscan

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	"codis/migrate/fence"
	"codis/raftstore/period"
	"codis/raftstore/topology"
	"codis/router/internal/cursor"
	"codis/router/internal/routing"
	"codis/router/resp"
)

// Reader serves the commands that read the keyspace of one database.
type Reader struct {
	DB int
	// Stable reports whether a scan may use a routing table. Table returns the newest one.
	Stable func(*routing.Table) bool
	Table  func() *routing.Table
	Dial   func(ctx context.Context, at routing.Target, db int) (*resp.Client, error)
	// Reserve and Release account for memory.
	Reserve func(bytes int64) bool
	Release func(bytes int64)
	NoOwner func(slot int) error // the error for an unassigned slot
}

// scanCount is the COUNT option of the SCANs that the proxy itself runs.
const scanCount = "1000"

// scanPage sends one SCAN and returns the next cursor and the keys, without the reserved ones.
func scanPage(ctx context.Context, client *resp.Client, from uint64, options ...string) (next uint64, keys [][]byte, err error) {
	reply, err := client.Do(ctx, append([]string{"SCAN", strconv.FormatUint(from, 10)}, options...)...)
	if err != nil {
		return 0, nil, err
	}
	if len(reply.Array) != 2 {
		return 0, nil, fmt.Errorf("%s: SCAN returned %s instead of a cursor and keys", client.Addr(), reply.Kind)
	}
	if next, err = strconv.ParseUint(reply.Array[0].Text(), 10, 64); err != nil {
		return 0, nil, fmt.Errorf("%s: SCAN returned the invalid cursor %q", client.Addr(), reply.Array[0].Text())
	}
	for _, key := range reply.Array[1].Array {
		if !fence.IsReserved(key.Str) {
			keys = append(keys, key.Str)
		}
	}
	return next, keys, nil
}

// Walk calls visit for every matching key that exists throughout the scan, until visit returns false. A key may be visited twice.
// options are further options of SCAN.
func (r Reader) Walk(ctx context.Context, pattern string, visit func(key string) bool, options ...string) error {
	options = append([]string{"MATCH", pattern, "COUNT", scanCount}, options...)
	clients := make(map[string]*resp.Client)
	defer func() {
		for _, client := range clients {
			client.Close()
		}
	}()
	t, err := r.stableTable(ctx)
	if err != nil {
		return err
	}
	w, more := cursor.Start(t).Next(t)
	for more {
		at := t.MasterOf(w.Group)
		client := clients[at.Addr]
		if client == nil {
			if client, err = r.Dial(ctx, at, r.DB); err != nil {
				return err
			}
			clients[at.Addr] = client
		}
		next, keys, err := scanPage(ctx, client, w.Position, options...)
		if err != nil {
			return err
		}
		if t, err = r.stableTable(ctx); err != nil {
			return err
		}
		for _, key := range keys {
			slot := t.Placement.Slot(r.DB, key)
			if t.GroupOf(slot) == w.Group && w.Covers(t, slot) && !visit(string(key)) {
				return nil
			}
		}
		if w.Position = next; next == 0 {
			w.Group++
		}
		w, more = w.Next(t)
	}
	return nil
}

// stableTable waits for a table that a scan may use.
func (r Reader) stableTable(ctx context.Context) (*routing.Table, error) {
	for {
		t := r.Table()
		if r.Stable(t) {
			return t, nil
		}
		if period.Sleep(ctx, 100*time.Millisecond) != nil {
			return nil, ctx.Err()
		}
	}
}

// countBySlot counts a database's keys in the slots start to end-1, on one master or on all.
func (r Reader) countBySlot(ctx context.Context, master int, start, end int) ([]byte, error) {
	var counts [topology.SlotCount]int64
	t := r.Table()
	owners := make(map[int]bool) // by index of the master
	for slot := start; slot < end; slot++ {
		if owner := t.Owner(slot); owner != nil && (master == routing.AnyMaster || master == owner.Master) {
			owners[owner.Master] = true
		}
	}
	for index := range owners {
		if err := r.visit(ctx, t, index, func(slot int) { counts[slot]++ }); err != nil {
			return nil, err
		}
	}
	var rows resp.List
	for slot := start; slot < end; slot++ {
		if counts[slot] > 0 {
			rows = append(rows, resp.List{slot, counts[slot]})
		}
	}
	return resp.Append(nil, rows), nil
}

// count counts the keys of a database that clients can see.
func (r Reader) count(ctx context.Context) (reply []byte, err error) {
	t, total := r.Table(), int64(0)
	for _, index := range t.Owners {
		if slices.Contains(t.Mixed, index) {
			err = r.visit(ctx, t, index, func(int) { total++ })
		} else {
			err = r.dbsize(ctx, t, index, &total)
		}
		if err != nil {
			return nil, err
		}
	}
	return resp.AppendInt(nil, total), nil
}

func (r Reader) dbsize(ctx context.Context, t *routing.Table, master int, total *int64) error {
	client, err := r.Dial(ctx, t.Targets[master], r.DB)
	if err != nil {
		return err
	}
	defer client.Close()
	size, err := client.Do(ctx, "DBSIZE")
	if err != nil {
		return err
	}
	own, err := client.Do(ctx, fence.CountPermanent()...)
	*total += size.Int - own.Int
	return err
}

// visit scans a server, and passes the slot of every key that it stores and serves to the callback.
func (r Reader) visit(ctx context.Context, t *routing.Table, master int, each func(slot int)) error {
	client, err := r.Dial(ctx, t.Targets[master], r.DB)
	if err != nil {
		return err
	}
	defer client.Close()
	for position, more := uint64(0), true; more; more = position != 0 {
		var keys [][]byte
		if position, keys, err = scanPage(ctx, client, position, "COUNT", scanCount); err != nil {
			return err
		}
		for _, key := range keys {
			slot := t.Placement.Slot(r.DB, key)
			if owner := t.Owner(slot); owner != nil && owner.Master == master {
				each(slot)
			}
		}
	}
	return nil
}

// scanSlot returns one page of a slot's keys, which may be empty. The scan restarts if the slot migrates, so keys may
// repeat but none is missed.
func (r Reader) scanSlot(ctx context.Context, t *routing.Table, slot int, from uint64, count string) ([]byte, error) {
	owner := t.Owner(slot)
	group, position := int(from&(1<<cursor.GroupBits-1)), from>>cursor.GroupBits
	if group != owner.Group {
		position = 0 // the first call, or a cursor from the slot's previous owner
	}
	client, err := r.Dial(ctx, t.Targets[owner.Master], r.DB)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	at, page, err := scanPage(ctx, client, position, "COUNT", count)
	if err != nil {
		return nil, err
	}
	var keys []string
	for _, key := range page {
		if t.Placement.Slot(r.DB, key) == slot {
			keys = append(keys, string(key))
		}
	}
	switch {
	case at > 1<<(64-cursor.GroupBits)-1:
		return nil, fmt.Errorf("%s: SCAN returned the invalid cursor \"%d\"", client.Addr(), at)
	case at != 0:
		at = at<<cursor.GroupBits | uint64(owner.Group)
	}
	return resp.Append(nil, resp.List{strconv.FormatUint(at, 10), keys}), nil
}

// randomTries bounds the attempts to find a visible key.
const randomTries = 100

// random picks a master in proportion to its number of keys, and returns a random key from it.
func (r Reader) random(ctx context.Context) ([]byte, error) {
	t := r.Table()
	var sizes []int64
	var clients []*resp.Client
	total := int64(0)
	for _, index := range t.Owners {
		client, err := r.Dial(ctx, t.Targets[index], r.DB)
		var size, own resp.Reply
		if err == nil {
			defer client.Close()
			size, err = client.Do(ctx, "DBSIZE")
		}
		if err == nil {
			own, _ = client.Do(ctx, fence.CountPermanent()...)
			size.Int = max(0, size.Int-own.Int)
		}
		if err != nil {
			return nil, err
		}
		clients, sizes = append(clients, client), append(sizes, size.Int)
		total += size.Int
	}
	for range randomTries {
		if total == 0 {
			break
		}
		at, i := rand.Int64N(total), 0
		for at >= sizes[i] {
			at -= sizes[i]
			i++
		}
		reply, err := clients[i].Do(ctx, "RANDOMKEY")
		if err != nil {
			return nil, err
		}
		if key := reply.Str; !reply.IsNil() && !fence.IsReserved(key) && t.GroupOf(t.Placement.Slot(r.DB, key)) == t.Targets[t.Owners[i]].Group {
			return resp.AppendBulk(nil, key), nil
		}
	}
	return resp.AppendNull(nil), nil
}
