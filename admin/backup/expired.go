package backup

import (
	"bytes"
	"cmp"
	"context"
	"strconv"

	"codis/migrate/fence"
	"codis/migrate/redis"
	"codis/router/resp"
)

// This file finds the keys and hash fields that existed at a former time, but have expired since.

// readExpired makes a temporary server a master, and passes the selected keys that it expires to visit, in another goroutine, until the
// returned function is called. No command lists such keys, but a master announces each one as it deletes it.
func (r Rewinding) readExpired(ctx context.Context, t redis.Target, owned func(int, []byte) bool, visit func(page)) (func(context.Context) error, error) {
	const end = fence.Prefix + "end"
	events, err := resp.Dial(ctx, t.Options("", 0, 0))
	if err != nil {
		return nil, err
	}
	db := "[0-9]*"
	if r.DB != nil {
		db = strconv.Itoa(*r.DB)
	}
	conn, err := redis.Dial(ctx, t)
	if err != nil {
		events.Close()
		return nil, err
	}
	_, err = events.Pipeline(ctx, []string{"PSUBSCRIBE", "__keyspace@" + db + "__:" + cmp.Or(r.Match, "*")}, []string{"SUBSCRIBE", end})
	for _, command := range [][]string{{"CONFIG", "SET", "notify-keyspace-events", "Kxgh"}, {"REPLICAOF", "NO", "ONE"}} {
		if err == nil {
			_, err = conn.Do(ctx, command...)
		}
	}
	if err != nil {
		events.Close()
		conn.Close()
		return nil, err
	}
	done := make(chan error, 1)
	go func() { // the returned function waits for it
		var p page
		for {
			event, err := events.Receive(ctx)
			if err != nil || len(event.Array) != 4 { // a pmessage has four elements
				visit(p)
				done <- err
				return
			}
			number, key, _ := bytes.Cut(bytes.TrimPrefix(event.Array[2].Str, []byte("__keyspace@")), []byte("__:"))
			db, _ := strconv.Atoi(string(number))
			if db != p.db || len(p.values)+len(p.partial) == pageKeys {
				visit(p)
				p = page{db: db}
			}
			switch name := event.Array[3].Text(); {
			case name == "hexpired":
				p.partial = append(p.partial, string(key))
			case (name == "expired" || name == "del") && owned(db, key): // del follows a hash's last field
				p.values = append(p.values, value{key: bytes.Clone(key), expired: true})
			}
		}
	}()
	return func(ctx context.Context) error {
		defer events.Close()
		defer conn.Close()
		if _, err := conn.Do(ctx, "PUBLISH", end, ""); err != nil {
			events.Close()
		}
		return <-done
	}, nil
}

// markExpiredFields marks the hashes of a page whose fields have all or partly expired. DUMP and HLEN include such fields until the server
// has noticed, and HKEYS does not.
func markExpiredFields(ctx context.Context, t redis.Target, p *page) error {
	const firstType, lastType = 22, 25 // the RDB types of hashes with field TTLs
	commands, indexes := [][]string{{"SELECT", strconv.Itoa(p.db)}}, []int(nil)
	for i, v := range p.values {
		if !v.isString && len(v.payload) > 0 && v.payload[0] >= firstType && v.payload[0] <= lastType {
			commands, indexes = append(commands, []string{"HLEN", string(v.key)}, []string{"HKEYS", string(v.key)}), append(indexes, i)
		}
	}
	if indexes == nil {
		return nil
	}
	conn, err := redis.Dial(ctx, t)
	if err != nil {
		return err
	}
	defer conn.Close()
	replies, err := conn.Pipeline(ctx, commands...)
	for n := 2; n < len(replies); n += 2 {
		v, stored, live := &p.values[indexes[n/2-1]], replies[n-1].Int, replies[n]
		if v.expired = live.Err() == nil && len(live.Array) == 0; int64(len(live.Array)) < stored {
			p.partial = append(p.partial, string(v.key))
		}
	}
	return err
}
