package stats

import (
	"sync"
	"sync/atomic"
	"time"

	"codis/raftstore/topology"
	"codis/router/command"
)

// windowSamples is the length of a Window, in seconds.
const windowSamples = 5

// Totals are the cumulative counts of one loop or of all loops.
type Totals struct {
	Requests, BytesIn, BytesOut uint64
	// errors counts the error replies sent to clients. servers counts the error replies of each server that returned any.
	errors  [numErrorCodes]uint64
	servers map[string]*[numErrorCodes]uint64
	// Data holds the latencies of data commands.
	Data Histogram
	// Commands is indexed by Command.ID.
	Commands           [command.MaxID + 1]Command
	HotReads, HotDrops uint64
	HotKeys            int
}

func (s *Totals) add(o *Totals) {
	s.Requests, s.BytesIn, s.BytesOut = s.Requests+o.Requests, s.BytesIn+o.BytesIn, s.BytesOut+o.BytesOut
	s.HotReads, s.HotDrops, s.HotKeys = s.HotReads+o.HotReads, s.HotDrops+o.HotDrops, s.HotKeys+o.HotKeys
	addAll(s.errors[:], o.errors[:])
	for addr, errors := range o.servers {
		s.addServer(addr, errors)
	}
	s.Data.add(&o.Data)
	for i := range s.Commands {
		s.Commands[i].add(o.Commands[i])
	}
}

func (s *Totals) addServer(addr string, errors *[numErrorCodes]uint64) {
	if *errors == ([numErrorCodes]uint64{}) {
		return
	}
	if s.servers == nil {
		s.servers = map[string]*[numErrorCodes]uint64{}
	}
	if s.servers[addr] == nil {
		s.servers[addr] = new([numErrorCodes]uint64)
	}
	addAll(s.servers[addr][:], errors[:])
}

// since returns the difference from an earlier sample.
func (s *Totals) since(o *Totals) Totals {
	d := Totals{Requests: s.Requests - o.Requests, errors: s.errors, servers: map[string]*[numErrorCodes]uint64{},
		BytesIn: s.BytesIn - o.BytesIn, BytesOut: s.BytesOut - o.BytesOut, HotReads: s.HotReads - o.HotReads, HotDrops: s.HotDrops - o.HotDrops, HotKeys: s.HotKeys}
	subtract(&d.errors, &o.errors)
	for addr, errors := range s.servers {
		recent := *errors
		if before := o.servers[addr]; before != nil {
			subtract(&recent, before)
		}
		d.servers[addr] = &recent
	}
	for i := range d.Commands {
		d.Commands[i] = s.Commands[i].since(o.Commands[i])
	}
	d.Data.Count = s.Data.Count - o.Data.Count
	for i := range d.Data.steps {
		d.Data.steps[i] = s.Data.steps[i] - o.Data.steps[i]
	}
	return d
}

// subtract subtracts earlier counts, unless they were reset because the server left the table.
func subtract(counts, earlier *[numErrorCodes]uint64) {
	for code, n := range earlier {
		if n <= counts[code] {
			counts[code] -= n
		}
	}
}

// EachError visits the nonzero error counts. Errors that the proxy itself generated have an empty address.
func (s *Totals) EachError(visit func(code string, n uint64, addr string)) {
	for code, own := range s.errors {
		for addr, errors := range s.servers {
			if n := min(errors[code], own); n > 0 { // a split request can get several errors but sends only one
				visit(ErrorCodes[code], n, addr)
				own -= n
			}
		}
		if own > 0 {
			visit(ErrorCodes[code], own, "")
		}
	}
}

// Totals sums the loop's counters over families.
func (s *Loop) Totals(servers map[string]*Server, hotKeys int) *Totals {
	total := new(Totals)
	for addr, srv := range servers {
		total.addServer(addr, &srv.Errors)
	}
	total.Commands, total.BytesIn, total.BytesOut = s.Commands, s.BytesIn, s.BytesOut
	total.HotReads, total.HotDrops = s.HotReads, s.HotDrops
	total.HotKeys = hotKeys
	for i := range s.Family {
		f := &s.Family[i]
		total.Requests += f.Count
		addAll(total.errors[:], f.Errors[:])
		switch command.Family(i) {
		case command.FamilyConnection, command.FamilyServer, command.FamilyCluster, command.FamilyCodis:
		default:
			total.Data.add(&f.Histogram)
		}
	}
	return total
}

// Window keeps the latest samples of the totals. It is safe for concurrent use.
type Window struct {
	mu      sync.Mutex
	samples [windowSamples + 1]sample // the newest is at (count-1) % len
	count   int
}

type sample struct {
	at time.Time
	Totals
}

// Sample records the sum of the loops' totals. It is called once per second.
func (f *Window) Sample(now time.Time, loops []atomic.Pointer[Totals]) {
	sample := sample{at: now}
	for i := range loops {
		if s := loops[i].Load(); s != nil {
			sample.add(s)
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.samples[f.count%len(f.samples)] = sample
	f.count++
}

// Recent returns the counts within the window, and its duration.
func (f *Window) Recent() (Totals, time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.count < 2 {
		return Totals{}, 0
	}
	n := len(f.samples)
	newest := &f.samples[(f.count-1)%n]
	oldest := &f.samples[max(f.count-n, 0)%n]
	return newest.since(&oldest.Totals), newest.at.Sub(oldest.at)
}

// HoldLog measures the pauses of slots and groups as this node sees them.
type HoldLog struct {
	// since holds the start time of each active pause, by epoch. The map is replaced, never modified.
	since map[uint64]time.Time
	// lasted holds the durations of completed pauses.
	lasted Histogram
}

// Update records the pauses that begin or end with a new topology.
func (h *HoldLog) Update(now time.Time, s *topology.State) {
	next := make(map[uint64]time.Time)
	note := func(epoch uint64) {
		since, known := h.since[epoch]
		if !known {
			since = now
		}
		next[epoch] = since
	}
	for i := range s.Slots {
		if s.Slots[i].Epoch != 0 && s.HeldBy(i) != 0 {
			note(s.Slots[i].Epoch)
		}
	}
	for _, g := range s.Groups {
		if g.Promotion != nil {
			note(g.Promotion.Epoch)
		}
	}
	for epoch, since := range h.since {
		if _, active := next[epoch]; !active {
			h.lasted.Observe(int64(now.Sub(since)))
		}
	}
	h.since = next
}
