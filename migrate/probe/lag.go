package probe

import (
	"cmp"
	"slices"
	"time"

	"codis/migrate/redis"
)

// trackSpan is how far a track reaches back. It is the maximum of the setting replica-max-delay.
const trackSpan = 5 * time.Minute

// track holds a master's recent replication offsets, oldest first.
type track struct {
	replID  string
	samples []sample // only appended to
}

type sample struct {
	// The master had the offset at some time between at and at+rtt.
	at     time.Time
	rtt    time.Duration
	offset int64
}

// after adds an observation of a master. A new replication ID starts a new track.
func (t track) after(o observation) track {
	if o.replication == nil {
		return t
	}
	if o.replication.Role != redis.RoleMaster {
		return track{}
	}
	now := sample{at: o.sent(), rtt: o.rtt, offset: o.replication.Offset}
	if o.replication.ReplID != t.replID || now.offset < t.last().offset {
		return track{replID: o.replication.ReplID, samples: []sample{now}}
	}
	for len(t.samples) > 1 && now.at.Sub(t.samples[1].at) > trackSpan {
		t.samples = t.samples[1:]
	}
	t.samples = append(t.samples, now)
	return t
}

func (t track) first() sample {
	if len(t.samples) == 0 {
		return sample{}
	}
	return t.samples[0]
}

func (t track) last() sample {
	if len(t.samples) == 0 {
		return sample{}
	}
	return t.samples[len(t.samples)-1]
}

// offsetAt estimates the offset at a given time by linear interpolation. Servers are probed at different moments, and one second of
// writes can exceed the lag being measured. For a time before the first sample it returns that sample's offset.
func (t track) offsetAt(at time.Time) int64 {
	behind, _ := slices.BinarySearchFunc(t.samples, at, func(s sample, at time.Time) int { return s.at.Compare(at) })
	if behind = min(behind, len(t.samples)-1); behind < 1 {
		return t.first().offset
	}
	from, to := t.samples[behind-1], t.samples[behind]
	span := to.at.Sub(from.at)
	if span <= 0 {
		return from.offset
	}
	return from.offset + int64(float64(at.Sub(from.at))/float64(span)*float64(to.offset-from.offset))
}

// delayOf returns Health.Delay and Health.CurrentAt for a replica. Only offsets count, so an idle master causes no delay.
func (t track) delayOf(h Health) (delay time.Duration, currentAt time.Time) {
	missing, _ := slices.BinarySearchFunc(t.samples, h.Offset+1, func(s sample, offset int64) int { return cmp.Compare(s.offset, offset) })
	if missing > 0 {
		currentAt = t.samples[missing-1].at
	}
	if missing < len(t.samples) {
		delay = max(0, h.At.Sub(t.samples[missing].at)-t.samples[missing].rtt)
	}
	return delay, currentAt
}

// computeLag sets Follows, LagBytes, Delay and CurrentAt for every server. The lag is unknown if the observations of a replica and its master are
// more than maxAge apart.
func computeLag(healths map[string]Health, tracks map[string]track, maxAge time.Duration) {
	masters := make(map[string]string, len(healths)) // replication ID to address, or "" if two masters have the ID
	for addr, h := range healths {
		if h.Role != redis.RoleMaster || h.ReplID == "" {
			continue
		}
		if _, taken := masters[h.ReplID]; taken {
			addr = ""
		}
		masters[h.ReplID] = addr
	}
	for addr, h := range healths {
		h.Follows, h.LagBytes = "", LagUnknown
		switch h.Role {
		case redis.RoleMaster:
			h.LagBytes = 0
		case redis.RoleReplica:
			h.Follows = masters[h.ReplID]
			master, known := tracks[h.Follows]
			if age := h.At.Sub(master.last().at); known && h.Follows != "" && age.Abs() <= maxAge {
				h.LagBytes = max(0, master.offsetAt(h.At)-h.Offset)
				h.Delay, h.CurrentAt = master.delayOf(h)
			}
		}
		healths[addr] = h
	}
}
