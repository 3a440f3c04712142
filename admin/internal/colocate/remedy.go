package colocate

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"codis/migrate"
	"codis/migrate/keyspace"
	"codis/raftstore/topology"
	"codis/router/affinity"
)

// This file runs the preflight checks of a suggested rule before a problem offers it.

// A check is repeated after remedyRefresh while its problem lasts, and is discarded after remedyExpiry.
const (
	remedyRefresh = 15 * time.Second
	remedyExpiry  = time.Minute
)

// remedyChecks holds the leader's checks of suggested rules.
type remedyChecks struct {
	wake chan struct{} // capacity one

	mu        sync.Mutex
	byCommand map[string]remedyCheck
}

type remedyCheck struct {
	rule topology.Rule
	due  bool
	// at is the time of the result, or zero if there is none yet.
	at       time.Time
	obstacle string
}

// RuleFits implements warning.Observation.RuleFits.
func (c *Controller) RuleFits(s affinity.Suggestion) (obstacle string, known bool) {
	rule, isPin := s.Pin()
	if !isPin || !c.cfg.Store.IsLeader() {
		return "", c.cfg.Store.IsLeader()
	}
	r := &c.remedies
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.byCommand, func(_ string, check remedyCheck) bool { return !check.due && time.Since(check.at) > remedyExpiry })
	check := r.byCommand[s.Command()]
	if check.rule, check.due = rule, time.Since(check.at) > remedyRefresh; check.due {
		r.byCommand[s.Command()] = check
		select {
		case r.wake <- struct{}{}:
		default:
		}
	}
	return check.obstacle, !check.at.IsZero()
}

// checkRemedies runs the checks that are due, until ctx is done.
func (c *Controller) checkRemedies(ctx context.Context) {
	for r := &c.remedies; ; {
		select {
		case <-r.wake:
		case <-ctx.Done():
			return
		}
		r.mu.Lock()
		checks := maps.Clone(r.byCommand)
		r.mu.Unlock()
		for command, check := range checks {
			if check.due {
				obstacle := c.obstacleToPin(ctx, check.rule)
				r.mu.Lock()
				r.byCommand[command] = remedyCheck{at: time.Now(), obstacle: obstacle}
				r.mu.Unlock()
			}
		}
	}
}

// obstacleToPin returns why an operator could not add a rule once the running jobs have finished, or "".
func (c *Controller) obstacleToPin(ctx context.Context, rule topology.Rule) string {
	s, _ := WithoutSuperseded(c.cfg.Store.State(), rule)
	idle := *s
	idle.Jobs, idle.Rules = map[uint64]topology.Job{}, slices.DeleteFunc(slices.Clone(s.Rules), topology.Rule.Partial)
	classify := classifier(&idle, rule)
	sizes, _ := c.sample(ctx, groupsOfRule(s, rule), func(group int) keyspace.Survey { // the checks report a group that fails
		survey := keyspace.ForRule(masterOf(s, group), rule, classify)
		survey.MaxKeys = forecastSample
		return survey
	})
	add := topology.RuleAdd{Rule: rule, Replace: true, Options: topology.JobOptions{Consent: true}} // Consent skips the scan for name conflicts
	_, checks := c.CheckHomes(ctx, c.cfg.PreflightTimeout, &idle, add, HomeSlots(&idle, sizes))
	for _, check := range checks {
		if check.Result == migrate.ResultFail {
			return check.Text
		}
	}
	return ""
}
