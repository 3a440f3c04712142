package colocate

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"codis/migrate"
	"codis/migrate/keyspace"
	"codis/raftstore/topology"
)

// CheckHomes returns the first of the slots whose group has room for a new rule, or else the first slot, with its preflight checks.
func (c *Controller) CheckHomes(ctx context.Context, timeout time.Duration, s *topology.State, add topology.RuleAdd, homes []int) (slot int, checks migrate.Report) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for i, home := range homes {
		add.Rule.Slot = home
		report := c.Preflight(ctx, s, add)
		if !slices.ContainsFunc(report, func(c migrate.Check) bool { return c.Name == migrate.CheckMemory && c.Result != migrate.ResultOK }) {
			return home, report
		}
		if i == 0 {
			slot, checks = home, report
		}
	}
	return slot, checks
}

// HomeSlots returns a slot of each group for a new rule, ordered by suitability: most matching data first, then fewest rules.
func HomeSlots(s *topology.State, sizes map[int]keyspace.Load) (slots []int) {
	rules := map[int]int{}
	for _, r := range s.Rules {
		if r.Kind == topology.RulePin {
			rules[s.Slots[r.Slot].Group]++
		}
	}
	groups := sortedKeys(s.Groups)
	slices.SortStableFunc(groups, func(a, b int) int { return cmp.Or(cmp.Compare(sizes[b].Bytes, sizes[a].Bytes), rules[a]-rules[b]) })
	for _, group := range groups {
		if slot, ok := s.SlotForRule(group); ok {
			slots = append(slots, slot)
		}
	}
	return slots
}

// Simulate returns the state that would result from a command.
func Simulate(s *topology.State, body topology.Body) (*topology.State, error) {
	next, outcome := topology.Apply(s, s.Epoch+1, topology.Command{Body: body})
	return next, outcome.Err()
}

// Preflight runs the checks for the job that a command would start.
func (c *Controller) Preflight(ctx context.Context, s *topology.State, body topology.Body) (report migrate.Report) {
	planned, err := Simulate(s, body)
	if checker, ok := c.cfg.Mover.(ruleChecker); ok && err == nil {
		report, err = checker.PreflightRule(ctx, planned)
	}
	if err != nil {
		report = append(report, migrate.Check{Name: "preflight", Result: migrate.ResultFail, Text: err.Error()})
	}
	return report
}

// WithoutSuperseded returns the state without the automatic rules that conflict with r, and a check that names them.
func WithoutSuperseded(s *topology.State, r topology.Rule) (*topology.State, migrate.Report) {
	names := s.Superseded(r)
	if names == nil {
		return s, nil
	}
	rest, when := *s, "first"
	if r.Kind == topology.RuleSplit {
		when = "too"
	}
	rest.Rules = slices.DeleteFunc(slices.Clone(s.Rules), func(old topology.Rule) bool { return slices.Contains(names, old.Name) })
	return &rest, migrate.Report{{Name: "colocation", Result: migrate.ResultWarn,
		Text: fmt.Sprintf("automatic rule %s is deleted %s, which distributes its keys", strings.Join(names, ", "), when)}}
}
