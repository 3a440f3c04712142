package redis

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"strconv"

	"codis/router/resp"
)

// Do sends a command and returns its reply, like resp.Client.Do. An error reply is returned as an error.
type Do = func(ctx context.Context, args ...string) (resp.Reply, error)

// Cursor is a position in a SCAN of one database. The zero value is the start. It is valid only for one server process.
type Cursor string

// Next returns the next page of key names and advances the cursor, unless it fails. After the last page, the cursor is zero again.
func (c *Cursor) Next(ctx context.Context, do Do, count int, options ...string) ([][]byte, error) {
	r, err := do(ctx, append([]string{"SCAN", cmp.Or(string(*c), "0"), "COUNT", strconv.Itoa(count)}, options...)...)
	if err != nil {
		return nil, err
	}
	if len(r.Array) != 2 || r.Array[0].Text() == "" {
		return nil, fmt.Errorf("SCAN returned %s instead of a cursor and keys: %w", r.Kind, resp.ErrProtocol)
	}
	if *c = Cursor(r.Array[0].Text()); *c == "0" {
		*c = ""
	}
	keys := make([][]byte, len(r.Array[1].Array))
	for i := range keys {
		keys[i] = r.Array[1].Array[i].Str
	}
	return keys, nil
}

// Scan iterates over the key names of the selected database, in pages of about count. Every key that exists throughout the scan
// is returned, some possibly twice. Iteration stops after an error.
func Scan(ctx context.Context, do Do, count int, options ...string) iter.Seq2[[][]byte, error] {
	return func(yield func([][]byte, error) bool) {
		for cursor := Cursor(""); ; {
			keys, err := cursor.Next(ctx, do, count, options...)
			if !yield(keys, err) || err != nil || cursor == "" {
				return
			}
		}
	}
}
