package admin

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"codis/admin/internal/operation"
	"codis/migrate"
	"codis/migrate/keyspace"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/affinity"
	"codis/router/bytesize"
	"codis/router/resp"
)

// This file has the leader's side of colocate auto. It turns a node's affinity.Demand into rule jobs, within the limits.

const (
	// demandCommand carries a demand to the leader. Only nodes can send it.
	demandCommand = "CODIS.DEMAND"
	// demandRetry is the interval at which a demand is retried while the cluster cannot act on it.
	demandRetry = 100 * time.Millisecond
	// Clients wait for the checks, so these sample few keys and give up early. The job itself checks each key.
	demandSample  = 20_000
	demandChecks  = 500 * time.Millisecond
	refusalExpiry = 10 * time.Second
	// jobUnit is the duration for which a job counts once against colocate-max-jobs.
	jobUnit = 30 * time.Second
)

// errNotNow means that a demand should be retried.
var errNotNow = errors.New("the cluster cannot add a rule now")

// autoRules is the state of the automatic rules on the leader.
type autoRules struct {
	// turn has capacity one, and is full while a demand is being served. It guards jobs and refusals.
	turn chan struct{}
	// jobs has one entry per jobUnit of each job in the last hour.
	jobs     []time.Time
	refusals map[string]autoRefusal

	// mu is held while a rule is proposed. operators counts the commands in progress that a rule job would get in the way of.
	mu        sync.Mutex
	operators int
}

type autoRefusal struct {
	reason error
	until  time.Time
}

