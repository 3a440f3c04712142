package trial

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// allFaults lists the names of all faults. Roles, such as the leader or a migration's source, are resolved when a fault starts. The
// seed determines everything else.
var allFaults = []string{
	"kill-leader", "kill-node", "term-node", "stop-leader", "stop-node",
	"kill-source", "kill-target", "stop-source", "stop-target", "kill-replica", "stop-replica",
	killPromoted,
	"cut-peers", "delay-peers",
	"cut-servers", "cut-replies", "reset-servers", "delay-servers", "cut-replication",
	"lag-kill", "lag-stop", "lag-cut",
	"pause-job", "cancel-job",
}

// killPromoted is the only fault that is timed relative to an event; see momentOf.
const killPromoted = "kill-promoted"

// planned is one fault of the plan.
type planned struct {
	track int
	after time.Duration // delay after the end of the track's previous fault
	kind  string
	last  time.Duration
	pick  uint64 // random bits that select the target
	delay time.Duration
}

func (p planned) String() string {
	return fmt.Sprintf("track %d: after %v %s for %v", p.track, p.after.Round(time.Millisecond), p.kind, p.last.Round(time.Millisecond))
}

// tracks is the number of concurrent fault sequences. One track hits a single node at a time, which preserves the quorum. The other
// hits servers and their links.
const tracks = 2

func trackOf(fault string) int {
	for _, suffix := range []string{"leader", "node", "peers", "job"} {
		if strings.HasSuffix(fault, suffix) {
			return 0
		}
	}
	return 1
}

// newPlan derives the faults of one track from the seed.
func newPlan(o Options, track int) []planned {
	r := rand.New(rand.NewPCG(o.Seed, uint64(1000+track)))
	var plan []planned
	faults := slices.DeleteFunc(o.faults(), func(f string) bool { return trackOf(f) != track })
	for total := time.Duration(0); total < o.Duration && len(faults) > 0; {
		p := planned{track: track, after: between(r, 300*time.Millisecond, 2500*time.Millisecond), kind: faults[r.IntN(len(faults))],
			pick: r.Uint64(), delay: between(r, 5*time.Millisecond, 120*time.Millisecond)}
		switch {
		case strings.HasPrefix(p.kind, "lag"): // usually long enough to cause a failover
			p.last = between(r, o.downAfter()/2, o.downAfter()+4*time.Second)
		case p.kind == "kill-source" || p.kind == "kill-target" || p.kind == killPromoted:
			p.last = between(r, 50*time.Millisecond, o.downAfter()+3*time.Second)
		case strings.HasPrefix(p.kind, "kill"), strings.HasPrefix(p.kind, "term"):
			p.last = between(r, 50*time.Millisecond, 1500*time.Millisecond)
		case p.kind == "stop-leader" || p.kind == "stop-node" || p.kind == "cut-peers":
			p.last = between(r, o.Lease/10, 3*o.Lease)
		default:
			p.last = between(r, 200*time.Millisecond, 5*time.Second)
		}
		plan = append(plan, p)
		total += p.after + p.last
	}
	return plan
}

func between(r *rand.Rand, least, most time.Duration) time.Duration {
	return least + time.Duration(r.Int64N(int64(most-least)))
}

// checkFaults returns an error if a name is neither a fault nor a prefix of one.
func checkFaults(names []string) error {
	for _, w := range names {
		if !slices.ContainsFunc(allFaults, func(f string) bool { return strings.HasPrefix(f, w) }) {
			return fmt.Errorf("there is no fault %q, there are %s", w, strings.Join(allFaults, ", "))
		}
	}
	return nil
}

// Faults returns the names of all faults.
func Faults() []string { return slices.Clone(allFaults) }

// Plan returns a description of each planned fault.
func (o Options) Plan() []string {
	var lines []string
	for track := range tracks {
		for _, p := range newPlan(o, track) {
			lines = append(lines, p.String())
		}
	}
	return lines
}
