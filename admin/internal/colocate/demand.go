package colocate

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"codis/migrate/redis"
	"codis/raftstore/period"
	"codis/raftstore/topology"
	"codis/router/affinity"
	"codis/router/resp"
)

// This file has the leader's side of colocate auto. It turns a node's affinity.Demand into rule jobs, within the limits.

const (
	// DemandCommand carries a demand to the leader. Only nodes can send it.
	DemandCommand = "CODIS.DEMAND"
	// demandRetry is the interval at which a demand is retried while the cluster cannot act on it.
	demandRetry = 100 * time.Millisecond
	// demandChecks is the timeout of the preflight checks for an automatic rule. It is short because clients are waiting, and because
	// the job checks each key anyway.
	demandChecks = 500 * time.Millisecond
	// The leader caches the refusal of a rule for refusalExpiry, or for abandonedExpiry if the rule's job was abandoned.
	refusalExpiry   = 10 * time.Second
	abandonedExpiry = 10 * time.Minute
	// jobUnit weights long jobs: each full jobUnit that a job has run counts as one more job against colocate-max-jobs.
	jobUnit = 30 * time.Second
	// maxScanningJobs is the number of automatic jobs that may scan the servers at the same time.
	maxScanningJobs = 4
)

// errNotNow means that a demand should be retried.
var errNotNow = errors.New("the cluster cannot add a rule now")

var errCheckFailed = errors.New("a check failed")

type autoRefusal struct {
	rule   topology.Rule
	reason error
	until  time.Time
}

// Demand asks the leader to put keys in one slot. It returns context.DeadlineExceeded once there has been no progress for hold-deadline.
func (c *Controller) Demand(ctx context.Context, d affinity.Demand) error {
	for stalled := (time.Time{}); ; {
		serve := c.forwardDemand
		if c.cfg.Store.IsLeader() {
			serve = c.serveDemand
		}
		if err := serve(ctx, d); !errors.Is(err, errNotNow) {
			return err
		}
		if stalled = cmp.Or(stalled, time.Now()); time.Since(stalled) >= c.holdDeadline() {
			return context.DeadlineExceeded
		}
		if period.Sleep(ctx, demandRetry) != nil {
			return ctx.Err()
		}
	}
}

func (c *Controller) holdDeadline() time.Duration {
	return c.cfg.Store.State().Settings.Duration("hold-deadline")
}

// forwardDemand sends a demand to the leader, which replies with the reason for a refusal, an empty string, or an error for errNotNow.
func (c *Controller) forwardDemand(ctx context.Context, d affinity.Demand) error {
	text, _ := json.Marshal(d) // cannot fail
	reply, err := c.cfg.Forward(ctx, d.Client, [][]byte{[]byte(DemandCommand), text})
	switch r, _, invalid := resp.ParseReply(reply); {
	case err != nil || invalid != nil || r.Kind != resp.KindBulk:
		return errNotNow
	case len(r.Str) > 0:
		return errors.New(r.Text())
	}
	return nil
}

// ServeForwarded serves the argument of a DemandCommand, and returns the reply for forwardDemand.
func (c *Controller) ServeForwarded(ctx context.Context, text []byte) []byte {
	var d affinity.Demand
	err := json.Unmarshal(text, &d)
	if err == nil && len(d.Family) > 0 && len(d.Keys) > 0 {
		err = c.serveDemand(ctx, d)
	}
	switch {
	case errors.Is(err, errNotNow):
		return resp.AppendError(nil, "TRYAGAIN "+err.Error())
	case err != nil:
		return resp.AppendBulkString(nil, err.Error())
	}
	return resp.AppendBulkString(nil, "")
}

// serveDemand runs rule jobs until the keys of a demand are in one slot. It also returns nil after a while if the jobs are still making
// progress, and the node then repeats the demand.
func (c *Controller) serveDemand(parent context.Context, d affinity.Demand) error {
	ctx, cancel := context.WithTimeout(parent, c.cfg.JobTimeout/2)
	defer cancel()
	if mover, ok := c.cfg.Mover.(scheduler); ok && d.Eager {
		for _, key := range d.Names {
			defer mover.Expedite(key.DB, key.Name)()
		}
	}
	for {
		blockers, err := c.advance(ctx, d)
		if err == nil && len(blockers) > 0 {
			err = c.awaitProgress(ctx, blockers)
		}
		if ctx.Err() != nil && parent.Err() == nil && len(blockers) > 0 {
			return nil
		}
		if err != nil || len(blockers) == 0 {
			return err
		}
	}
}

