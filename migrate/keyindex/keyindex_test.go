package keyindex

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"testing"

	"codis/migrate/mover"
	"codis/migrate/pipeline"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// TestListsWhatAScanFinds compares the index with SCAN after writes, an interrupted listing, and each way of losing the index.
func TestListsWhatAScanFinds(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	for name, test := range map[string]struct {
		event func(*testing.T, *resptest.Server, *Index)
		lost  bool
	}{
		"nothing":      {func(*testing.T, *resptest.Server, *Index) {}, false},
		"swapdb":       {func(t *testing.T, s *resptest.Server, _ *Index) { s.Do(t, "SWAPDB", "0", "7") }, true},
		"disconnected": {func(t *testing.T, s *resptest.Server, _ *Index) { s.Do(t, "CLIENT", "KILL", "TYPE", "slave") }, true},
		"corrupt":      {func(_ *testing.T, _ *resptest.Server, x *Index) { _, _ = x.file.file.WriteAt([]byte("?"), 9) }, true},
		"disk error":   {func(_ *testing.T, _ *resptest.Server, x *Index) { _ = x.file.file.Close() }, true},
		"outgrown":     {func(_ *testing.T, _ *resptest.Server, x *Index) { x.mu.Lock(); x.credit = 0; x.mu.Unlock() }, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := resptest.StartRedis(t, "--enable-debug-command", "yes")
			s.Do(t, "DEBUG", "POPULATE", "5000")
			s.Do(t, "DEBUG", "POPULATE", "5000", "{big}")
			cfg := Config{Source: resp.ClientOptions{Addr: s.Addr, Timeout: resptest.Patience}, Dir: t.TempDir()}
			var halves [2]Slots
			for slot := range topology.SlotCount {
				cfg.Slots[slot], halves[slot%2][slot] = true, true
			}
			x, err := Open(t.Context(), cfg)
			if err != nil {
				t.Fatal(err)
			}
			defer x.Close()
			c, err := pipeline.Dial(t.Context(), cfg.Source)
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			stop := errors.New("stop")
			if err := x.Keys(&cfg.Slots)(t.Context(), c, func(db pipeline.Database, _ [][]byte) error {
				if x.file.size == 0 {
					return nil
				}
				return stop
			}); !errors.Is(err, stop) {
				t.Fatal(err)
			}
			test.event(t, s, x)
			s.Do(t, "EVAL", `for i=1,3000 do redis.call('SELECT',i%3) redis.call('SET','{big}\r\n'..i,1) redis.call('SET','key:'..i,1)
				redis.call('SET','moved'..i,1) redis.call('MOVE','moved'..i,5) end redis.call('SET','',1)`, "0")
			names := func(list mover.Lister) map[string]bool {
				found := map[string]bool{}
				if err := list(t.Context(), c, func(db pipeline.Database, names [][]byte) error {
					for _, name := range names {
						found[fmt.Sprintf("%d %s", db.Number, name)] = true
					}
					return nil
				}); err != nil {
					t.Fatal(err)
				}
				return found
			}
			for i := range halves {
				if got, want := names(x.Keys(&halves[i])), names(mover.Scan(mover.InSlots(nil, &halves[i]))); !maps.Equal(got, want) {
					t.Errorf("listed %d keys, SCAN found %d", len(got), len(want))
				}
			}
			if err := x.Err(); (err != nil) != test.lost {
				t.Errorf("Err() = %v", err)
			}
			if files, _ := os.ReadDir(cfg.Dir); len(files) > 0 {
				t.Errorf("a crash would leave %v", files)
			}
		})
	}
}
