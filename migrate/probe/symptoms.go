package probe

import (
	"strings"
	"time"

	"codis/router/resp"
)

// Symptoms are the signs of trouble that the probes have found in a server's current process. Troubles interprets them.
type Symptoms struct {
	vitals
	stalls stalls
	// refusedAt is when the server last rejected a connection or closed one for lack of memory.
	refusedAt time.Time
	evictions evictions
}

// evictions counts the evicted keys in the current and the previous period of evictionPeriod.
type evictions struct {
	current, previous int64
	since             time.Time
}

const evictionPeriod = 30 * time.Second

func (e evictions) add(keys int64, now time.Time) evictions {
	if now.Sub(e.since) >= evictionPeriod {
		e = evictions{previous: e.current, since: now}
	}
	e.current += max(keys, 0) // CONFIG RESETSTAT lowers the total
	return e
}

// RecentlyEvicted returns the number of keys that the server has evicted in the last 30 to 60 seconds.
func (s Symptoms) RecentlyEvicted() int64 { return s.evictions.current + s.evictions.previous }

// vitals are the fields of a full INFO reply that show trouble.
type vitals struct {
	// clock is the server's clock minus this node's. It is valid if timed is set.
	clock time.Duration
	timed bool
	// writeFailed and saveFailed report the last write to the AOF, and the last rewrite or snapshot.
	writeFailed, saveFailed bool
	// saving reports that a child process is writing, which delays fsync on any disk.
	saving bool
	// delayedSyncs and refused are totals since the start.
	delayedSyncs, refused int64
	// hostMemory is the size of the host's RAM.
	hostMemory int64
}

// HostMemory returns the size of the RAM of the server's host, or 0 if it is unknown.
func (s Symptoms) HostMemory() int64 { return s.hostMemory }

func readVitals(info resp.Info, sent time.Time, rtt time.Duration) vitals {
	v := vitals{
		writeFailed: info["aof_enabled"] == "1" && info["aof_last_write_status"] == "err", saveFailed: info["rdb_last_bgsave_status"] == "err",
		saving: info["aof_rewrite_in_progress"] == "1" || info["rdb_bgsave_in_progress"] == "1", delayedSyncs: info.Int("aof_delayed_fsync"),
		refused: info.Int("rejected_connections") + info.Int("evicted_clients"), hostMemory: info.Int("total_system_memory"),
	}
	if info["aof_enabled"] == "1" { // nothing would retry a failed snapshot
		v.saveFailed = info["aof_last_bgrewrite_status"] == "err"
	}
	if usec := info.Int("server_time_usec"); usec > 0 && rtt < MaxSkew/3 {
		v.clock, v.timed = time.UnixMicro(usec).Sub(sent.Add(rtt/2)), true
	}
	return v
}

const (
	// A server is unfit once its stalls add up to maxStalled. The sum shrinks by a tenth of the time that passes.
	maxStalled = 10 * time.Second
	// minStalls is the number of stalls that is required as well, unless the disk is known to be the cause.
	minStalls = 3
	// slowProbe is the round-trip time from which the disk may have delayed a probe.
	slowProbe = 250 * time.Millisecond
	// fsyncDelay is how long Redis postpones a write for a pending fsync before it counts a delay.
	fsyncDelay = 2 * time.Second
	// lingers is how long a trouble outlasts its last symptom.
	lingers = time.Minute
)

// stalls sums up the time for which a server was held up by something other than its commands.
type stalls struct {
	sum   time.Duration
	count int
	// disk reports that the disk has caused one of them.
	disk bool
	// last is when the last stall ended. until is when the stalls cease to be reported as a Trouble.
	last, until time.Time
}

func (s stalls) add(length time.Duration, disk bool, now time.Time) stalls {
	if s.sum -= now.Add(-length).Sub(s.last) / 10; s.sum <= 0 {
		s = stalls{until: s.until, disk: s.disk && now.Before(s.until)}
	}
	s.sum, s.count, s.disk, s.last = min(s.sum+length, 2*maxStalled), s.count+1, s.disk || disk, now
	if s.sum >= maxStalled && (s.disk || s.count >= minStalls) {
		s.until = now.Add(lingers)
	}
	return s
}

// symptomsAfter returns the symptoms after one more reply from the same process.
func (h Health) symptomsAfter(o observation) Symptoms {
	s, stalled := h.Symptoms, h.Silence(o.at)
	if o.load != nil {
		if s.vitals = o.vitals; !s.timed {
			s.clock, s.timed = h.clock, h.timed
		}
	}
	if h.Told.IsZero() { // the totals have no earlier value
		return s
	}
	if o.load != nil {
		s.evictions = s.evictions.add(o.load.Evicted-h.Evicted, o.at)
	}
	if s.refused > h.refused {
		s.refusedAt = o.at
	}
	delayed := time.Duration(s.delayedSyncs-h.delayedSyncs) * fsyncDelay
	waited := max(stalled, o.rtt)
	switch {
	case s.saving || h.saving || h.Copying || o.state != StateUp: // it is busy with its own work
	case delayed > 0 || waited >= slowProbe && o.diskWait.After(o.at.Add(s.clock-waited-time.Second)): // diskWait is rounded down
		s.stalls = s.stalls.add(max(waited, delayed), true, o.at)
	case h.Failures < 2 || h.Contact != ContactAccepted || o.load == nil: // only a second connection shows that the host was reachable
	case 2*max(o.blocked.Took, o.load.CPU-h.CPU) < stalled:
		s.stalls = s.stalls.add(stalled, false, o.at)
	}
	return s
}

// readLatency finds the last slow operation on the AOF in the reply to LATENCY LATEST.
func (o *observation) readLatency(_ string, r resp.Reply) {
	for _, event := range r.Array { // name, time, last and longest duration
		if len(event.Array) > 1 && strings.HasPrefix(event.Array[0].Text(), "aof-") && event.Array[1].Int > o.diskWait.Unix() {
			o.diskWait = time.Unix(event.Array[1].Int, 0)
		}
	}
}
