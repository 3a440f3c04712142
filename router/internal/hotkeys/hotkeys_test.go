package hotkeys

import (
	"bytes"
	"math"
	"math/rand/v2"
	"strconv"
	"testing"
	"time"

	"codis/raftstore/topology"
)

const second = int64(time.Second)

func newTestCache() *Cache {
	c := NewCache(0, new(uint64))
	c.Limit, c.Threshold = 4096, 10*sampling
	return c
}

// heat reads a key until it is hot. Sampling is random, but no gap exceeds twice the mean.
func heat(t *testing.T, c *Cache, name string) *Key {
	t.Helper()
	for range 4 * c.Threshold {
		if k := c.Find(0, []byte(name), 0); k != nil {
			return k
		}
	}
	t.Fatalf("%s did not become hot", name)
	return nil
}

func store(c *Cache, k *Key, frame string, value []byte) {
	c.Store(k, &Reply{Request: Request{0, frame}, Bytes: value, Until: second})
}

func TestKeysHeatUpAndCoolDown(t *testing.T) {
	t.Parallel()
	c := newTestCache()
	for i := range 10_000 {
		if c.Find(0, []byte(strconv.Itoa(i)), 0) != nil {
			t.Fatalf("key %d is hot after one read", i)
		}
	}
	c.Tick(second)
	heat(t, c, "k")
	if c.Find(1, []byte("k"), 0) != nil {
		t.Error("the key is also hot in another database")
	}
	c.Tick(2 * second)
	for i, reads := range []int{c.Threshold / hysteresis, c.Threshold/hysteresis - 1} {
		for range reads {
			c.Find(0, []byte("k"), 0)
		}
		if c.Tick(int64(3+i) * second); len(c.Keys) != 1-i {
			t.Errorf("%d hot keys after a second with %d reads, want %d", len(c.Keys), reads, 1-i)
		}
	}
}

func TestReplyIsServedOnlyWhileValid(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name   string
		event  func(*Cache, *Key)
		served bool
	}{
		{"no event", func(*Cache, *Key) {}, true},
		{"another database is written", func(c *Cache, _ *Key) { c.InvalidateName(1, []byte("k")) }, true},
		{"revalidated before expiry", func(c *Cache, k *Key) { c.Validate(k, 49*int64(time.Millisecond), 1) }, true},
		{"revalidated at expiry", func(c *Cache, k *Key) { c.Validate(k, 50*int64(time.Millisecond), -1) }, false},
		{"invalidated", func(c *Cache, _ *Key) { c.InvalidateName(0, []byte("k")) }, false},
		{"late reply after an invalidation", func(c *Cache, k *Key) { c.InvalidateAll(); store(c, k, "GET", []byte("v")) }, false},
	} {
		c := newTestCache()
		k, buffer := heat(t, c, "k"), []byte("v")
		if c.Validate(k, 0, 50); k.ValidUntil != int64(MaxStaleness) {
			t.Errorf("valid until %d, want MaxStaleness", k.ValidUntil)
		}
		store(c, k, "GET", buffer)
		buffer[0] = 'x' // the caller reuses its buffer
		tt.event(c, k)
		for _, k := range []*Key{k, heat(t, c, "k")} {
			if r := k.Reply(0, []byte("GET"), 0); (r != nil) != tt.served || r != nil && string(r.Bytes) != "v" {
				t.Errorf("%s: got %+v, want served = %v", tt.name, r, tt.served)
			}
			if k.Reply(1, []byte("GET"), 0) != nil || k.Reply(0, []byte("STRLEN"), 0) != nil || k.Reply(0, []byte("GET"), second) != nil {
				t.Errorf("%s: served for another lane or request, or past its deadline", tt.name)
			}
		}
	}
}

func TestCacheStaysWithinItsLimit(t *testing.T) {
	t.Parallel()
	c, random := newTestCache(), rand.New(rand.NewPCG(1, 2))
	for step := range 5000 {
		k := heat(t, c, strconv.Itoa(random.IntN(5)))
		switch random.IntN(50) {
		case 0:
			c.Invalidate(k)
		case 1:
			c.Tick(int64(step) * second)
		default:
			store(c, k, strconv.Itoa(random.IntN(5)), make([]byte, random.IntN(600)))
		}
		total, largest := 0, 0
		for _, k := range c.Keys {
			for _, r := range k.Replies {
				total, largest = total+r.size(), max(largest, r.size())
			}
		}
		if total != c.size || total > c.Limit || largest > c.Limit/largestShare {
			t.Fatalf("step %d: %d bytes cached, %d accounted for, largest reply %d", step, total, c.size, largest)
		}
	}
}

func TestSamplerRates(t *testing.T) {
	t.Parallel()
	var s Sampler
	placement, now := topology.NewState().Placement(), int64(0)
	// Each request is sampled 100 times per second, for long enough to overwrite the ring.
	for i := range 2 * samplesKept {
		now += second / 100
		for _, request := range []string{"SET hot v", "GET " + strconv.Itoa(i), "GET", "PING hot", "UNKNOWN hot"} {
			s.Sample(now, placement, 0, bytes.Fields([]byte(request)))
		}
	}
	rates := s.Rates(now)
	if rate := rates[Name{"hot", placement.Slot(0, []byte("hot"))}]; len(rates) != 1 || math.Abs(rate/(100*sampleEvery)-1) > 0.01 {
		t.Errorf("got %v, want only the hot key at %d/s", rates, 100*sampleEvery)
	}
	if rates := s.Rates(now + int64(sampledFor)); len(rates) != 0 {
		t.Errorf("old samples still count: %v", rates)
	}
}
