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
	// ErrPreflight is returned when a check of a move has failed.
	ErrPreflight = errors.New("migration preflight checks failed")
)

// Result is the outcome of a check.
type Result string

const (
	// ResultOK: nothing is wrong.
	ResultOK Result = "ok"
	// ResultWarn: a person should know; the move begins all the same.
	ResultWarn Result = "warn"
	// ResultFail: the move does not begin.
	ResultFail Result = "fail"
)

// CheckKeys is the name of the check whether the target already has keys of the slots that
// it is to get. A job that has consent to delete them begins all the same.
const CheckKeys = "keys"

// Check is one line of a Report.
type Check struct {
	// From and To are the groups of the move.
	From, To int
	Name     string
	Result   Result
	// Text says what was found, and what to do where that is not clear.
	Text string
	// Keys and Bytes are the estimated size of the slots. Only the check "memory" sets them.
	Keys, Bytes int64
}

// Report is the list of what was looked at before a move.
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

// pairMoves are moves between the same groups.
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

// Preflight checks everything that a move depends on. It changes nothing but a reserved key
// that expires at once. A dry run shows the report; each batch is checked again before it
// begins. The error says that a check could not be made; those that have failed are in
// Report.Err. If ctx ends while the keys of a target are looked through, the report has a
// warning.
func (c *Controller) Preflight(ctx context.Context, moves []topology.SlotMove) (Report, error) {
	return c.preflight(ctx, c.store.State(), pairsOf(moves))
}

// PreflightRule is Preflight for the rule job of s, a state that need not be committed.
func (c *Controller) PreflightRule(ctx context.Context, s *topology.State) (Report, error) {
	j, ok := s.RuleJob()
	if !ok {
		return nil, nil
	}
	return c.preflight(ctx, s, pairsOfJob(j, j.Moves))
}

func (c *Controller) preflight(ctx context.Context, s *topology.State, pairs []pairMoves) (Report, error) {
	report, err := c.checkPairs(ctx, s, pairs)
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
	if z.tight() {
		sample = maxSurvey
	}
	report = append(report, z.check(ctx, sample)...)
	if len(pairs) > 0 && pairs[0].job.Rule != "" { // a rule's keys may already be on the target
		names, err := c.checkNames(ctx, s, pairs[0].job, pairs)
		return append(report, names), err
	}
	// One after the other: each reads the names of all keys of a target.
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
	permits := make(chan struct{}, pairsAtOnce)
	for i, p := range pairs {
		permits <- struct{}{}
		all.Go(func() { // ends with ctx
			defer func() { <-permits }()
			reports[i], _, errs[i] = c.checkPair(ctx, s, p)
		})
	}
	all.Wait()
	return slices.Concat(reports...), errors.Join(errs...)
}

// pairsAtOnce is how many pairs of groups are checked at a time. A server that hangs holds
// up its pair for as long as a dial may take.
const pairsAtOnce = 16

// over says whether a context has ended. It looks at the deadline too, since ctx.Err may
// notice that a moment later.
func over(ctx context.Context) bool {
	end, ok := ctx.Deadline()
	return ctx.Err() != nil || ok && !time.Now().Before(end)
}

// notLooked is the text of the warning that there was no time to look at all keys of a
// target.
const notLooked = "the target has too many keys to check now; the check is completed before the migration starts"

func (c *Controller) checkLeftovers(ctx context.Context, s *topology.State, p pairMoves) (Check, error) {
	check := Check{From: p.from, To: p.to, Name: CheckKeys, Result: ResultOK, Text: "the target has no keys in these slots"}
	slots := slotsOf(p.moves)
	var found leftovers
	l, err := c.open(ctx, s, p.to)
	if err == nil {
		defer l.Close()
		found, err = lookFor(ctx, l, mover.InSlots(s.Placement(), &slots))
	}
	switch {
	case found.count > 0:
		about := ""
		if err != nil {
			about = "at least "
		}
		check.Result, check.Text, err = ResultFail, found.inTheWay(about).Error(), nil
	case over(ctx):
		check.Result, check.Text, err = ResultWarn, notLooked, nil
	}
	return check, err
}
