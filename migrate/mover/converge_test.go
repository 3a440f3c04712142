package mover

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strconv"
	"strings"
	"testing"
	"time"

	"codis/migrate/internal/catchup"
	"codis/migrate/stream"
	"codis/router/resp/resptest"
)

func needsRedis88(t *testing.T) {
	if v := resptest.ServerVersion(t); v.Product != "Redis" || !v.AtLeast(8, 8) {
		t.Skipf("needs Redis 8.8, found %s", v)
	}
}

// TestReplaysAnyType checks that types and commands missing from the command table leave no work for the cutover.
func TestReplaysAnyType(t *testing.T) {
	resptest.EveryServer(t)
	t.Parallel()
	needsRedis88(t)
	for fill, write := range map[string]string{"'ARSET',KEYS[1],i,redis.sha1hex(i)": "ARSET @ 7 x", "'VADD',KEYS[1],'VALUES',2,i,7,i": "VREM @ 7"} {
		b := newBigKey(t, 1000, fill)
		b.check(b.m.Run(t.Context()))
		b.write(write)
		before := b.bytes
		b.check(b.m.Finish(t.Context(), time.Now().Add(resptest.Patience)))
		if !maps.Equal(describe(t, b.to), describe(t, b.shadow)) || b.bytes-before > 100 {
			t.Errorf("%s: the copy differs, or the cutover copied too much: %d bytes", write, b.bytes-before)
		}
	}
}

// TestFieldDoesNotExpireOnTarget lets a field's TTL elapse before the command that removed it reaches the target (SAFETY K5).
func TestFieldDoesNotExpireOnTarget(t *testing.T) {
	resptest.EveryServer(t)
	t.Parallel()
	needsRedis88(t)
	b := newBigKey(t, 900, "'HSET',KEYS[1],i,redis.sha1hex(i)")
	b.check(b.m.Run(t.Context()))
	at := time.Now().Add(200 * time.Millisecond)
	b.do(b.from, "HSET "+b.name+" n 5", fmt.Sprintf("HPEXPIREAT %s %d FIELDS 1 n", b.name, at.UnixMilli()), "HPERSIST "+b.name+" FIELDS 1 n", "HINCRBY "+b.name+" n 1")
	time.Sleep(time.Until(at)) // lets the field's original TTL elapse
	b.check(b.m.Finish(t.Context(), time.Now().Add(resptest.Patience)))
	if !maps.Equal(describe(t, b.to), describe(t, b.from)) {
		t.Error("the copy differs")
	}
}

// TestEvictionDuringReplayIsDetected replays a write that would recreate an evicted copy with the right length (SAFETY K1).
func TestEvictionDuringReplayIsDetected(t *testing.T) {
	t.Parallel()
	b := newBigKey(t, 5, "'APPEND',KEYS[1],string.rep('x',1000000)")
	b.check(b.m.Run(t.Context()))
	b.do(b.to, "DEL "+b.name)
	b.write("SETRANGE @ 5000000 y")
	b.check(b.m.CatchUp(t.Context()))
	b.finish()
}

func TestCutoverUpdatesAllHotKeysInOneTransaction(t *testing.T) {
	t.Parallel()
	b := newBigKey(t, 100, "'HSET','{'..KEYS[1]..'}'..i,'f',string.rep('x',20000)")
	b.check(b.m.Run(t.Context()))
	for i := range 100 {
		b.write(fmt.Sprintf("HINCRBY {@}%d n 1", i+1))
	}
	b.do(b.to, "CONFIG RESETSTAT")
	b.finish()
	if stats := b.do(b.to, "INFO commandstats").Text(); !strings.Contains(stats, "cmdstat_exec:calls=1,") {
		t.Errorf("want one transaction: %s", stats)
	}
}

func TestConstantlyReplacedKeyIsLeftForTheCutover(t *testing.T) {
	t.Parallel()
	b := newBigKey(t, 1, "'SETRANGE',KEYS[1],5000000,'x'")
	b.m.cfg.Wait = func(context.Context, int, int64) error {
		if c := b.m.dirty.chunked()[dbKey{0, b.name}]; c != nil && c.Err() == nil {
			b.write("SET @ new", "SETRANGE @ 5000000 y")
		}
		return nil
	}
	b.check(b.m.Run(t.Context()))
	b.check(b.m.Finish(t.Context(), time.Now().Add(resptest.Patience)))
	b.finish()
}

