// Package keyspace reads what a redis-server holds, key by key (Pages). Measure counts how much of it is in which slot.
// Inspect finds keys that are where they do not belong, and reserved keys that moves have left behind. DropReserved and
// DropOthers delete such reserved keys. Bring takes keys of slots that another group serves to that group, and
// DeleteForeign deletes them.
//
// It decides nothing itself. Its callers say which group serves a slot, which moves are over, and when something may be
// deleted.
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

// scanCount is the COUNT of each SCAN: about half a millisecond of the server's time.
const scanCount = "1000"

// Do sends a command to a server and returns its reply, as the method of resp.Client does.
type Do func(ctx context.Context, args ...string) (resp.Reply, error)

// Key is the name of a key, and its slot without co-location rules.
type Key struct {
	Slot int
	Name []byte
}

// Page is the answer to one SCAN.
type Page struct {
	DB   int
	Keys []Key
	// Reserved are keys that clients can't see. They are not among Keys.
	Reserved [][]byte
}

// Pages goes through all keys of a server, in all databases, a page at a time. The page's database is selected on the
// connection, and has to be so when the next page is asked for. SCAN shows every key that is there from its start to its
// end, and may show some twice. After an error there are no more pages.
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

// Selected is Pages for the database that is selected on the connection. options are for SCAN.
func Selected(ctx context.Context, do Do, options ...string) iter.Seq2[Page, error] {
	return func(yield func(Page, error) bool) {
		for cursor := "0"; ; {
			r, err := do(ctx, append([]string{"SCAN", cursor, "COUNT", scanCount}, options...)...)
			if err == nil && len(r.Array) != 2 {
				err = fmt.Errorf("SCAN returned %s instead of a cursor and keys: %w", r.Kind, resp.ErrProtocol)
			}
			if err != nil {
				yield(Page{}, err)
				return
			}
			names := r.Array[1].Array
			page := Page{Keys: make([]Key, 0, len(names))}
			for _, name := range names {
				if fence.IsReserved(name.Str) {
					page.Reserved = append(page.Reserved, name.Str)
				} else {
					page.Keys = append(page.Keys, Key{Slot: topology.SlotOf(name.Str), Name: name.Str})
				}
			}
			if cursor = r.Array[0].Text(); !yield(page, nil) || cursor == "0" {
				return
			}
		}
	}
}

// databases returns how many keys there are in each database that has any.
func databases(ctx context.Context, do Do) (map[int]int64, error) {
	r, err := do(ctx, "INFO", "keyspace")
	if err != nil {
		return nil, err
	}
	return redis.ParseKeyspace(resp.ParseInfo(r.Text())), nil
}

// refused says whether a server has answered with an error.
func refused(err error) bool {
	var se *resp.ServerError
	return errors.As(err, &se)
}