// awaitProgress waits until one of the jobs has finished or completed a cutover. It returns errNotNow if all are hindered.
func (c *Controller) awaitProgress(ctx context.Context, jobs []topology.Job) error {
	var stuck bool
	_, ok := c.awaitState(ctx, func(s *topology.State) bool {
		stuck = !c.cfg.Store.IsLeader() || !slices.ContainsFunc(jobs, func(j topology.Job) bool { return !isHindered(s.Jobs[j.ID]) })
		return stuck || slices.ContainsFunc(jobs, func(j topology.Job) bool {
			now, exists := s.Jobs[j.ID]
			return !exists || now.State.Finished() || now.Progress.SlotsDone != j.Progress.SlotsDone
		})
	})
	if stuck || !ok {
		return errNotNow
	}
	return nil
}

// advance starts the next job for a demand. It returns the jobs to wait for before the next step, or none if the keys are in one slot.
func (c *Controller) advance(ctx context.Context, d affinity.Demand) (blockers []topology.Job, _ error) {
	if blockers = changingKeys(c.cfg.Store.State(), d); blockers != nil {
		if hasArrived(c.cfg.Store.State(), d, blockers) {
			return nil, nil
		}
		return blockers, nil
	}
	select {
	case c.turn <- struct{}{}:
		defer func() { <-c.turn }()
	case <-ctx.Done():
		return nil, errNotNow
	}
	s := c.cfg.Store.State()
	switch blockers = changingKeys(s, d); {
	case !c.cfg.Store.IsLeader():
		return nil, errNotNow
	case !s.AutoRules():
		return nil, errors.New("the setting colocate is not auto")
	case blockers != nil:
		return blockers, nil
	}
	var reasons affinity.Reasons
	for _, option := range affinity.Options(s, s.Placement(), d) {
		err := cmp.Or(option.Err, c.refusalOf(s, option.Rule))
		if err == nil {
			blockers, err = c.addAutomatic(ctx, s, option.Step)
		}
		if err == nil || errors.Is(err, errNotNow) {
			return blockers, err
		}
		reasons.Add(err)
	}
	return nil, reasons.Err()
}

// hasArrived reports whether an Eager demand need not wait for the rest of the jobs, because a new rule for objects has gathered its keys.
func hasArrived(s *topology.State, d affinity.Demand, jobs []topology.Job) bool {
	r, _ := s.Rule(jobs[0].Rule)
	return d.Eager && d.Names != nil && r.Kind == topology.RuleObject && affinity.Use{Keys: d.Names}.Slot(s.Placement()) != affinity.SeveralSlots
}

// changingKeys returns the rule jobs that may still change the slots of a demand's keys. It omits a job whose rule is already in effect,
// and that only has to delete the moved keys from their source. The job of a database rule is included until it has finished, because
// DBSIZE in a transaction would count the job's temporary keys.
func changingKeys(s *topology.State, d affinity.Demand) (jobs []topology.Job) {
	for _, j := range s.RuleJobs() {
		r, _ := s.Rule(j.Rule)
		inEffect := j.Kind == topology.JobColocate && j.State == topology.JobRunning && !r.Partial() && len(r.Prefixes) > 0
		if !inEffect && d.Overlaps(r) {
			jobs = append(jobs, j)
		}
	}
	return jobs
}

// jobsInTheWay returns the rule jobs that keep a job for r from starting. The caller must wait until one of them has finished.
func jobsInTheWay(s *topology.State, r topology.Rule) []topology.Job {
	var scanning []topology.Job
	for _, j := range s.RuleJobs() {
		other, _ := s.Rule(j.Rule)
		if s.Format < topology.RuleKindsFormat || other.Overlaps(r) {
			return []topology.Job{j}
		}
		if other.Auto != nil && other.Kind != topology.RuleExact && !isHindered(j) {
			scanning = append(scanning, j)
		}
	}
	if r.Kind == topology.RuleExact || len(scanning) < maxScanningJobs {
		return nil
	}
	return scanning
}

