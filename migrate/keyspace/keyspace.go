// Package keyspace scans the keys of one redis-server. Measure counts keys and bytes by slot. Inspect finds misplaced keys and
// leftover reserved keys. DropReserved and DropOthers delete such reserved keys. Bring moves keys to the groups that serve their
// slots, and DeleteForeign deletes them instead.
//
// The package has no view of the cluster. Its callers decide which group serves a slot, which migrations have finished, and when a
// key may be deleted.
package keyspace

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strconv"

	"codis/migrate/fence"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// scanCount is the COUNT of each SCAN, which takes a server about half a millisecond.
const scanCount = 1000

// Do sends a command and returns its reply, like resp.Client.Do.
type Do func(ctx context.Context, args ...string) (resp.Reply, error)

// Key is a key name and its hash slot, ignoring co-location rules.
type Key struct {
	Slot int
	Name []byte
}

// Page is the result of one SCAN call.
type Page struct {
	DB   int
	Keys []Key
	// Reserved lists the reserved keys, which are not included in Keys.
	Reserved [][]byte
}

// Pages iterates over all keys in all databases of a server. The page's database is selected on the connection, and must still be
// selected when the loop continues. Every key that exists throughout the scan is returned, some possibly twice. Iteration stops
// after an error.
func Pages(ctx context.Context, do Do) iter.Seq2[Page, error] {
	return func(yield func(Page, error) bool) {
		sizes, err := databases(ctx, do)
		if err != nil {
			yield(Page{}, err)
			return
		}
		for _, db := range slices.Sorted(maps.Keys(sizes)) {
			if _, err := do(ctx, "SELECT", strconv.Itoa(db)); err != nil {
				yield(Page{}, fmt.Errorf("database %d: %w", db, err))
				return
			}
			for page, err := range Selected(ctx, do) {
				if page.DB = db; err != nil {
					err = fmt.Errorf("database %d: %w", db, err)
				}
				if !yield(page, err) || err != nil {
					return
				}
			}
		}
	}
}

// Selected is like Pages, but scans only the selected database. options are passed to SCAN.
func Selected(ctx context.Context, do Do, options ...string) iter.Seq2[Page, error] {
	return func(yield func(Page, error) bool) {
		for names, err := range redis.Scan(ctx, do, scanCount, options...) {
			page := Page{Keys: make([]Key, 0, len(names))}
			for _, name := range names {
				if fence.IsReserved(name) {
					page.Reserved = append(page.Reserved, name)
				} else {
					page.Keys = append(page.Keys, Key{Slot: topology.SlotOf(name), Name: name})
				}
			}
			if !yield(page, err) {
				return
			}
		}
	}
}

// databases returns the key count of each non-empty database.
func databases(ctx context.Context, do Do) (map[int]int64, error) {
	r, err := do(ctx, "INFO", "keyspace")
	if err != nil {
		return nil, err
	}
	return redis.ParseKeyspace(resp.ParseInfo(r.Text())), nil
}

// refused reports whether err is an error reply from the server.
func refused(err error) bool {
	var se *resp.ServerError
	return errors.As(err, &se)
}