func TestOnlyKeyProblemsAreKeyErrors(t *testing.T) {
	t.Parallel()
	for remedy, breakTarget := range map[string]func(*bigKey){
		"proto-max-bulk-len": func(b *bigKey) { b.m.format.limits.argument.bytes = 1000 },
		"OOM":                func(b *bigKey) { b.check(b.m.mark(t.Context(), 0)); b.do(b.to, "CONFIG SET maxmemory 1") },
	} {
		b := newBigKey(t, 1, "'SETRANGE',KEYS[1],5000000,'x'")
		breakTarget(b)
		err := b.m.Run(t.Context())
		if errors.As(err, new(*KeyError)) == (remedy == "OOM") || !strings.Contains(fmt.Sprint(err), remedy) {
			t.Errorf("%s: %v", remedy, err)
		}
	}
}

// TestMemoryIsBounded sends writes while no round runs, as in a paused job.
func TestMemoryIsBounded(t *testing.T) {
	t.Parallel()
	b := newBigKey(t, 3000, "'HSET',KEYS[1],i,i")
	b.check(b.m.Run(t.Context()))
	large := strings.Repeat("x", 1<<20)
	for i := range 60 {
		b.c.do("HSET", b.name, "f", large+strconv.Itoa(i))
		b.write()
		if n := b.m.dirty.replays[0].Backlog(); n > maxBacklog+backlogStep {
			t.Fatalf("the backlog has %d bytes", n)
		}
	}
	b.check(b.m.CatchUp(t.Context()))
	b.finish()

	for i := range catchup.MaxBytes >> 20 {
		b.m.dirty.written(stream.Write{Key: fmt.Appendf(nil, "{%s}%s%d", b.name, large, i)})
	}
	if names, _ := b.m.dirty.keys.Take(); len(names) > 0 {
		t.Error("the dirty set was kept")
	}
	resptest.WantError(t, b.m.Finish(t.Context(), time.Now().Add(resptest.Patience)), ErrAgain)
}

// TestBacklogDuringChunks checks that a hot key's backlog does not overflow during the slow copy of another key.
func TestBacklogDuringChunks(t *testing.T) {
	t.Parallel()
	b := newBigKey(t, 3000, "'HSET',KEYS[1],i,i")
	b.check(b.m.Run(t.Context()))
	b.c.do("EVAL", "for i=1,15000 do redis.call('SADD',KEYS[1],i) end", "1", "{"+b.name+"}slow")
	b.write()
	left, large := 60, strings.Repeat("x", 1<<20)
	b.m.cfg.Wait = func(_ context.Context, _ int, bytes int64) error {
		if left > 0 && bytes < 1<<20 {
			left--
			b.write("HSET @ f " + large)
		}
		return nil
	}
	b.do(b.from, "CONFIG RESETSTAT")
	b.check(b.m.CatchUp(t.Context()))
	if strings.Contains(b.do(b.from, "INFO commandstats").Text(), "hscan") {
		t.Error("the hot key was copied again")
	}
	b.finish()
}

// TestPrecopyIsRepeatedOnlyAfterAWrite copies a large key before the cutover from a source without a stream (SAFETY K7).
func TestPrecopyIsRepeatedOnlyAfterAWrite(t *testing.T) {
	t.Parallel()
	for _, write := range []string{"LLEN @", "LSET @ 7 x", "DEL @"} {
		b := newBigKey(t, 3000, "'RPUSH',KEYS[1],i")
		b.m.follower.Close()
		b.m.follower = nil
		b.m.dirty.keys.Take()
		b.check(b.m.Run(t.Context()))
		b.write(write)
		before := b.bytes
		b.check(b.m.Finish(t.Context(), time.Now().Add(resptest.Patience)))
		if write == "LLEN @" && b.bytes > before {
			t.Errorf("%d bytes of an idle key were copied during the cutover", b.bytes-before)
		}
		resptest.WantError(t, b.m.Finish(t.Context(), time.Now().Add(resptest.Patience)), ErrAgain)
		b.check(b.m.Unlink(t.Context()))
		b.compare()
	}
}
