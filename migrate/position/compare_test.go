package position

import (
	"math/rand/v2"
	"testing"
)

// TestCompareNeverProvesTheWrongOrder cuts generated replication streams at two points and stores each prefix as a
// snapshot or as an AOF.
func TestCompareNeverProvesTheWrongOrder(t *testing.T) {
	type point struct {
		offset, size, writes int64
		heartbeat            *Heartbeat
	}
	random, proofs := rand.New(rand.NewPCG(1, 2)), 0
	const rounds = 20000
	for range rounds {
		stream := []point{{}}
		for i := range 30 {
			p, n := stream[i], 21+random.Int64N(100)
			switch kind := random.IntN(10); {
			case kind == 0 || i == 0:
				lagging := stream[max(0, i-random.IntN(3))]
				p.heartbeat = &Heartbeat{Epoch: 1, ReplID: "h", Offset: p.offset,
					AOFs: map[string]AOF{"a": {Size: p.size, Offset: p.offset}, "b": {Size: lagging.size, Offset: lagging.offset}}}
				n = p.heartbeat.size()
				p.size += n
			case kind > 3: // the remaining kinds model PUBLISH
				p.size, p.writes = p.size+n, p.writes+1
			}
			p.offset += n
			stream = append(stream, p)
		}
		cut := func(addr string) (Copy, int64) {
			p := stream[1+random.IntN(len(stream)-1)]
			c := Copy{Addr: addr, Heartbeat: p.heartbeat, Keys: 1, Persistent: 1, ReplID: "h", Offset: p.offset}
			if random.IntN(3) > 0 {
				c.ReplID, c.Offset, c.Expired = "", 0, max(0, random.Int64N(12)-8)
				c.AOF = &AOF{Size: p.size + c.Expired*60}
			}
			return c, p.writes
		}
		a, aWrites := cut("a")
		b, bWrites := cut("b")
		order, proven := Compare(a, b)
		if reverse, _ := Compare(b, a); int(order)+int(reverse) != 2*int(Same) {
			t.Fatalf("%v, reversed %v: %+v, %+v", order, reverse, a, b)
		}
		if (Lineage{Heartbeat: a.Heartbeat, Exact: []Point{{a.ReplID, a.Offset}}}).Contains(b) && aWrites < bWrites {
			t.Fatalf("%d writes contain %d: %+v, %+v", aWrites, bWrites, a, b)
		}
		if proven {
			proofs++
			if order != Older && aWrites < bWrites || order != Newer && aWrites > bWrites {
				t.Fatalf("%v with %d and %d writes: %+v, %+v", order, aWrites, bWrites, a, b)
			}
		}
	}
	if proofs < rounds*3/4 {
		t.Errorf("only %d of %d orders were proven", proofs, rounds)
	}
}

func TestCompareWithoutOffsets(t *testing.T) {
	h := &Heartbeat{Origin: "c/1", Epoch: 5, ReplID: "h", Offset: 900}
	noisy := &Heartbeat{Epoch: 5, ReplID: "h", Offset: 900, Noisy: true, AOFs: map[string]AOF{"": {Size: 900, Base: 9, Offset: 900}}}
	for name, tc := range map[string]struct {
		a, b Copy
		want Order
	}{
		"no evidence, more keys":             {Copy{Keys: 9}, Copy{Keys: 1}, Unknown},
		"no evidence, as many keys":          {Copy{Keys: 9}, Copy{Keys: 9}, Unknown},
		"an offset ahead by WAIT's commands": {Copy{Heartbeat: noisy, ReplID: "h", Offset: 3000}, Copy{Heartbeat: noisy, AOF: &AOF{Size: 2500, Base: 9}}, Unknown},
		"empty":                              {Copy{}, Copy{Keys: 1}, Older},
		"before the first heartbeat":         {Copy{Keys: 9}, Copy{Keys: 1, Heartbeat: h}, Older},
		"promoted after the heartbeat":       {Copy{Promoted: 6}, Copy{Keys: 1, Heartbeat: h}, Newer},
		"later epoch, lower offset":          {Copy{Heartbeat: &Heartbeat{Origin: "c/1", Epoch: 6}}, Copy{Heartbeat: h}, Newer},
		"another group":                      {Copy{Heartbeat: &Heartbeat{Origin: "c/2", Epoch: 6}}, Copy{Heartbeat: h}, Unknown},
		"rewritten AOF, the other idle":      {Copy{Heartbeat: h, AOF: &AOF{}}, Copy{Heartbeat: h, ReplID: "h", Offset: 900 + h.size()}, Newer},
		"rewritten AOF, the other busy":      {Copy{Heartbeat: h, AOF: &AOF{}}, Copy{Heartbeat: h, ReplID: "h", Offset: 2000}, Unknown},
		"same heartbeat, other keys":         {Copy{Heartbeat: h, Persistent: 2}, Copy{Heartbeat: h, Persistent: 1}, Unknown},
	} {
		if got, _ := Compare(tc.a, tc.b); got != tc.want {
			t.Errorf("%s: got %v, want %v", name, got, tc.want)
		}
	}
}

