package mover

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"codis/migrate/fence"
	"codis/router/resp/resptest"
)

// bigKey steps a mover through the copy of one key, which counts as big above 1,000 elements.
type bigKey struct {
	*trial
	m    *Mover
	c    mirroredClient
	name string
	// bytes counts the data sent to the target.
	bytes int64
}

// newBigKey opens a mover and then runs a command n times on the source, with i counting from 1.
func newBigKey(t *testing.T, n int, call string) *bigKey {
	b := &bigKey{trial: newTrial(t)}
	b.c, b.name = b.client(), b.tags(1)[0]
	cfg := b.config()
	cfg.Limits = func() Limits {
		return Limits{Keys: 300, Bytes: 1 << 20, Big: fence.Limits{Bytes: 64 << 20, Elements: 1000}}
	}
	cfg.Copied = func(_ int, bytes int64) { b.bytes += bytes }
	b.m = mustOpen(t, cfg)
	b.c.do("EVAL", fmt.Sprintf("for i=1,%d do redis.call(%s) end", n, call), "1", b.name)
	b.write()
	return b
}

func (b *bigKey) check(err error) {
	b.tb.Helper()
	if err != nil {
		b.tb.Fatal(err)
	}
}

// write runs commands, in which @ is the key, and waits until the mover has received them.
func (b *bigKey) write(lines ...string) {
	for _, line := range lines {
		b.c.do(strings.Fields(strings.ReplaceAll(line, "@", b.name))...)
	}
	b.check(b.m.reach(b.tb.Context()))
}

// finish checks that the first cutover succeeds with little to copy, and that the key is intact.
func (b *bigKey) finish() {
	b.tb.Helper()
	before := b.bytes
	b.check(b.m.Finish(b.tb.Context(), time.Now().Add(resptest.Patience)))
	if b.bytes-before > 4096 {
		b.tb.Errorf("%d bytes were copied during the cutover", b.bytes-before)
	}
	b.check(b.m.Unlink(b.tb.Context()))
	b.compare()
}

// TestBigKeysConverge checks that a key that is written between all rounds still leaves little work for the cutover.
func TestBigKeysConverge(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	resptest.Needs(t, 7, 0)
	for name, tc := range map[string]struct {
		n                  int
		fill, setup, write string
	}{
		"LREM":                     {3000, "'RPUSH',KEYS[1],i", "PING", "LREM @ 1 %d"},
		"LINSERT":                  {3000, "'RPUSH',KEYS[1],i", "PING", "LINSERT @ AFTER %d x"},
		"ZREMRANGEBYSCORE":         {3000, "'ZADD',KEYS[1],i,i", "PING", "ZREMRANGEBYSCORE @ 0 %d"},
		"ZREMRANGEBYRANK":          {3000, "'ZADD',KEYS[1],i,i", "PING", "ZREMRANGEBYRANK @ 1500 150%d"},
		"SMOVE":                    {3000, "'SADD',KEYS[1],i", "SADD {@}b a1 a2 a3 a9", "SMOVE {@}b @ a%d;SMOVE @ {@}b %[1]d"},
		"LMOVE and LREM":           {9000, "'RPUSH',KEYS[1],i,redis.sha1hex(i)", "PING", "RPUSH {@}b x;LMOVE {@}b @ LEFT LEFT;LREM @ -1 %d"},
		"BITFIELD":                 {5, "'APPEND',KEYS[1],string.rep('x',1000000)", "PING", "BITFIELD @ INCRBY u8 #%d0000 1"},
		"a TTL":                    {3000, "'SADD',KEYS[1],i", "PING", "PEXPIREAT @ 900000000000%d;SREM @ %[1]d"},
		"a hash below the limits":  {500, "'HSET',KEYS[1],i,string.rep(redis.sha1hex(i),60)", "PING", "HINCRBY @ n %d"},
		"an idle stream of 1 KB":   {3000, "'XADD',KEYS[1],i..'-1','f',string.rep('x',1024)", "PING", "ECHO %d"},
		"a stream, mostly pending": {3000, "'XADD',KEYS[1],i..'-1','f','v'", "XGROUP CREATE @ g 0;XREADGROUP GROUP g c COUNT 2900 STREAMS @ >", "XACK @ g %d-1;XREADGROUP GROUP g d COUNT 1 STREAMS @ >"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := newBigKey(t, tc.n, tc.fill)
			b.write(strings.Split(tc.setup, ";")...)
			b.check(b.m.Run(t.Context()))
			for i := range 5 {
				b.write(strings.Split(fmt.Sprintf(tc.write, i+1), ";")...)
				b.check(b.m.CatchUp(t.Context()))
				b.check(b.m.CatchUp(t.Context())) // a key this small may be left for the cutover
			}
			b.write(strings.Split(fmt.Sprintf(tc.write, 9), ";")...)
			b.do(b.from, "CONFIG RESETSTAT")
			b.finish()
			if strings.Contains(b.do(b.from, "INFO commandstats").Text(), "xpending") {
				t.Error("pending entries were copied during the cutover")
			}
		})
	}
}

