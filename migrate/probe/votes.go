package probe

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"codis/raftstore/topology"
)

// Vote is what a voter with a lease has reported: the servers that do not answer it.
type Vote struct {
	Node string
	Down []Down
}

// Poll is the votes of one moment.
type Poll struct {
	// Voters is how many voters the cluster has, whether they vote here or not.
	Voters int
	// Votes are those of voters that have a lease and have reported to this leader.
	Votes []Vote
}

// suspectFactor limits how long a voter may be suspected to be cut off itself,
// because most masters fell silent to it at once. The limit is this many times
// down-after. No condition may keep a group without a master for ever (SAFETY F7).
const suspectFactor = 10

// Judgment is what a poll says of one server.
type Judgment struct {
	// Down says that the server is down according to a majority of all voters, each with a
	// lease, or that its port refuses all voters.
	Down bool
	// Say is how many voters say so, and Needed is the majority.
	Say, Needed int
	// Suspect are the voters that say so, but to which most masters fell silent at
	// once. They may be cut off themselves, and do not count.
	Suspect []string
}

// String returns the judgment in words for people.
func (v Judgment) String() string {
	text := fmt.Sprintf("%d of the %d required voters report it down", v.Say, v.Needed)
	if len(v.Suspect) > 0 {
		text += fmt.Sprintf("; %s lost contact with most masters simultaneously, so those votes do not count yet", strings.Join(v.Suspect, ", "))
	}
	return text
}

// Judge says whether a server is down. masters are the masters of all groups with
// slots. It is pure.
func (p Poll) Judge(addr string, masters []string, timeouts Patience) Judgment {
	v := Judgment{Needed: p.Voters/2 + 1}
	refused := 0
	for _, vote := range p.Votes {
		d := vote.of(addr)
		if d.Contact == ContactRefused && d.silence() >= timeouts.refused() {
			refused++
		}
		if d.silence() < timeouts.with(d.Contact) {
			continue
		}
		if d.Contact == ContactNone && vote.suspect(masters, timeouts.Down) {
			v.Suspect = append(v.Suspect, vote.Node)
			continue
		}
		v.Say++
	}
	v.Down = v.Say >= v.Needed || refused > 0 && refused == p.Voters
	v.Say = max(v.Say, refused)
	return v
}

// of returns what a vote says of a server; the zero Down when it answers.
func (v Vote) of(addr string) Down {
	for _, d := range v.Down {
		if d.Addr == addr {
			return d
		}
	}
	return Down{}
}

// suspect says whether most masters, and more than one, have recently become unreachable
// for this voter. Half of down-after is enough here: servers that die together are
// not found silent at the same moment.
func (v Vote) suspect(masters []string, downAfter time.Duration) bool {
	silent := 0
	for _, addr := range masters {
		d := v.of(addr)
		if s := d.silence(); d.Contact == ContactNone && s >= downAfter/2 && s < suspectFactor*downAfter {
			silent++
		}
	}
	return silent > 1 && 2*silent > len(masters)
}

// Contact is how far a probe comes that gets no answer.
type Contact string

const (
	// ContactNone: nothing comes back. The host is gone, or the network to it.
	ContactNone Contact = ""
	// ContactRefused: the host refuses the connection, so there is no process.
	ContactRefused Contact = "refused"
	// ContactAccepted: the host accepts the connection, so there is a process, which is busy or hangs.
	ContactAccepted Contact = "accepted"
)

// Patience is how long a server may give no answer before it is down.
type Patience struct {
	// Down is for servers that accept no connection, Busy for those that do.
	Down, Busy time.Duration
}

// PatienceOf returns the cluster's settings.
func PatienceOf(s topology.Settings) Patience {
	return Patience{Down: s.Duration("down-after"), Busy: s.Duration("busy-after")}
}

func (p Patience) with(c Contact) time.Duration {
	if c == ContactAccepted {
		return max(p.Down, p.Busy)
	}
	return p.Down
}

// refused is how long a server's port may refuse all voters. A process that is started again at once needs less.
func (p Patience) refused() time.Duration { return p.Down / 2 }

// Down is a server that does not answer a node.
type Down struct {
	Addr string `json:"addr"`
	// RunID is that of the process that was last heard.
	RunID string `json:"run_id"`
	// MS is for how long it has been silent, in milliseconds.
	MS int64 `json:"ms"`
	// Contact is how far the node's last probe came.
	Contact Contact `json:"contact,omitempty"`
}

func (d Down) silence() time.Duration { return time.Duration(d.MS) * time.Millisecond }

// maxDown bounds a report. The longest silences are kept.
const maxDown = 300

// Silent lists the servers that have been silent for at least that long. It is pure.
func Silent(seen map[string]Health, now time.Time, atLeast time.Duration) []Down {
	var list []Down
	for addr, h := range seen {
		if silence := h.Silence(now); silence > 0 && silence >= atLeast {
			list = append(list, Down{Addr: addr, RunID: h.RunID, MS: silence.Milliseconds(), Contact: h.Contact})
		}
	}
	slices.SortFunc(list, func(a, b Down) int { return cmp.Or(cmp.Compare(b.MS, a.MS), cmp.Compare(a.Addr, b.Addr)) })
	return list[:min(len(list), maxDown)]
}

// WatchDown runs until ctx ends. It calls crossed whenever a server has become down in this
// node's eyes, or its port has refused for long enough to matter, or it answers again after
// that. It calls timeouts before each check. Both are called on this goroutine.
func (p *Prober) WatchDown(ctx context.Context, timeouts func() Patience, crossed func()) {
	changed, cancel := p.Subscribe()
	defer cancel()
	known := map[string]time.Duration{} // the limits that servers have crossed
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-timer.C:
		}
		now, limits := time.Now(), timeouts()
		over := map[string]time.Duration{}
		next := time.Minute
		for addr, h := range p.Snapshot() {
			silence := h.Silence(now)
			for _, limit := range []time.Duration{limits.refused(), limits.with(h.Contact)} {
				switch {
				case silence == 0 || limit == limits.refused() && h.Contact != ContactRefused:
				case silence >= limit:
					over[addr] = limit
				default:
					next = min(next, limit-silence)
				}
			}
		}
		if !maps.Equal(over, known) {
			known = over
			crossed()
		}
		timer.Reset(next)
	}
}