// addAutomatic starts the job for a step, unless that exceeds a limit. It returns that job, or those that must finish first.
func (c *Controller) addAutomatic(ctx context.Context, s *topology.State, step affinity.Step) ([]topology.Job, error) {
	scans := step.Rule.Kind != topology.RuleExact
	if limit := step.Limit(s, "colocate-max-jobs"); scans && c.recentJobs(s, time.Now()) >= limit {
		return nil, fmt.Errorf("the limit of %d jobs per hour is reached (colocate-max-jobs)", limit)
	}
	if blockers := jobsInTheWay(s, step.Rule); blockers != nil {
		return blockers, nil
	}
	if c.operatorActive() {
		return nil, errNotNow
	}
	add, err := c.planAutomatic(ctx, s, step, demandChecks)
	for repeated := false; err != nil; repeated = true {
		if ctx.Err() != nil || !c.mastersRespond(ctx, s, groupsOfRule(s, step.Rule)) || !sameGroups(s, c.cfg.Store.State()) {
			return nil, errNotNow
		}
		// The only cause may be the short timeout, or a server's stall that has just ended.
		mayPass := errors.Is(err, errUnmeasured) || errors.Is(err, errCheckFailed)
		if repeated || !mayPass {
			c.refuse(s, step.Rule, err, refusalExpiry)
			return nil, err
		}
		add, err = c.planAutomatic(ctx, s, step, c.cfg.PreflightTimeout)
	}
	job, err := c.proposeAutomatic(ctx, s, add)
	if err != nil {
		return nil, err
	}
	if scans {
		c.jobs = append(c.jobs, time.Now())
	}
	return []topology.Job{job}, nil
}

// planAutomatic returns the command for a step, with the best slot that passes the checks.
func (c *Controller) planAutomatic(ctx context.Context, s *topology.State, step affinity.Step, checkTimeout time.Duration) (topology.RuleAdd, error) {
	add := topology.RuleAdd{Rule: step.Rule, Replace: true, Options: topology.JobOptions{Consent: true}}
	homes, err := c.homesFor(ctx, s, step, demandSample)
	if err != nil {
		return add, err
	}
	if step.Wider != nil {
		add.Rule.Auto.Obstacle = c.obstacleTo(ctx, s, *step.Wider)
	}
	idle := *s // migrations will yield
	idle.Jobs = maps.Clone(s.Jobs)
	maps.DeleteFunc(idle.Jobs, func(_ uint64, j topology.Job) bool { return j.Rule == "" })
	slot, checks := c.CheckHomes(ctx, checkTimeout, &idle, add, homes)
	if err := checks.Err(); err != nil {
		return add, fmt.Errorf("%w: %w", errCheckFailed, err)
	}
	add.Rule.Slot = slot
	return add, nil
}

