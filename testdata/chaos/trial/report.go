package trial

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"codis/raftstore/topology"
	"codis/testdata/lab"
)

// Report is the result of a trial.
type Report struct {
	Findings []Finding
	// Moves and Faults count finished jobs and injected faults. Switchovers and Failovers count completed promotions.
	Moves, Faults, Switchovers, Failovers int
	// Line is a one-line summary.
	Line string
	// Counts holds further counters by name.
	Counts map[string]int
	// Dir is the log directory. It is kept only if there are findings, or with Options.Keep.
	Dir string
}

func (t *trial) report(dir string) *Report {
	t.rec.mu.Lock()
	defer t.rec.mu.Unlock()
	r := &Report{Findings: t.rec.findings, Counts: t.rec.counts, Dir: dir}
	kinds := map[VerdictKind]int{}
	for _, f := range r.Findings {
		kinds[f.Kind]++
	}
	for name, n := range t.rec.counts {
		switch {
		case name == "job done" || name == "job cancelled":
			r.Moves += n
		case strings.HasPrefix(name, "fault "):
			r.Faults += n
		}
	}
	for _, promotion := range t.promotions {
		switch {
		case promotion.abandoned || promotion.end == 0:
		case promotion.kind == topology.PromotionSwitchover:
			r.Switchovers++
		default:
			r.Failovers++
			t.load.waits.during("failover", promotion.begin, promotion.end)
		}
	}
	bytes, unknown := t.reported()
	r.Line = fmt.Sprintf("operations=%d moves=%d switchovers=%d failovers=%d faults=%d; acknowledged writes lost=%d, of which failovers explain %d (%d bytes in CODIS.HISTORY, unknown of %d failovers) resurrected=%d violations=%d",
		t.load.ops.Load(), r.Moves, r.Switchovers, r.Failovers, r.Faults, kinds[Lost]+t.losses.all, t.losses.all, bytes, unknown, kinds[Resurrected], kinds[Wrong])
	for _, what := range []string{"move", "switchover", "failover", "fault"} {
		s := t.load.waits.stall(what, 0.5, 0.99, 1)
		r.Line += fmt.Sprintf("; %s stall p50=%v p99=%v max=%v", what, s[0], s[1], s[2])
	}
	if len(t.pauses) > 0 {
		r.Line += fmt.Sprintf("; switchover pause p50=%v p99=%v max=%v",
			time.Duration(lab.Percentile(t.pauses, 0.5)), time.Duration(lab.Percentile(t.pauses, 0.99)), time.Duration(lab.Percentile(t.pauses, 1)))
	}
	_ = os.WriteFile(filepath.Join(dir, "events.log"), []byte(strings.Join(t.rec.events, "\n")+"\n"), 0o600) // only a debugging aid
	return r
}