// Colocate implements router.Config.Colocate.
func (o *Ops) Colocate(ctx context.Context, d affinity.Demand) error {
	ctx, cancel := context.WithTimeout(ctx, o.cfg.AttachTimeout)
	defer cancel()
	d.Client = o.via(d.Client).Name
	for {
		serve := o.forwardDemand
		if o.cfg.Store.IsLeader() {
			serve = o.serveDemand
		}
		if err := serve(ctx, d); !errors.Is(err, errNotNow) {
			return err
		}
		select {
		case <-time.After(demandRetry):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// forwardDemand sends a demand to the leader, which replies with the reason for a refusal, an empty string, or an error for errNotNow.
func (o *Ops) forwardDemand(ctx context.Context, d affinity.Demand) error {
	text, _ := json.Marshal(d) // cannot fail
	reply, err := o.forward(ctx, newCaller(d.Client), o.cfg.AttachTimeout, [][]byte{[]byte(demandCommand), text})
	switch r, _, invalid := resp.ParseReply(reply); {
	case err != nil || invalid != nil || r.Kind != resp.KindBulk:
		return errNotNow
	case len(r.Str) > 0:
		return errors.New(r.Text())
	}
	return nil
}

// serveForwardedDemand is the other side of forwardDemand.
func (o *Ops) serveForwardedDemand(ctx context.Context, text []byte) []byte {
	ctx, cancel := context.WithTimeout(ctx, o.cfg.AttachTimeout)
	defer cancel()
	var d affinity.Demand
	err := json.Unmarshal(text, &d)
	if err == nil && len(d.Family) > 0 {
		err = o.serveDemand(ctx, d)
	}
	switch {
	case errors.Is(err, errNotNow):
		return resp.AppendError(nil, "TRYAGAIN "+err.Error())
	case err != nil:
		return resp.AppendBulkString(nil, err.Error())
	}
	return resp.AppendBulkString(nil, "")
}

// serveDemand runs rule jobs until the keys of a demand are in one slot.
func (o *Ops) serveDemand(ctx context.Context, d affinity.Demand) error {
	select {
	case o.auto.turn <- struct{}{}:
		defer func() { <-o.auto.turn }()
	case <-ctx.Done():
		return errNotNow
	}
	for {
		s, idle := o.awaitState(ctx, func(s *topology.State) bool {
			_, running := s.RuleJob()
			return !running || inEffect(s, d)
		})
		if !idle || !o.cfg.Store.IsLeader() {
			return errNotNow
		}
		if !s.AutoRules() {
			return errors.New("the setting colocate is not auto")
		}
		step, err := affinity.Plan(s, s.Placement(), d)
		if step == nil || err != nil {
			return err
		}
		if err := o.addAutomatic(ctx, s, *step); err != nil {
			return err
		}
	}
}

// inEffect reports whether a running job has already moved the keys of a demand, and only has to delete them on their source. A
// database rule must finish, because DBSIZE in a transaction would count the job's own keys.
func inEffect(s *topology.State, d affinity.Demand) bool {
	j, adding := s.AutomaticJob()
	if r, _ := s.Rule(j.Rule); !adding || len(r.Except) > 0 || len(r.Prefixes) == 0 || j.State != topology.JobRunning {
		return false
	}
	step, err := affinity.Plan(s, s.Placement(), d)
	return step == nil && err == nil
}

// addAutomatic starts the job for a step, unless that exceeds a limit.
func (o *Ops) addAutomatic(ctx context.Context, s *topology.State, step affinity.Step) (err error) {
	a, now := &o.auto, time.Now()
	scope := fmt.Sprint(*step.Rule.DB, step.Rule.Prefixes, s.Settings.Int("colocate-max-share"))
	maps.DeleteFunc(a.refusals, func(_ string, r autoRefusal) bool { return now.After(r.until) })
	if r, ok := a.refusals[scope]; ok {
		return r.reason
	}
	if limit := s.Settings.Int("colocate-max-jobs"); a.recentJobs(s, now) >= limit {
		return fmt.Errorf("the limit of %d jobs per hour is reached (colocate-max-jobs)", limit)
	}
	defer func() {
		if err != nil && !errors.Is(err, errNotNow) {
			a.refusals[scope] = autoRefusal{err, time.Now().Add(refusalExpiry)}
		}
	}()
	if a.operatorActive() || !o.mastersRespond(ctx, s) {
		return errNotNow
	}
	sizes, homes, err := o.homesFor(ctx, s, step)
	if err != nil {
		return err
	}
	if mover, ok := o.cfg.Mover.(interface{ Yield() func() }); ok {
		defer mover.Yield()()
	}
	add := topology.RuleAdd{Rule: step.Rule, Replace: true, Options: topology.JobOptions{Consent: true}}
	ready, ok := o.awaitState(ctx, func(next *topology.State) bool {
		_, err := simulate(next, add)
		return next.Unassigned() > 0 || !errors.Is(err, &topology.Error{Code: topology.CodeBusy})
	})
	if !ok || !ready.SameRules(s) || ready.Slots != s.Slots {
		return errNotNow
	}
	change := o.checkHomes(ctx, demandChecks, ready, add, sizes, homes)
	if change.checks.Err() != nil { // the checks may only have been too hasty
		change = o.checkHomes(ctx, o.cfg.PreflightTimeout, ready, add, sizes, homes)
	}
	if err := change.checks.Err(); err != nil {
		if !o.mastersRespond(ctx, o.cfg.Store.State()) {
			return errNotNow
		}
		a.jobs = append(a.jobs, now) // it has interrupted the migrations
		return fmt.Errorf("a check failed: %w", err)
	}
	return o.proposeAutomatic(ctx, ready, change.body, step.Rule.Auto.Client)
}

// proposeAutomatic commits a rule that was planned for state s, unless an operator's command is in progress.
func (o *Ops) proposeAutomatic(ctx context.Context, s *topology.State, add topology.Body, client string) error {
	a := &o.auto
	a.mu.Lock()
	defer a.mu.Unlock()
	latest := o.cfg.Store.State()
	if a.operators > 0 || !latest.SameRules(s) || !latest.AutoRules() ||
		o.commit(ctx, topology.Command{Who: client, ExpectEpoch: latest.Epoch, Body: add}) != nil {
		return errNotNow
	}
	a.jobs = append(a.jobs, time.Now())
	return nil
}

// recentJobs returns what counts against colocate-max-jobs.
func (a *autoRules) recentJobs(s *topology.State, now time.Time) int {
	since := now.Add(-time.Hour)
	a.jobs = slices.DeleteFunc(a.jobs, func(at time.Time) bool { return at.Before(since) })
	n := len(a.jobs)
	for _, j := range s.Jobs {
		if r, _ := s.Rule(j.Rule); r.Auto != nil && j.EndedAt > since.UnixMilli() {
			n += int((j.EndedAt - max(j.CreatedAt, since.UnixMilli())) / jobUnit.Milliseconds())
		}
	}
	return n
}

func (a *autoRules) operatorActive() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.operators > 0
}

// suspendAutoRules waits for the job of an automatic rule, if it is making progress. No other one starts until resume is called.
func (o *Ops) suspendAutoRules(ctx context.Context) (resume func()) {
	count := func(n int) {
		o.auto.mu.Lock()
		defer o.auto.mu.Unlock()
		o.auto.operators += n
	}
	count(1)
	o.awaitState(ctx, func(s *topology.State) bool {
		j, running := s.AutomaticJob()
		return !running || j.State == topology.JobPaused || j.Reason != "" && time.Since(time.UnixMilli(j.CreatedAt)) > o.cfg.AttachTimeout
	})
	return func() { count(-1) }
}

// awaitState returns the first state that satisfies a condition. Once ctx is done, it returns the latest one and false.
func (o *Ops) awaitState(ctx context.Context, condition func(*topology.State) bool) (*topology.State, bool) {
	changed, end := o.cfg.Store.Subscribe()
	defer end()
	for {
		s := o.cfg.Store.State()
		if condition(s) {
			return s, true
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return s, false
		}
	}
}

// mastersRespond reports whether every group with slots has a master that responds and is not being replaced.
func (o *Ops) mastersRespond(ctx context.Context, s *topology.State) bool {
	var masters []redis.Target
	for id := range groupsWithSlots(s) {
		if s.Groups[id].Promotion != nil {
			return false
		}
		masters = append(masters, masterOf(s, id))
	}
	return !slices.ContainsFunc(redis.InspectAll(ctx, masters), func(f redis.Seen) bool { return f.Err != nil || f.Role != redis.RoleMaster })
}

func groupsWithSlots(s *topology.State) map[int]bool {
	groups := map[int]bool{}
	for _, slot := range s.Slots {
		groups[slot.Group] = true
	}
	delete(groups, 0)
	return groups
}

// homesFor measures the keys of a step, and returns the slots that it can have without exceeding colocate-max-share, the best first.
func (o *Ops) homesFor(ctx context.Context, s *topology.State, step affinity.Step) (sizes map[int]keyspace.Load, homes []int, err error) {
	if n := s.Unassigned(); n > 0 {
		return nil, nil, fmt.Errorf("%d slots are unassigned", n)
	}
	unit := s.Unit(step.Rule)
	sizes, err = o.sample(ctx, sortedKeys(groupsWithSlots(s)), func(group int) keyspace.Survey {
		survey := keyspace.Matching(masterOf(s, group), unit)
		survey.MaxKeys = demandSample
		return survey
	})
	if err != nil {
		return nil, nil, fmt.Errorf("its size cannot be measured: %w", err)
	}
	var total int64
	for _, size := range sizes {
		total += size.Bytes
	}
	if homes = homeSlots(s, sizes); step.Pinned {
		homes = []int{step.Rule.Slot}
	}
	health, share := o.cfg.Health(), int64(s.Settings.Int("colocate-max-share"))
	probed := true
	homes = slices.DeleteFunc(homes, func(slot int) bool {
		h := health[s.Groups[s.Slots[slot].Group].Master]
		memory := cmp.Or(h.MaxMemory, h.HostMemory())
		probed = probed && h.Memory > 0
		return total > memory*share/100 && (memory > 0 || h.Memory <= 0) // some hosted servers report no limit
	})
	if len(homes) == 0 && !probed {
		return nil, nil, errNotNow
	}
	if len(homes) == 0 {
		return nil, nil, fmt.Errorf("it would hold %s, more than %d%% of a server's memory (colocate-max-share)", bytesize.Format(total), share)
	}
	return sizes, homes, nil
}

// recordedRules returns the automatic rules that the recorded traffic needs before a cluster gets its second group, and the state with
// them. reasons explains why there are no others.
func (o *Ops) recordedRules(ctx context.Context, s *topology.State, record affinity.Record) (adds []topology.RuleAdd, _ *topology.State, reasons []string) {
	demands := affinity.Recorded(s, record)
	for len(demands) > 0 {
		step, err := affinity.Plan(s, s.Placement(), demands[0])
		var homes []int
		if err == nil && step != nil {
			_, homes, err = o.homesFor(ctx, s, *step)
		}
		if err == nil && step != nil {
			add, next := topology.RuleAdd{Rule: step.Rule, Replace: true}, s
			add.Rule.Slot = homes[0]
			if next, err = simulate(s, add); err == nil {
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

// deleteSuperseded deletes the automatic rules that are in the way of an operator's rule, and waits for their jobs.
func (o *Ops) deleteSuperseded(ctx context.Context, who Caller, r RuleAdd) error {
	for _, name := range o.cfg.Store.State().Superseded(r.rule()) {
		del := topology.RuleDel{Name: name, Options: r.limits()}
		if err := checksError(o.preflightRule(ctx, o.cfg.Store.State(), del)); err != nil && !r.Force {
			return err
		}
		if err := o.propose(ctx, who, del); err != nil {
			return err
		}
		s, _ := o.awaitState(ctx, func(s *topology.State) bool {
			_, running := s.RuleJob()
			return !running
		})
		if _, left := s.Rule(name); left {
			return operation.Refuse(topology.CodeBusy, "see CODIS.JOBS, and repeat this command", "automatic rule %s is in the way, and its deletion has not finished", name)
		}
	}
	return nil
}

// withoutSuperseded returns the state that deleteSuperseded would leave, and a check that names the deleted rules.
func withoutSuperseded(s *topology.State, r topology.Rule) (*topology.State, migrate.Report) {
	names := s.Superseded(r)
	if names == nil {
		return s, nil
	}
	rest := *s
	rest.Rules = slices.DeleteFunc(slices.Clone(s.Rules), func(old topology.Rule) bool { return slices.Contains(names, old.Name) })
	return &rest, migrate.Report{{Name: "colocation", Result: migrate.ResultWarn,
		Text: fmt.Sprintf("automatic rule %s is deleted first, which distributes its keys", strings.Join(names, ", "))}}
}
