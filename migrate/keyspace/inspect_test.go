package keyspace

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"codis/migrate/fence"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// deadlineContext reports DeadlineExceeded when it is cancelled.
type deadlineContext struct{ context.Context }

func (d deadlineContext) Err() error {
	if d.Context.Err() == nil {
		return nil
	}
	return context.DeadlineExceeded
}

func TestInspectStopsAtKeyLimitOrDeadline(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	c := s.Client(t)
	var cmds [][]string
	var want int64
	place := func(slot int) Place {
		if slot < topology.SlotCount/2 {
			return PlaceOwn
		}
		return PlaceForeign
	}
	for _, db := range []string{"0", "5"} {
		cmds = append(cmds, []string{"SELECT", db})
		if db == "0" {
			cmds = append(cmds, []string{"SET", fence.GroupKey, "5"}) // reserved keys belong to no slot
		}
		for i := range 1500 {
			key := fmt.Sprintf("key:%d\x00%s", i, db)
			if place(topology.SlotOf([]byte(key))) == PlaceForeign {
				want++
			}
			cmds = append(cmds, []string{"SET", key, "v"})
		}
	}
	if _, err := c.Pipeline(t.Context(), cmds...); err != nil {
		t.Fatal(err)
	}

	t.Run("all", func(t *testing.T) {
		got, err := Inspect(t.Context(), Question{Target: s.target, Place: place})
		if err != nil || got.Foreign.Keys != want || got.Keys != 3000 || got.Partial || got.Foreign.Example == "" {
			t.Errorf("got %+v, %v, want %d of 3000", got, err, want)
		}
	})
	t.Run("none", func(t *testing.T) {
		got, err := Inspect(t.Context(), Question{Target: s.target, Place: func(int) Place { return PlaceOwn }})
		if err != nil || got.Foreign.Keys != 0 || got.Foreign.Example != "" {
			t.Errorf("got %+v, %v", got, err)
		}
	})
	t.Run("capped", func(t *testing.T) {
		got, err := Inspect(t.Context(), Question{Target: s.target, Place: place, MaxKeys: 100})
		if err != nil || !got.Partial || got.Keys < 100 || got.Keys >= 1500 {
			t.Errorf("got %+v, %v, want it to stop early", got, err)
		}
	})
	t.Run("deadline", func(t *testing.T) {
		ctx, cancel := context.WithCancelCause(t.Context())
		defer cancel(nil)
		late := func(int) Place { cancel(context.DeadlineExceeded); return PlaceForeign }
		got, err := Inspect(deadlineContext{ctx}, Question{Target: s.target, Place: late, MaxKeys: 1 << 20})
		if err != nil || !got.Partial || got.Foreign.Keys == 0 {
			t.Errorf("got %+v, %v, want what was counted until then", got, err)
		}
	})
	t.Run("cancelled", func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		_, err := Inspect(ctx, Question{Target: s.target, Place: func(int) Place { cancel(); return PlaceForeign }})
		resptest.WantError(t, err, redis.ErrUnreachable, "cancelled")
	})
	t.Run("denied", func(t *testing.T) {
		s.Do(t, "ACL", "SETUSER", "noscan", "on", ">pw", "~*", "+@all", "-scan")
		_, err := Inspect(t.Context(), Question{Target: redis.Target{Addr: s.Addr, Auth: topology.Credentials{User: "noscan", Password: "pw"}}, Place: place})
		resptest.WantError(t, err, redis.ErrPermission, "scan")
	})
}

func TestQuoteKey(t *testing.T) {
	for _, tc := range []struct{ key, want string }{
		{"user:1", `"user:1"`},
		{"a\r\nb\x00\xff", `"a\r\nb\x00\xff"`},
		{strings.Repeat("k", 64), `"` + strings.Repeat("k", 64) + `"`},
		{strings.Repeat("k", 65), `"` + strings.Repeat("k", 64) + `"...`},
	} {
		if got := quoteKey([]byte(tc.key)); got != tc.want {
			t.Errorf("got %s, want %s", got, tc.want)
		}
	}
}
