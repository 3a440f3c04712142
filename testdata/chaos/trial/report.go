package trial

import (
	"fmt"
	"strings"
	"time"

	"codis/raftstore/topology"
	"codis/testdata/chaos/driver"
	"codis/testdata/lab"
)

func (t *trial) report() driver.Report {
	t.rec.mu.Lock()
	defer t.rec.mu.Unlock()
	r := driver.Report{Findings: t.rec.findings, Counts: t.rec.counts}
	var moves, faults, switchovers, failovers int
	kinds := map[driver.Kind]int{}
	for _, f := range r.Findings {
		kinds[f.Kind]++
	}
	for name, n := range t.rec.counts {
		switch {
		case name == "job done" || name == "job cancelled":
			moves += n
		case strings.HasPrefix(name, "fault "):
			faults += n
		}
	}
	for _, promotion := range t.promotions {
		switch {
		case promotion.abandoned || promotion.end == 0:
		case promotion.kind == topology.PromotionSwitchover:
			switchovers++
		default:
			failovers++
			t.load.waits.during("failover", promotion.begin, promotion.end)
		}
	}
	bytes, unknown := t.reported()
	r.Summary = fmt.Sprintf("trial seed=%d duration=%v operations=%d moves=%d switchovers=%d failovers=%d faults=%d; acknowledged writes lost=%d, of which failovers explain %d (%d bytes in CODIS.HISTORY, unknown of %d failovers) resurrected=%d violations=%d",
		t.opt.Seed, t.opt.Duration, t.load.ops.Load(), moves, switchovers, failovers, faults, kinds[Lost]+t.losses.all, t.losses.all, bytes, unknown, kinds[Resurrected], kinds[Wrong])
	for _, what := range []string{"move", "switchover", "failover", "fault"} {
		s := t.load.waits.stall(what, 0.5, 0.99, 1)
		r.Summary += fmt.Sprintf("; %s stall p50=%v p99=%v max=%v", what, s[0], s[1], s[2])
	}
	if len(t.pauses) > 0 {
		r.Summary += fmt.Sprintf("; switchover pause p50=%v p99=%v max=%v",
			time.Duration(lab.Percentile(t.pauses, 0.5)), time.Duration(lab.Percentile(t.pauses, 0.99)), time.Duration(lab.Percentile(t.pauses, 1)))
	}
	r.Counts["moves"], r.Counts["faults"], r.Counts["switchovers"], r.Counts["failovers"] = moves, faults, switchovers, failovers
	return r
}

// inconclusive returns the report of a run whose keys could not be audited. The run fails, and its summary has no count of lost writes.
func (t *trial) inconclusive(why error) driver.Report {
	t.rec.found(Wrong, nil, "the keys could not be audited: %v", why)
	r := t.report()
	r.Summary = fmt.Sprintf("trial seed=%d is inconclusive, and counts no lost writes: %v", t.opt.Seed, why)
	return r
}
