package router

import (
	"bytes"
	"slices"
	"time"

	"codis/raftstore/topology"
	"codis/router/affinity"
)

const (
	// A loop samples the first calls of each shape, and then one per sampleInterval.
	firstSamples   = 16
	sampleInterval = int64(time.Second)
	// Samples and rehearsals are limited per loop to one per sampleCost, with bursts of up to sampleBurst.
	sampleCost  = int64(100 * time.Millisecond)
	sampleBurst = 500
	maxShapes   = 1024
)

// keySampler selects the calls of scripts and module commands that are examined for undeclared keys (COMMANDS N5).
type keySampler struct {
	l *loop
	// paidUntil is when the rate limiter will be fully refilled.
	paidUntil int64
	modules   map[shapeKey]*shape
}

// shapeKey distinguishes calls that are likely to use different keys. The argument count often selects a branch of a script, and a key
// that is built from an argument with a hash tag has another slot.
type shapeKey struct {
	module, db, args int
	// ruleSlot is the slot of the first key's rule, or noSlot.
	ruleSlot          int
	taggedKey, tagged bool
}

// shape is the schedule for the calls with one shapeKey.
type shape struct {
	taken int
	next  int64
	// rehearsals is the number of rehearsals that must still find nothing new.
	rehearsals int
}

// shapeOf returns a call's entry in a map, and adds it if necessary.
func shapeOf(shapes *map[shapeKey]*shape, p *topology.Placement, r *affinity.Request) *shape {
	key := shapeKey{db: r.DB, args: min(len(r.Args), 32), ruleSlot: noSlot}
	if r.Cmd.RunsScript() {
		key.tagged = slices.ContainsFunc(r.Inputs().Args, looksTagged)
	} else {
		key.module = int(r.Cmd.ID)
	}
	if first := firstKey(r); first != nil {
		if _, rule := p.Locate(r.DB, first); rule != nil {
			key.ruleSlot = rule.Slot
		}
		key.taggedKey = looksTagged(first)
	}
	if found := (*shapes)[key]; found != nil {
		return found
	}
	if *shapes == nil || len(*shapes) >= maxShapes {
		*shapes = map[shapeKey]*shape{}
	}
	(*shapes)[key] = &shape{rehearsals: firstRehearsals}
	return (*shapes)[key]
}

// firstKey returns the key by which a call is routed, or nil.
func firstKey(r *affinity.Request) []byte {
	if len(r.Keys) > 0 {
		return r.Args[r.Keys[0]]
	}
	return r.Anchor
}

// looksTagged reports whether an argument has a hash tag, is short and is not JSON.
func looksTagged(arg []byte) bool {
	return len(arg) <= 256 && len(topology.HashTag(arg)) < len(arg) && bytes.IndexByte(arg, '"') < 0
}

func (sa *keySampler) affords(s *shape) bool {
	burst := int64(sampleBurst)
	if s.taken > 0 {
		burst /= 2 // reserve half of the burst for scripts not yet sampled
	}
	return sa.paidUntil <= sa.l.now+burst*sampleCost
}

func (sa *keySampler) pay(s *shape) {
	sa.paidUntil = max(sa.paidUntil, sa.l.now) + sampleCost
	if s.taken++; s.taken >= firstSamples {
		s.next = sa.l.now + sampleInterval
	}
}
