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

// Vote is one voter's report of the servers that it cannot reach.
type Vote struct {
	Node string
	Down []Down
}

// Poll is a snapshot of the voters' reports.
type Poll struct {
	// Voters is the total number of voters, including those without a report.
	Voters int
	// Votes are the reports from voters that hold a lease from this leader.
	Votes []Vote
}

// suspectFactor limits how long a voter is ignored as probably partitioned after it loses contact with most masters at once. The
// unit is the down-after setting. Without a limit, a group could stay without a master forever (SAFETY F7).
const suspectFactor = 10

// Judgment is the result of Poll.Judge for one server.
type Judgment struct {
	// Down reports that a majority of all voters cannot reach the server, or that it refuses connections from all of them.
	Down bool
	// Say is the number of voters that report the server down. Needed is the size of a majority.
	Say, Needed int
	// Suspect lists the voters that are ignored because they lost most masters simultaneously and may be partitioned.
	Suspect []string
}

// String describes the judgment for operators.
func (v Judgment) String() string {
	text := fmt.Sprintf("%d of the %d required voters report it down", v.Say, v.Needed)
	if len(v.Suspect) > 0 {
		text += fmt.Sprintf("; %s lost contact with most masters simultaneously, so those votes do not count yet", strings.Join(v.Suspect, ", "))
	}
	return text
}

// Judge decides whether a server is down. masters lists the masters of all groups that own slots. It is pure.
func (p Poll) Judge(addr string, masters []string, timeouts Patience) Judgment {
	v := Judgment{Needed: p.Voters/2 + 1}
	refused := 0
	for _, vote := range p.Votes {
		d := vote.of(addr)
		if d.Contact == ContactRefused && d.downtime() >= timeouts.refusalGrace() {
			refused++
		}
		if d.downtime() < timeouts.timeoutFor(d.Contact) {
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

// Mentions reports whether any voter cannot reach a server.
func (p Poll) Mentions(addr string) bool {
	return slices.ContainsFunc(p.Votes, func(v Vote) bool { return v.of(addr).Addr != "" })
}

// of returns the vote's entry for a server, or the zero Down if the server is reachable.
func (v Vote) of(addr string) Down {
	for _, d := range v.Down {
		if d.Addr == addr {
			return d
		}
	}
	return Down{}
}

// suspect reports whether this voter has recently lost contact with most masters, and with at least two. A master counts as lost
// after half of down-after, because simultaneous failures are not detected at the same moment.
func (v Vote) suspect(masters []string, downAfter time.Duration) bool {
	unreachable := 0
	for _, addr := range masters {
		d := v.of(addr)
		if s := d.downtime(); d.Contact == ContactNone && s >= downAfter/2 && s < suspectFactor*downAfter {
			unreachable++
		}
	}
	return unreachable > 1 && 2*unreachable > len(masters)
}

// Contact is the outcome of the connection attempt of a failed probe.
type Contact string

const (
	// ContactNone means that the attempt timed out, so the host or the network is down.
	ContactNone Contact = ""
	// ContactRefused means that the host refused the connection, so no process is listening.
	ContactRefused Contact = "refused"
	// ContactAccepted means that the connection was accepted, so the process is busy or hung.
	ContactAccepted Contact = "accepted"
)

// Patience holds the timeouts after which an unresponsive server is down.
type Patience struct {
	// Down applies to servers that accept no connection, and Busy to those that do.
	Down, Busy time.Duration
}

// PatienceOf returns the timeouts from the down-after and busy-after settings.
func PatienceOf(s topology.Settings) Patience {
	return Patience{Down: s.Duration("down-after"), Busy: s.Duration("busy-after")}
}

func (p Patience) timeoutFor(c Contact) time.Duration {
	if c == ContactAccepted {
		return max(p.Down, p.Busy)
	}
	return p.Down
}

// refusalGrace returns how long a server may refuse connections from all voters before it counts as down. It leaves time for an
// immediate restart.
func (p Patience) refusalGrace() time.Duration { return p.Down / 2 }

// Down describes a server that a node cannot reach.
type Down struct {
	Addr string `json:"addr"`
	// RunID is the run ID of the last process that replied.
	RunID string `json:"run_id"`
	// MS is how long the server has been unreachable, in milliseconds.
	MS int64 `json:"ms"`
	// Contact is the outcome of the node's last connection attempt.
	Contact Contact `json:"contact,omitempty"`
}

func (d Down) downtime() time.Duration { return time.Duration(d.MS) * time.Millisecond }

// maxDown is the maximum number of servers in a report. Those with the longest downtime are kept.
const maxDown = 300

// Silent returns the servers that have been unreachable for at least the given duration. It is pure.
func Silent(seen map[string]Health, now time.Time, atLeast time.Duration) []Down {
	var list []Down
	for addr, h := range seen {
		if downtime := h.Silence(now); downtime > 0 && downtime >= atLeast {
			list = append(list, Down{Addr: addr, RunID: h.RunID, MS: downtime.Milliseconds(), Contact: h.Contact})
		}
	}
	slices.SortFunc(list, func(a, b Down) int { return cmp.Or(cmp.Compare(b.MS, a.MS), cmp.Compare(a.Addr, b.Addr)) })
	return list[:min(len(list), maxDown)]
}

// WatchDown runs until ctx is done. It invokes the crossed callback whenever a server's downtime exceeds a failure timeout, and
// again when that server recovers. The timeouts callback supplies the current limits before each check. Both callbacks run on the
// caller's goroutine.
func (p *Prober) WatchDown(ctx context.Context, timeouts func() Patience, crossed func()) {
	changed, cancel := p.Subscribe()
	defer cancel()
	known := map[string]time.Duration{} // the longest timeout that each server has exceeded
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
			downtime := h.Silence(now)
			for _, limit := range []time.Duration{limits.refusalGrace(), limits.timeoutFor(h.Contact)} {
				switch {
				case downtime == 0 || limit == limits.refusalGrace() && h.Contact != ContactRefused:
				case downtime >= limit:
					over[addr] = limit
				default:
					next = min(next, limit-downtime)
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
