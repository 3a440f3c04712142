package hotkeys

import (
	"math/rand/v2"
	"time"

	"codis/raftstore/topology"
	"codis/router/command"
)

const (
	// One request in sampleEvery is sampled. Rates come from the last samplesKept samples that are no older than sampledFor.
	sampleEvery  = 64
	samplesKept  = 1024
	sampledFor   = time.Minute
	sampledBytes = 64
	// rareKey is the minimum number of samples for a key to be reported. Fewer could be due to chance.
	rareKey = 4
)

// Name is a key's first 64 bytes, and its slot.
type Name struct {
	Key  string
	Slot int
}

// Sampler samples the keys of all commands for usage reports. Cache samples separately, because it needs a higher rate.
type Sampler struct {
	Wait int   // requests until the next sample; the caller counts it down
	keys []int // scratch
	ring []sampledKey
	next int // index to overwrite once the ring is full
}

type sampledKey struct {
	at   int64
	slot int
	size int // number of bytes used in key
	key  [sampledBytes]byte
}

// Sample records a request's first key. The interval is random, because clients may repeat a pattern.
func (s *Sampler) Sample(now int64, p *topology.Placement, db int, args [][]byte) {
	s.Wait = sampleEvery/2 + rand.IntN(sampleEvery+1)
	cmd := command.Lookup(args[0])
	if cmd != nil {
		cmd = cmd.Resolve(args)
	}
	if cmd == nil || !cmd.CheckArity(len(args)) {
		return
	}
	keys, err := cmd.AppendKeys(s.keys[:0], args)
	if cap(keys) <= samplesKept {
		s.keys = keys
	}
	if err != nil || len(keys) == 0 {
		return
	}
	if s.ring == nil {
		s.ring = make([]sampledKey, 0, samplesKept)
	}
	if len(s.ring) < samplesKept {
		s.ring = append(s.ring, sampledKey{})
		s.next = len(s.ring) - 1
	}
	one, key := &s.ring[s.next], args[keys[0]]
	one.at, one.slot, one.size = now, p.Slot(db, key), copy(one.key[:], key)
	s.next = (s.next + 1) % samplesKept
}

// Rates estimates the requests per second of frequent keys.
func (s *Sampler) Rates(now int64) map[Name]float64 {
	rates := map[Name]float64{}
	span, counts := int64(1), map[Name]int{}
	if len(s.ring) < samplesKept { // do not extrapolate from a short burst
		span = int64(time.Second)
	}
	for i := range s.ring {
		if one := &s.ring[i]; now-one.at < int64(sampledFor) {
			span = max(span, now-one.at)
			counts[Name{Key: string(one.key[:one.size]), Slot: one.slot}]++
		}
	}
	for name, n := range counts {
		if n >= rareKey {
			rates[name] = float64(n*sampleEvery) / time.Duration(span).Seconds()
		}
	}
	return rates
}
