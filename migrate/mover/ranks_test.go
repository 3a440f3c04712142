package mover

import "testing"

// TestInnerRangesWithoutDump checks that removals in the middle of a sorted set do not restart its copy at the cutover.
func TestInnerRangesWithoutDump(t *testing.T) {
	t.Parallel()
	b := newBigKey(t, 20000, "'ZADD',KEYS[1],0,i")
	b.m.use(Format{NoDump: "the versions differ"})
	b.check(b.m.Run(t.Context()))
	b.write("ZREMRANGEBYRANK @ 10000 10000", "ZREMRANGEBYLEX @ [3 (4", "ZADD @ 0 35x", "ZREMRANGEBYRANK @ -900 -700", "ZPOPMIN @ 300")
	b.check(b.m.CatchUp(t.Context()))
	b.write("ZREMRANGEBYRANK @ 5000 5002", "ZREMRANGEBYLEX @ [777 (778")
	b.finish()
}
