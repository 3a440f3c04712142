package mover

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"codis/migrate/fence"
	"codis/migrate/internal/catchup"
	"codis/migrate/parts"
	"codis/router/resp/resptest"
)

// TestFindsLargeKeys checks that a key counts as large even if MEMORY USAGE does not sample its large elements.
func TestFindsLargeKeys(t *testing.T) {
	t.Parallel()
	trial := newTrial(t)
	tags := trial.tags(204)[200:] // trial.copied writes the first 200
	for i, fill := range []string{
		"for i=1,20000 do redis.call('HSET',KEYS[1],i,i) end for i=1,20 do redis.call('HSET',KEYS[1],'large'..i,string.rep('x',100000)) end",
		"for i=1,600 do redis.call('RPUSH',KEYS[1],i) end for i=1,20 do redis.call('RPUSH',KEYS[1],string.rep('x',100000)) end",
		"redis.call('SET',KEYS[1],string.rep('x',2000000))",
		"for i=1,20000 do redis.call('SADD',KEYS[1],i) end", // not large
	} {
		trial.from.Do(t, "EVAL", fill, "1", tags[i])
	}
	limits := defaults
	limits.Big = fence.Limits{Bytes: 1900 << 10, Elements: 100_000}
	m := trial.copied(func(cfg *Config) { cfg.Limits = func() Limits { return limits } })
	for i, tag := range tags {
		if found := slices.ContainsFunc(m.dirty.tracked()[0], func(k parts.Key) bool { return k.Name == tag && k.Chunked }); found != (i < 3) {
			t.Errorf("key %d: is large: %v", i, found)
		}
	}
}

// TestKeepsFrequency checks that keys keep their LFU counters when both servers use an LFU policy.
func TestKeepsFrequency(t *testing.T) {
	t.Parallel()
	trial := newTrial(t, "--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lfu")
	tag := trial.tags(1)[0]
	script := "redis.call('SET',KEYS[1],'v') redis.call('RESTORE',KEYS[1],0,redis.call('DUMP',KEYS[1]),'REPLACE','FREQ',200)"
	trial.from.Do(t, "EVAL", script, "1", tag)
	if err := trial.move(); err != nil {
		t.Fatal(err)
	}
	if n := trial.do(trial.to, "OBJECT FREQ "+tag).Int; n < 190 {
		t.Errorf("the frequency is %d", n)
	}
}

// TestEvictedMarkerTriggersRecopy deletes the marker, as an allkeys policy could. Detection cannot rely on WATCH, which ignores
// evictions before Redis 6.
func TestEvictedMarkerTriggersRecopy(t *testing.T) {
	t.Parallel()
	trial := newTrial(t)
	m := trial.copied(func(*Config) {})
	if n := trial.do(trial.to, "DEL "+m.cfg.Mark+" "+trial.tags(2)[1]).Int; n != 2 {
		t.Fatalf("deleted %d of the mark and a copy", n)
	}
	trial.do(trial.from, fmt.Sprintf("SET %s new", trial.tags(1)[0]))
	err := m.Finish(t.Context(), time.Now().Add(resptest.Patience))
	if got := trial.do(trial.to, "MGET "+strings.Join(trial.tags(2), " ")).Strings(); err != nil || fmt.Sprint(got) != "[new 1]" {
		t.Errorf("the target has %q: %v", got, err)
	}
}

func TestRoundsThatDoNotShrinkReturnErrBusy(t *testing.T) {
	t.Parallel()
	trial := newTrial(t)
	tags, c := trial.tags(1000), trial.from.Client(t)
	writes := make([][]string, len(tags))
	for i, tag := range tags {
		writes[i] = []string{"INCR", tag}
	}
	cfg := trial.config()
	var m *Mover
	cfg.Wait = func(ctx context.Context, _ int, _ int64) error { // rewrite all keys during every round
		time.Sleep(2 * catchup.ShortRound) // exceed the threshold for returning ErrBusy
		if _, err := c.Pipeline(ctx, writes...); err != nil {
			return err
		}
		resptest.WaitFor(t, "the mover to record the writes", func() bool {
			n, _ := m.dirty.keys.Size()
			return n == len(tags)
		})
		return nil
	}
	m = mustOpen(t, cfg)
	if _, err := c.Pipeline(t.Context(), writes...); err != nil {
		t.Fatal(err)
	}
	resptest.WantError(t, m.Run(t.Context()), ErrBusy)
}

// TestAllowExtendsTheCutoverBudget checks that a large key that is recreated after the first pass is copied during the cutover only
// within the allowance.
func TestAllowExtendsTheCutoverBudget(t *testing.T) {
	t.Parallel()
	trial := newTrial(t)
	limits := defaults
	limits.Big = fence.Limits{Bytes: 1 << 20, Elements: 100}
	m := trial.copied(func(cfg *Config) { cfg.Limits = func() Limits { return limits } })
	tag := trial.tags(1)[0]
	trial.from.Do(t, "EVAL", "redis.call('DEL',KEYS[1]) for i=1,1000 do redis.call('RPUSH',KEYS[1],string.rep('x',10000)) end", "1", tag)
	resptest.WantError(t, m.Finish(t.Context(), time.Now().Add(resptest.Patience)), ErrLater)
	m.Allow(32 << 20)
	if err := m.Finish(t.Context(), time.Now().Add(resptest.Patience)); err != nil {
		t.Fatal(err)
	}
	if n := trial.do(trial.to, "LLEN "+tag).Int; n != 1000 {
		t.Errorf("the copy has %d elements", n)
	}
}