// proposeAutomatic interrupts the migrations and commits a rule that was planned for state s, unless that plan is outdated or an
// operator's command is in progress.
func (c *Controller) proposeAutomatic(ctx context.Context, s *topology.State, add topology.RuleAdd) (topology.Job, error) {
	if mover, ok := c.cfg.Mover.(scheduler); ok {
		defer mover.Yield()()
	}
	if !c.awaitYield(ctx) {
		return topology.Job{}, errNotNow
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	latest := c.cfg.Store.State()
	if c.operators > 0 || !latest.AutoRules() || !slices.Equal(overlappingRules(s, add.Rule), overlappingRules(latest, add.Rule)) {
		return topology.Job{}, errNotNow
	}
	out, err := c.cfg.Store.Propose(ctx, topology.Command{Who: add.Rule.Auto.Client, Body: add})
	if cmp.Or(err, out.Err()) != nil {
		return topology.Job{}, errNotNow
	}
	return topology.Job{ID: out.Epoch}, nil
}

// awaitYield reports whether the migrations have abandoned or finished their batches. It gives up on one that is hindered.
func (c *Controller) awaitYield(ctx context.Context) bool {
	migrating := func(s *topology.State, test func(topology.Job) bool) bool {
		return slices.ContainsFunc(slices.Collect(maps.Values(s.Jobs)), func(j topology.Job) bool { return j.Rule == "" && len(j.Batches) > 0 && test(j) })
	}
	for ctx.Err() == nil {
		limited, cancel := context.WithTimeout(ctx, c.holdDeadline())
		s, done := c.awaitState(limited, func(s *topology.State) bool { return !migrating(s, func(topology.Job) bool { return true }) })
		if cancel(); done || migrating(s, isHindered) {
			return done
		}
	}
	return false
}

// overlappingRules identifies the rules that a plan for r depends on.
func overlappingRules(s *topology.State, r topology.Rule) (rules []string) {
	for _, other := range s.Rules {
		if other.Overlaps(r) {
			rules = append(rules, fmt.Sprint(other.Name, other.Slot, other.Prefixes))
		}
	}
	return rules
}

// refusalKey identifies the rules that get the same refusal.
func refusalKey(s *topology.State, r topology.Rule) string {
	return fmt.Sprint(r.Kind, *r.DB, r.Prefixes, s.Settings.Int("colocate-max-share"))
}

// refuse remembers for a while why a rule cannot be added.
func (c *Controller) refuse(s *topology.State, r topology.Rule, reason error, duration time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	maps.DeleteFunc(c.refusals, func(_ string, r autoRefusal) bool { return now.After(r.until) })
	c.refusals[refusalKey(s, r)] = autoRefusal{r, reason, now.Add(duration)}
}

// refusalOf returns the remembered reason why a rule cannot be added, or nil.
func (c *Controller) refusalOf(s *topology.State, r topology.Rule) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if r.DB == nil {
		return nil
	}
	if refusal := c.refusals[refusalKey(s, r)]; time.Now().Before(refusal.until) {
		return refusal.reason
	}
	return nil
}

// recentJobs returns the number of jobs in the last hour, for comparison with colocate-max-jobs. See jobUnit for long jobs.
func (c *Controller) recentJobs(s *topology.State, now time.Time) int {
	since := now.Add(-time.Hour)
	c.jobs = slices.DeleteFunc(c.jobs, func(at time.Time) bool { return at.Before(since) })
	n := len(c.jobs)
	for _, j := range s.Jobs {
		if r, _ := s.Rule(j.Rule); r.Auto != nil && r.Kind != topology.RuleExact && j.EndedAt > since.UnixMilli() {
			n += int((j.EndedAt - max(j.CreatedAt, since.UnixMilli())) / jobUnit.Milliseconds())
		}
	}
	return n
}

// sameGroups reports whether no group has changed between two states, as one does in a switchover.
func sameGroups(a, b *topology.State) bool {
	return maps.EqualFunc(a.Groups, b.Groups, func(a, b topology.Group) bool { return a.Epoch == b.Epoch })
}

// mastersRespond reports whether each of the groups has a master that responds, has been probed and is not being replaced.
func (c *Controller) mastersRespond(ctx context.Context, s *topology.State, groups []int) bool {
	var masters []redis.Target
	for _, id := range groups {
		if s.Groups[id].Promotion != nil || c.cfg.Health()[s.Groups[id].Master].Memory <= 0 {
			return false
		}
		masters = append(masters, masterOf(s, id))
	}
	return !slices.ContainsFunc(redis.InspectAll(ctx, masters), func(f redis.Seen) bool { return f.Err != nil || f.Role != redis.RoleMaster })
}

// RecordedRules returns the automatic rules that the recorded traffic needs before a cluster gets its second group, and the state after
// adding them. If some of the traffic cannot get a rule, reasons explains why.
func (c *Controller) RecordedRules(ctx context.Context, s *topology.State, record affinity.Record) (adds []topology.RuleAdd, _ *topology.State, reasons []string) {
	demands := affinity.Recorded(s, record)
	for len(demands) > 0 {
		step, err := affinity.Plan(s, s.Placement(), demands[0])
		var homes []int
		if err == nil && step != nil {
			homes, err = c.homesFor(ctx, s, *step, demandSample)
		}
		if err == nil && step != nil {
			add, next := topology.RuleAdd{Rule: step.Rule, Replace: true}, s
			add.Rule.Slot = homes[0]
			if next, err = Simulate(s, add); err == nil {
				adds, s = append(adds, add), next
				continue
			}
		}
		if demands = demands[1:]; err != nil && !slices.Contains(reasons, err.Error()) {
			reasons = append(reasons, err.Error())
		}
	}
	return adds, s, reasons
}
