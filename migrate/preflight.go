package migrate

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"codis/migrate/mover"
	"codis/raftstore/topology"
)

var (
	// ErrPreflight is returned when a preflight check has failed.
	ErrPreflight = errors.New("migration preflight checks failed")
)

// Result is the outcome of a check.
type Result string

const (
	// ResultOK means that the check found no problem.
	ResultOK Result = "ok"
	// ResultWarn needs the operator's attention, but does not prevent the migration.
	ResultWarn Result = "warn"
	// ResultFail prevents the migration.
	ResultFail Result = "fail"
)

// CheckKeys is the name of the check for stray keys on the target. If the operator has agreed to delete them, the job starts even
// if this check fails.
const CheckKeys = "keys"

// Check is one line of a Report.
type Check struct {
	// From and To are the source and target groups.
	From, To int
	Name     string
	Result   Result
	// Text describes the finding and, where necessary, the remedy.
	Text string
	// Keys and Bytes are the estimated size of the slots. Only CheckMemory sets them.
	Keys, Bytes int64
}

// Report lists the results of the preflight checks.
type Report []Check

// Err returns an error that names the failed checks, or nil if there are none.
func (r Report) Err() error {
	var texts []string
	for _, c := range r {
		if c.Result == ResultFail {
			texts = append(texts, c.Name+": "+c.Text)
		}
	}
	if texts == nil {
		return nil
	}
	return fmt.Errorf("%w: %s", ErrPreflight, strings.Join(texts, "; "))
}

// pairMoves holds the slot ranges that share a source and a target.
type pairMoves struct {
	from, to int
	moves    []topology.SlotMove
	// job is empty for a migration that has not been created yet.
	job topology.Job
}

func pairsOfJob(j topology.Job, moves []topology.SlotMove) []pairMoves {
	pairs := pairsOf(moves)
	for i := range pairs {
		pairs[i].job = j
	}
	return pairs
}

func pairsOf(moves []topology.SlotMove) []pairMoves {
	var pairs []pairMoves
	at := map[[2]int]int{}
	for _, m := range moves {
		key := [2]int{m.From, m.To}
		if _, ok := at[key]; !ok {
			at[key] = len(pairs)
			pairs = append(pairs, pairMoves{from: m.From, to: m.To})
		}
		pairs[at[key]].moves = append(pairs[at[key]].moves, m)
	}
	return pairs
}

// Preflight checks the prerequisites of a migration, as shown by a dry run and repeated before each batch. It writes nothing except
// a short-lived reserved key. The error means that a check could not be run; failed checks are in Report.Err. If ctx is done while
// a target is being scanned, the report contains a warning.
func (c *Controller) Preflight(ctx context.Context, moves []topology.SlotMove) (Report, error) {
	return c.preflight(ctx, c.store.State(), pairsOf(moves))
}

// PreflightRule is like Preflight, but checks the newest co-location rule job in s. The state s need not be committed.
func (c *Controller) PreflightRule(ctx context.Context, s *topology.State) (Report, error) {
	j, ok := s.RuleJob()
	if newest := s.Jobs[s.Epoch]; !ok || newest.Rule != "" && newest.State.Finished() { // the change has had no keys to move
		return nil, nil
	}
	return c.preflight(ctx, s, pairsOfJob(j, j.Moves))
}

func (c *Controller) preflight(ctx context.Context, s *topology.State, pairs []pairMoves) (Report, error) {
	checked := pairs
	if len(pairs) > 0 && pairs[0].job.Rule != "" && pairs[0].job.Options.Consent {
		// Clients are waiting, and each batch checks its own pair. The first pairs of a rule for objects form a ring of all groups.
		checked = pairs[:min(len(pairs), len(s.Groups))]
	}
	report, err := c.checkPairs(ctx, s, checked)
	if err != nil {
		return report, err
	}
	pairs = slices.DeleteFunc(pairs, func(p pairMoves) bool {
		return slices.ContainsFunc(report, func(c Check) bool { return c.From == p.from && c.To == p.to && c.Result == ResultFail })
	})
	z, err := c.newSizing(ctx, s, pairs...)
	if err != nil {
		return report, err
	}
	sample := int64(sampleKeys)
	switch {
	case len(pairs) > 0 && pairs[0].job.Options.Consent: // clients are waiting, and each batch is checked again
		sample /= int64(max(10, 2*len(s.Groups)))
	case z.tight():
		sample = maxSurvey
	}
	report = append(report, z.check(ctx, sample)...)
	if len(pairs) > 0 && pairs[0].job.Rule != "" { // a rule's keys may already be on the target
		if pairs[0].job.Options.Consent { // no finding would stop the job
			return report, nil
		}
		names, err := c.checkNames(ctx, s, pairs[0].job, pairs)
		return append(report, names), err
	}
	// Run these sequentially, because each scans all keys of a target.
	for _, p := range pairs {
		check, err := c.checkLeftovers(ctx, s, p)
		if err != nil {
			return report, err
		}
		report = append(report, check)
	}
	return report, nil
}

// checkPairs runs checkPair in parallel.
func (c *Controller) checkPairs(ctx context.Context, s *topology.State, pairs []pairMoves) (Report, error) {
	reports, errs := make([]Report, len(pairs)), make([]error, len(pairs))
	var all sync.WaitGroup
	permits := make(chan struct{}, maxParallelChecks)
	for i, p := range pairs {
		permits <- struct{}{}
		all.Go(func() {
			defer func() { <-permits }()
			reports[i], _, errs[i] = c.checkPair(ctx, s, p)
		})
	}
	all.Wait()
	return slices.Concat(reports...), errors.Join(errs...)
}

// maxParallelChecks is the number of group pairs that are checked concurrently. A hung server delays its pair by up to a dial
// timeout.
const maxParallelChecks = 16

// expired reports whether ctx is done. It also checks the deadline, because ctx.Err can lag slightly.
func expired(ctx context.Context) bool {
	end, ok := ctx.Deadline()
	return ctx.Err() != nil || ok && !time.Now().Before(end)
}

// scanIncomplete is the warning for a target that could not be scanned in time.
const scanIncomplete = "the target has too many keys to check now; the check is completed before the migration starts"

func (c *Controller) checkLeftovers(ctx context.Context, s *topology.State, p pairMoves) (Check, error) {
	check := Check{From: p.from, To: p.to, Name: CheckKeys, Result: ResultOK, Text: "the target has no keys in these slots"}
	slots := slotsOf(p.moves)
	var found leftovers
	l, err := c.open(ctx, s, p.to)
	if err == nil {
		defer l.Close()
		found, err = findLeftovers(ctx, l, mover.InSlots(s.Placement(), &slots))
	}
	switch {
	case found.count > 0:
		about := ""
		if err != nil {
			about = "at least "
		}
		check.Result, check.Text, err = ResultFail, found.asError(about).Error(), nil
	case expired(ctx):
		check.Result, check.Text, err = ResultWarn, scanIncomplete, nil
	}
	return check, err
}
