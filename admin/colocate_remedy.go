package admin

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

// ruleFits implements Observation.RuleFits.
func (o *Ops) ruleFits(s affinity.Suggestion) (obstacle string, known bool) {
	rule, isPin := s.Pin()
	if !isPin || !o.cfg.Store.IsLeader() {
		return "", o.cfg.Store.IsLeader()
	}
	r := &o.remedies
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.byCommand, func(_ string, c remedyCheck) bool { return !c.due && time.Since(c.at) > remedyExpiry })
	c := r.byCommand[s.Command()]
	if c.rule, c.due = rule, time.Since(c.at) > remedyRefresh; c.due {
		r.byCommand[s.Command()] = c
		select {
		case r.wake <- struct{}{}:
		default:
		}
	}
	return c.obstacle, !c.at.IsZero()
}

// checkRemedies runs the checks that are due, until ctx is done.
func (o *Ops) checkRemedies(ctx context.Context) {
	for r := &o.remedies; ; {
		select {
		case <-r.wake:
		case <-ctx.Done():
			return
		}
		r.mu.Lock()
		checks := maps.Clone(r.byCommand)
		r.mu.Unlock()
		for command, c := range checks {
			if c.due {
				obstacle := o.obstacleToPin(ctx, c.rule)
				r.mu.Lock()
				r.byCommand[command] = remedyCheck{at: time.Now(), obstacle: obstacle}
				r.mu.Unlock()
			}
		}
	}
}

// obstacleToPin returns why an operator could not add a rule once the running jobs have finished, or "".
func (o *Ops) obstacleToPin(ctx context.Context, rule topology.Rule) string {
	s, _ := withoutSuperseded(o.cfg.Store.State(), rule)
	idle := *s
	idle.Jobs, idle.Rules = map[uint64]topology.Job{}, slices.DeleteFunc(slices.Clone(s.Rules), topology.Rule.Partial)
	classify := classifier(&idle, rule)
	sizes, _ := o.sample(ctx, groupsOfRule(s, rule), func(group int) keyspace.Survey { // the checks report a group that fails
		survey := keyspace.ForRule(masterOf(s, group), rule, classify)
		survey.MaxKeys = forecastSample
		return survey
	})
	add := topology.RuleAdd{Rule: rule, Replace: true, Options: topology.JobOptions{Consent: true}} // Consent skips the scan for name conflicts
	homes := homeSlots(&idle, sizes)
	for _, c := range o.checkHomes(ctx, o.cfg.PreflightTimeout, &idle, add, sizes, homes).checks {
		if c.Result == migrate.ResultFail {
			return c.Text
		}
	}
	return ""
}