// The master lacks the last 50 writes, but 300 expiries after its restart have made its AOF the longer one.
func TestExpiriesDoNotWin(t *testing.T) {
	h := &Heartbeat{Epoch: 5, ReplID: "h", Offset: 900, AOFs: map[string]AOF{"m": {Size: 900, Base: 9, Offset: 900}, "r": {Size: 900, Base: 9, Offset: 900}}}
	for name, tc := range map[string]struct {
		replicaWrites, masterKeys, replicaKeys int64
		want                                   Order
	}{
		"new keys":                {50, 100, 150, Older},
		"overwritten keys":        {50, 100, 100, Older},
		"the master has more":     {50, 160, 150, Newer},
		"the replica has no more": {0, 100, 100, Newer},
	} {
		master := Copy{Addr: "m", Heartbeat: h, Persistent: tc.masterKeys, Expired: 300, AOF: &AOF{Base: 9, Size: 900 + h.size() + 300*60}}
		replica := Copy{Addr: "r", Heartbeat: h, Persistent: tc.replicaKeys, AOF: &AOF{Base: 9, Size: 900 + h.size() + tc.replicaWrites*40}}
		if got, proven := Compare(master, replica); got != tc.want || proven {
			t.Errorf("%s: got %v, proven %v; want an estimate of %v", name, got, proven, tc.want)
		}
	}
}

// TestTailsOrderCopiesExactly cuts a stream of writes and heartbeats at two points. A rewrite may hide some writes of either copy.
func TestTailsOrderCopiesExactly(t *testing.T) {
	random := rand.New(rand.NewPCG(3, 4))
	for range 5000 {
		cut := func() (Copy, int64) {
			n := random.Int64N(30)
			tail := Tail{Heartbeat: &Heartbeat{Epoch: 1, ReplID: "h", Offset: 1000 * (1 + n/10)}, Writes: n % 10, Sum: uint32(n)}
			if tail.Partial = random.IntN(4) == 0; tail.Partial {
				tail.Writes = random.Int64N(tail.Writes + 1)
			}
			return Copy{Heartbeat: tail.Heartbeat, Expired: random.Int64N(9), Keys: random.Int64N(9)}.WithTail(*ParseTail(tail.String())), n
		}
		a, x := cut()
		b, y := cut()
		order, proven := Compare(a, b)
		if wrong := order != Older && x < y || order != Newer && x > y; proven && wrong || !a.Tail.Partial && !b.Tail.Partial && (!proven || x == y && order != Same) {
			t.Fatalf("%v, %v with %d and %d writes: %+v, %+v", order, proven, x, y, a.Tail, b.Tail)
		}
	}
}

// TestCopyFromBeforeTheFirstReplica checks a copy whose heartbeat has the master's earlier replication ID.
func TestCopyFromBeforeTheFirstReplica(t *testing.T) {
	own := &Heartbeat{Epoch: 7, ReplID: "first", At: 1000, AOFs: map[string]AOF{"m": {Size: 500, Base: 100}}}
	written := Heartbeat{Epoch: 7, ReplID: "second", At: 2000, Offset: 9000}
	for growth, want := range map[int64]bool{own.size(): true, 9000: false} {
		c := Copy{Addr: "m", Heartbeat: own, AOF: &AOF{Size: 500 + growth, Base: 100}}
		if got := c.Lacks(written); got != want {
			t.Errorf("with %d bytes after its heartbeat: got %v, want %v", growth, got, want)
		}
	}
}