// TestRereadKeyDropsItsChunkState shrinks a chunked list so that a second scan copies it whole. The old chunk state must not be
// applied to that copy, although the lengths match (SAFETY K3).
func TestRereadKeyDropsItsChunkState(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 7, 0)
	b := newBigKey(t, 1010, "'RPUSH',KEYS[1],i")
	b.m.dirty.history = map[dbKey]history{{0, b.name}: {chunks: true}}
	b.check(b.m.Run(t.Context()))
	b.write("LPOP @ 3", "RPUSH @ a b c")
	b.m.cfg.Limits = func() Limits { return defaults }
	b.check(b.m.Run(t.Context()))
	b.finish()
}

// TestStreamKeepsIdempotentProducers checks that XADD IDMP state from before and during the copy survives (SAFETY K4).
func TestStreamKeepsIdempotentProducers(t *testing.T) {
	resptest.EveryServer(t)
	t.Parallel()
	needsRedis88(t)
	b := newBigKey(t, 3000, "'XADD',KEYS[1],i..'-1','f','v'")
	add := func(s *resptest.Server, id string) string {
		return b.do(s, "XADD "+b.name+" MAXLEN 9000 "+id+" * f v").Text()
	}
	before := add(b.from, "IDMP p before")
	b.write()
	b.check(b.m.Run(t.Context()))
	b.check(b.m.CatchUp(t.Context()))
	during, auto, copied := add(b.from, "IDMP p during"), add(b.from, "IDMPAUTO p"), b.bytes
	b.check(b.m.Finish(t.Context(), time.Now().Add(resptest.Patience)))
	if b.bytes-copied > 4096 {
		t.Error("the writes were not replayed")
	}
	if add(b.to, "IDMPAUTO p") != auto || add(b.to, "IDMP p before") != before || add(b.to, "IDMP p during") != during {
		t.Error("the target has accepted a duplicate")
	}
}

// TestReplayUnderLoad runs random writes concurrently with snapshots and rounds, and compares the target with a reference server.
func TestReplayUnderLoad(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	resptest.Needs(t, 7, 0)
	for fill, writes := range map[string][]string{
		"'RPUSH',KEYS[1],i":              {"LREM @ 1 #", "LINSERT @ BEFORE # x", "LSET @ 7 #", "RPUSH @ #", "LPUSH @ #", "RPOP @", "PEXPIRE @ 9000000;PERSIST @"},
		"'ZADD',KEYS[1],i,i":             {"ZREMRANGEBYSCORE @ # #", "ZREMRANGEBYRANK @ 5 5", "ZINCRBY @ 0.1 #", "ZADD @ # n# 1 m#", "ZPOPMAX @"},
		"'XADD',KEYS[1],i..'-1','f','v'": {"XGROUP CREATE @ g 0;XREADGROUP GROUP g c COUNT 1500 STREAMS @ >", "XACK @ g #-1", "XDEL @ #-1", "XADD @ 9999-* f #", "XCLAIM @ g d 0 #-1"},
	} {
		t.Run(fill, func(t *testing.T) {
			t.Parallel()
			b, random := newBigKey(t, 3000, fill), rand.New(rand.NewPCG(1, 2))
			b.m.dirty.history = map[dbKey]history{{0, b.name}: {snapshot: true}}
			var load sync.WaitGroup
			var done atomic.Bool
			load.Go(func() {
				defer done.Store(true)
				for range 400 {
					lines := strings.NewReplacer("@", b.name, "#", fmt.Sprint(random.IntN(3000))).Replace(writes[random.IntN(len(writes))])
					for line := range strings.SplitSeq(lines, ";") {
						b.c.do(strings.Fields(line)...)
					}
				}
			})
			defer load.Wait()
			for last := false; !last; {
				last = done.Load()
				b.check(b.m.reach(t.Context()))
				if err := b.m.CatchUp(t.Context()); !errors.Is(err, ErrBusy) {
					b.check(err)
				}
			}
			b.finish()
		})
	}
}
