package backup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"codis/migrate/pipeline"
	"codis/migrate/redis"
	"codis/router/resp"
)

// This file warns about the former data that a rewind does not bring back.

// expiredFields finds the hashes that a rewind overwrites although some of their former fields can no longer be read. The two facts
// about a hash can arrive in either order.
type expiredFields struct {
	hashes      map[dbKey]bool
	overwritten map[int]keySet
}

func newExpiredFields() expiredFields { return expiredFields{map[dbKey]bool{}, map[int]keySet{}} }

func (e expiredFields) overwrite(db int, key []byte) {
	if e.overwritten[db] == nil {
		e.overwritten[db] = keySet{}
	}
	e.overwritten[db].add(key)
}

func (e expiredFields) warning() string {
	var keys Keys
	for _, key := range slices.SortedFunc(maps.Keys(e.hashes), dbKey.compare) {
		if e.overwritten[key.db].has([]byte(key.name)) {
			keys.add(key.db, []byte(key.name))
		}
	}
	if keys.Count == 0 {
		return ""
	}
	return fmt.Sprintf("warning: hashes (%d in total), such as %s, are overwritten without the fields whose former TTL has passed, even if that TTL has been extended or removed since",
		keys.Count, strings.Join(keys.Examples, ", "))
}

// compareFunctions warns about the function libraries of a temporary server that the cluster lacks or has replaced.
func (r *rewinder) compareFunctions(ctx context.Context, t redis.Target) error {
	conn, err := redis.Dial(ctx, t)
	if err != nil {
		return err
	}
	defer conn.Close()
	former, err := redis.Libraries(ctx, conn.Do)
	if len(former) > 0 {
		err = r.cluster.do(ctx, 0, func(conn *pipeline.Conn) error {
			current, err := redis.Libraries(ctx, conn.One)
			maps.DeleteFunc(former, func(name, code string) bool { return current[name] == code })
			return err
		})
	}
	state := "have been deleted or replaced since"
	if errors.As(err, new(*resp.ServerError)) { // a server is older than Redis 7, or the user may not list functions
		state, err = "could not be compared with the current ones", nil
	}
	if len(former) > 0 {
		r.past.warn(fmt.Sprintf("warning: a rewind does not restore functions, and these libraries %s: %s", state, strings.Join(slices.Sorted(maps.Keys(former)), ", ")))
	}
	return err
}
