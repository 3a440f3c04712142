package hotkeys

import (
	"math"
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
	// slotHalfLife is the interval at which the counts by slot are halved.
	slotHalfLife = int64(5 * time.Second)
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
	// slots counts the samples by slot, because the ring has too few for that. halved is when the counts were last halved.
	slots  [topology.SlotCount]float32
	halved int64
}

type sampledKey struct {
	at   int64
	slot int
	rule *topology.Rule // nil if no rule places the key
	size int            // number of bytes used in key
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
	one.at, one.size = now, copy(one.key[:], key)
	one.slot, one.rule = p.Locate(db, key)
	s.next = (s.next + 1) % samplesKept
	if n := (now - s.halved) / slotHalfLife; n > 0 {
		for i := range s.slots {
			s.slots[i] = float32(math.Ldexp(float64(s.slots[i]), -int(n)))
		}
		s.halved = now
	}
	s.slots[one.slot]++
}

// AddSlotRates adds the estimated requests per second of each slot to rates.
func (s *Sampler) AddSlotRates(now int64, rates []float64) {
	all, _ := s.RuleRates(now)
	if all == 0 {
		return
	}
	var samples float32
	for _, n := range s.slots {
		samples += n
	}
	for i, n := range s.slots {
		rates[i] += all * float64(n/samples)
	}
}

// Keys returns the recently sampled keys, and the requests per second that each stands for.
func (s *Sampler) Keys(now int64) (keys []string, each float64) {
	each = s.recent(now, func(one *sampledKey) { keys = append(keys, string(one.key[:one.size])) })
	return keys, each
}

// Rates estimates the requests per second of frequent keys.
func (s *Sampler) Rates(now int64) map[Name]float64 {
	counts := map[Name]float64{}
	each := s.recent(now, func(one *sampledKey) { counts[Name{Key: string(one.key[:one.size]), Slot: one.slot}]++ })
	for name, n := range counts {
		if counts[name] *= each; n < rareKey {
			delete(counts, name)
		}
	}
	return counts
}

// RuleRates estimates the requests per second for all keys, and for those of each co-location rule.
func (s *Sampler) RuleRates(now int64) (all float64, byName map[string]float64) {
	byName = map[string]float64{}
	each := s.recent(now, func(one *sampledKey) {
		if all++; one.rule != nil {
			byName[one.rule.Name]++
		}
	})
	for name := range byName {
		byName[name] *= each
	}
	return all * each, byName
}

// recent visits the recent samples, and returns the rate that each stands for.
func (s *Sampler) recent(now int64, visit func(*sampledKey)) (perSecond float64) {
	span := int64(1)
	if len(s.ring) < samplesKept { // do not extrapolate from a short burst
		span = int64(time.Second)
	}
	for i := range s.ring {
		if one := &s.ring[i]; now-one.at < int64(sampledFor) {
			span = max(span, now-one.at)
			visit(one)
		}
	}
	return sampleEvery / time.Duration(span).Seconds()
}
