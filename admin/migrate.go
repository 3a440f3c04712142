package admin

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"

	"codis/admin/internal/operation"
	"codis/migrate"
	"codis/migrate/keyspace"
	"codis/migrate/redis"
	"codis/raftstore/topology"
)

func migrateOperations() []Operation {
	return []Operation{{
		Name: "CODIS.MIGRATE", HTTP: "migrate POST /migrations", Takes: TakesKeys, AwaitsRules: true, Do: operation.Change((*Ops).migrate),
		Help: "Migrate slots and their keys to a group",
		About: "Starts a background job; the keys stay readable and writable. Slots that the group already owns are\n" +
			"skipped. CODIS.JOBS shows the job, and CODIS.JOB pauses, resumes or cancels it.",
		Examples: []string{"codis migrate 0 255 3 --dry-run", "codis migrate 0 255 3 --keys 5000", "codis job $(codis migrate 7 7 2 --json | jq .job) wait"},
	}, {
		Name: "CODIS.MIGRATE", Sub: "COUNT", Flag: true, HTTP: "migrate POST /migrations", Takes: TakesKeys, AwaitsRules: true, Do: operation.Change((*Ops).migrateCount),
		Help:     "Migrate a group's N highest-numbered slots",
		Examples: []string{"codis migrate --count 64 1 3"},
	}, {
		Name: "CODIS.REBALANCE", HTTP: "rebalance POST /rebalance", Takes: TakesKeys, AwaitsRules: true, Do: operation.Change((*Ops).rebalance),
		Help: "Rebalance slots across groups",
		About: "Migrates as few slots as possible, and none if the cluster is balanced. Each group's share is\n" +
			"proportional to its weight (default 1). Weight 0 drains a group. A rebalance by load ignores\n" +
			"differences below the sampling error.",
		Examples: []string{"codis rebalance --dry-run", "codis rebalance --by memory", "codis rebalance --weight 3=0   (empties group 3)"},
	}}
}

// Preview is the DRYRUN option, which returns a plan instead of creating a job.
type Preview struct {
	DryRun bool `syntax:"[DRYRUN]" json:"dry_run" doc:"Show the plan and its checks without changing anything"`
}

func (p Preview) dry() bool { return p.DryRun }

// MoveOptions are the options common to all slot migrations.
type MoveOptions struct {
	Consent        bool  `syntax:"[CONSENT]" json:"consent" flag:"delete-target-keys" doc:"Delete keys of these slots that already exist on the target, where clients cannot reach them"`
	Force          bool  `syntax:"[FORCE]" json:"force" doc:"Create the job even if a check fails; it waits until all checks pass"`
	Separate       bool  `syntax:"[SEPARATE]" json:"separate" doc:"Migrate even if that separates keys that applications use together, which breaks those applications"`
	KeysPerSecond  Keys  `syntax:"[KEYS n]" json:"keys_per_second" doc:"Migrate at most N keys per second; 0 uses the cluster setting"`
	BytesPerSecond Bytes `syntax:"[BYTES n]" json:"bytes_per_second" doc:"Migrate at most N bytes per second, such as 2mb; 0 uses the cluster setting"`
}

// Moved is the result of a migration request: the new job, or the plan for a dry run.
type Moved struct {
	*Plan
	*JobMade
}

// JobMade identifies a newly created job.
type JobMade struct {
	Job *uint64 `json:"job" doc:"Null when there is nothing to do"`
	// Warnings appear only in JSON. The RESP reply is just the job ID.
	Warnings List[Check] `json:"warnings,omitempty" doc:"The checks that did not pass, as a dry run reports them"`
}

func (m Moved) Reply() any {
	if m.Plan != nil {
		return *m.Plan
	}
	return m.Job
}

// Plan describes what a migration job would do.
type Plan struct {
	operation.Named
	Slots   int                     `json:"slots" doc:"Number of slots to migrate"`
	Ready   bool                    `json:"ready" doc:"Whether no check failed"`
	Moves   List[topology.SlotMove] `json:"moves"`
	Groups  List[Share]             `json:"groups" doc:"All groups, before and after"`
	Checks  List[Check]             `json:"checks"`
	Keys    int64                   `json:"keys" doc:"Estimated number of keys to migrate"`
	Bytes   int64                   `json:"bytes" doc:"Estimated memory of these keys"`
	Seconds int64                   `json:"duration_s" resp:"duration" doc:"Estimated duration in seconds, within the rate limits"`
}

// Share is a group's slot count before and after a job. It includes the group's load unless the job balances by slots.
type Share struct {
	ID        GroupID `json:"id"`
	SlotsNow  int     `json:"slots_now"`
	SlotsThen int     `json:"slots_then"`
	LoadNow   *int64  `json:"load_now" doc:"Keys, bytes, or requests per minute"`
	LoadThen  *int64  `json:"load_then"`
}

// Check is the result of one preflight check, for one group or a pair of groups.
type Check struct {
	From   *GroupID `json:"from"`
	To     *GroupID `json:"to"`
	Name   string   `json:"name"`
	Result string   `json:"result" enum:"ok,warn,fail" doc:"A failing check blocks the migration"`
	Text   string   `json:"text"`
}

// Migrate is the request of CODIS.MIGRATE. Slots that the target already owns are skipped.
type Migrate struct {
	Start SlotID  `syntax:"start" json:"start"`
	End   SlotID  `syntax:"end" json:"end" doc:"Included"`
	Group GroupID `syntax:"gid" json:"group" doc:"Target group"`
	Preview
	MoveOptions
}

func (r Migrate) Validate() error { return checkRange(r.Start, r.End) }

func (o *Ops) migrate(ctx context.Context, who Caller, r Migrate) (Moved, error) {
	state := o.cfg.Store.State()
	moves, err := topology.PlanMigrate(state, int(r.Start), int(r.End), int(r.Group))
	if err != nil {
		return Moved{}, err
	}
	return o.move(ctx, who, r.Preview, r.MoveOptions, topology.JobCreate{Kind: topology.JobMigrate, Moves: moves}, sharesOf(state, moves, topology.RebalanceInput{}), nil)
}

type migrateCount struct {
	Count Count   `syntax:"n" json:"count" doc:"Number of slots to take from the source group, highest-numbered first"`
	From  GroupID `syntax:"from-gid" json:"from"`
	To    GroupID `syntax:"to-gid" json:"to"`
	Preview
	MoveOptions
}

func (o *Ops) migrateCount(ctx context.Context, who Caller, r migrateCount) (Moved, error) {
	state := o.cfg.Store.State()
	moves, err := topology.PlanMigrateCount(state, topology.MigrateCount{Count: int(r.Count), From: int(r.From), To: int(r.To)})
	if err != nil {
		return Moved{}, err
	}
	return o.move(ctx, who, r.Preview, r.MoveOptions, topology.JobCreate{Kind: topology.JobMigrate, Moves: moves}, sharesOf(state, moves, topology.RebalanceInput{}), nil)
}

// Rebalance is the request of CODIS.REBALANCE.
type Rebalance struct {
	Preview
	By      By      `syntax:"[BY slots|keys|memory|load]" json:"by" enum:"slots,keys,memory,load" doc:"Balance by slots, keys, memory or load, which is the current request rate"`
	Weights Weights `syntax:"[WEIGHT gid w ...]" json:"weights" doc:"Set group weights; the default is 1, and 0 drains a group"`
	MoveOptions
}

// By is the quantity to balance: slots, keys, memory or load.
type By string

func (b *By) ParseArg(arg string) error {
	for _, by := range []topology.RebalanceBy{topology.BySlots, topology.ByKeys, topology.ByMemory, topology.ByLoad} {
		if strings.EqualFold(arg, string(by)) {
			*b = By(by)
			return nil
		}
	}
	return operation.BadArg("BY takes slots, keys, memory or load")
}

// Weights maps group IDs to weights. The default weight is 1, and weight 0 drains a group.
type Weights map[int]int

func (w *Weights) ParseArgs(args []string) (n int, err error) {
	if *w == nil {
		*w = Weights{}
	}
	for ; n < len(args); n += 2 {
		if _, err := strconv.Atoi(args[n]); err != nil {
			break
		}
		var id GroupID
		if err := id.ParseArg(args[n]); err != nil {
			return n, err
		}
		if n+1 == len(args) {
			return n, operation.BadArg("WEIGHT has group %s without a weight", operation.Quote(args[n]))
		}
		weight, err := strconv.Atoi(args[n+1])
		if err != nil || weight < 0 || weight > topology.MaxWeight {
			return n, operation.BadArg("weight %s of group %d is not a number from 0 to %d", operation.Quote(args[n+1]), id, topology.MaxWeight)
		}
		if _, twice := (*w)[int(id)]; twice {
			return n, operation.BadArg("group %d has two weights", id)
		}
		(*w)[int(id)] = weight
	}
	if n == 0 {
		return n, operation.BadArg("WEIGHT takes pairs of group ID and weight")
	}
	return n, nil
}

func (w *Weights) FormatArgs() (args []string) {
	for _, id := range sortedKeys(*w) {
		args = append(args, strconv.Itoa(id), strconv.Itoa((*w)[id]))
	}
	return args
}

// rebalance creates a job that balances the groups by migrating as few slots as possible. It creates none if they are already
// balanced.
func (o *Ops) rebalance(ctx context.Context, who Caller, r Rebalance) (Moved, error) {
	state := o.cfg.Store.State()
	in := topology.RebalanceInput{By: cmp.Or(topology.RebalanceBy(r.By), topology.BySlots), Weights: r.Weights}
	var checks []migrate.Check
	if in.By != topology.BySlots {
		// Validate the request before the expensive load measurement.
		if _, err := topology.PlanRebalance(state, topology.RebalanceInput{By: topology.BySlots, Weights: r.Weights}); err != nil {
			return Moved{}, err
		}
		var err error
		if in.Load, checks, err = o.measure(ctx, state, in.By); err != nil {
			return Moved{}, err
		}
	}
	if r.By == "" && len(state.Rules) > 0 { // if the measurement fails, balance by slots
		if load, measured, err := o.measure(ctx, state, topology.ByMemory); err == nil && hasLargeUnit(state, load) {
			in.By, in.Load = topology.ByMemory, load
			checks = append(measured, migrate.Check{Name: "balance", Result: migrate.ResultWarn, Text: "balancing by memory, because co-location rules hold much of the data"})
		}
	}
	moves, err := topology.PlanRebalance(state, in)
	if err != nil {
		return Moved{}, err
	}
	if in.By == topology.ByLoad {
		moves = worthwhileMoves(state, in, moves)
	}
	for _, id := range sortedKeys(r.Weights) {
		if n, job := state.Bringing(id); n > 0 && r.Weights[id] == 0 {
			checks = append(checks, migrate.Check{From: id, Name: "jobs", Result: migrate.ResultWarn,
				Text: fmt.Sprintf("group %d will not be empty: job %d and others are migrating %d slots to it; run CODIS.JOB %d CANCEL and retry", id, job, n, job)})
		}
	}
	return o.move(ctx, who, r.Preview, r.MoveOptions, topology.JobCreate{Kind: topology.JobRebalance, Moves: moves}, sharesOf(state, moves, in), checks)
}

// hasLargeUnit reports whether the slots used by co-location rules together hold at least 16 MB, and at least a tenth as much data
// as an average group.
func hasLargeUnit(s *topology.State, loads map[int]topology.GroupLoad) bool {
	var units, all int64
	counted := map[int]bool{}
	for _, rule := range s.Rules {
		if rule.Kind == topology.RulePin && !counted[rule.Slot] {
			units, counted[rule.Slot] = units+loads[s.Slots[rule.Slot].Group].Slots[rule.Slot].Bytes, true
		}
	}
	for _, load := range loads {
		all += load.Bytes
	}
	return units >= 16<<20 && 10*units*int64(len(loads)) >= all
}

// measure surveys the load of all groups concurrently.
func (o *Ops) measure(ctx context.Context, s *topology.State, by topology.RebalanceBy) (map[int]topology.GroupLoad, []migrate.Check, error) {
	if by == topology.ByLoad {
		return o.measureRequests(ctx, s)
	}
	ids := sortedKeys(s.Groups)
	loads, errs := make([]keyspace.Load, len(ids)), make([]error, len(ids))
	var wg sync.WaitGroup
	for i, id := range ids {
		wg.Go(func() {
			loads[i], errs[i] = o.cfg.Redis.Measure(ctx, keyspace.Survey{
				Target: masterOf(s, id), Placement: s.Placement(), Memory: by == topology.ByMemory, MaxKeys: o.cfg.CountLimit,
				Owns: func(slot int) bool { return s.Slots[slot].Group == id },
			})
		})
	}
	wg.Wait()
	found := map[int]topology.GroupLoad{}
	var checks []migrate.Check
	for i, id := range ids {
		if errs[i] != nil {
			return nil, nil, operation.ServerError(errs[i], fmt.Sprintf("measure group %d", id))
		}
		found[id] = loads[i].GroupLoad
		check := migrate.Check{From: id, Name: "load", Result: migrate.ResultOK, Text: fmt.Sprintf("%d keys", loads[i].Keys)}
		if by == topology.ByMemory {
			check.Text += fmt.Sprintf(", %d bytes", loads[i].Bytes)
		}
		if loads[i].Scanned < loads[i].Total {
			check.Result, check.Text = migrate.ResultWarn, "about "+check.Text+fmt.Sprintf(": estimated from %d of %d", loads[i].Scanned, loads[i].Total)
		}
		checks = append(checks, check)
	}
	return found, checks, nil
}

// masterOf returns the connection target of a group's master.
func masterOf(s *topology.State, group int) redis.Target {
	return redis.TargetFor(s, group, s.Groups[group].Master)
}

// move runs the preflight checks and creates a job if they pass. For a dry run it returns the plan instead.
func (o *Ops) move(ctx context.Context, who Caller, p Preview, r MoveOptions, job topology.JobCreate, shares []Share, checks []migrate.Check) (Moved, error) {
	job.Options = topology.JobOptions{KeysPerSecond: int64(r.KeysPerSecond), BytesPerSecond: int64(r.BytesPerSecond), Consent: r.Consent}
	job.Options.Separate = r.Separate && o.cfg.Store.State().Format >= 6 // before state format 6, separating related keys never pauses a job
	separated, rules, err := o.separation(ctx, job, r.Separate)
	checks = append(checks, separated...)
	if p.DryRun {
		checks = append(checks, o.preflight(ctx, job)...)
		plan := &Plan{Slots: slotsOf(job.Moves), Ready: checksError(checks) == nil, Moves: job.Moves, Groups: shares}
		total, duration := migrate.Report(checks).Estimate(o.cfg.Store.State(), job.Options)
		plan.Keys, plan.Bytes, plan.Seconds = total.Keys, total.Bytes, int64(duration.Seconds())
		for _, c := range checks {
			plan.Checks = append(plan.Checks, checkOf(c))
		}
		return Moved{Plan: plan}, nil
	}
	if err != nil {
		return Moved{}, err
	}
	limited, done := context.WithTimeout(ctx, o.cfg.PreflightTimeout)
	checks = append(checks, o.preflight(limited, job)...)
	done()
	if err := checksError(checks); err != nil && !r.Force {
		return Moved{}, err
	}
	made := &JobMade{}
	for _, c := range checks {
		if c.Result != migrate.ResultOK {
			made.Warnings = append(made.Warnings, checkOf(c))
		}
	}
	if len(job.Moves) == 0 {
		return Moved{JobMade: made}, nil
	}
	for _, add := range rules {
		if err := o.propose(ctx, who, add); err != nil {
			return Moved{}, err
		}
	}
	out, err := o.cfg.Store.Propose(ctx, topology.Command{Who: who.Name, Body: job})
	if err == nil {
		err = out.Err()
	}
	made.Job = &out.Epoch
	return Moved{JobMade: made}, err
}

func checkOf(c migrate.Check) Check {
	return Check{From: orNull(GroupID(c.From)), To: orNull(GroupID(c.To)), Name: c.Name, Result: string(c.Result), Text: c.Text}
}

// preflight returns the Mover's checks, plus a failed check if they could not be run. With CONSENT, existing keys on the target
// cause only a warning.
func (o *Ops) preflight(ctx context.Context, job topology.JobCreate) []migrate.Check {
	if len(job.Moves) == 0 {
		return nil
	}
	report, err := o.cfg.Mover.Preflight(ctx, job.Moves)
	checks := slices.Clone(report)
	for i, c := range checks {
		if c.Name == migrate.CheckKeys && c.Result == migrate.ResultFail && job.Options.Consent {
			checks[i].Result = migrate.ResultWarn
		}
	}
	if err != nil {
		checks = append(checks, migrate.Check{Name: "preflight", Result: migrate.ResultFail, Text: err.Error()})
	}
	return checks
}

// maxListedChecks is the maximum number of failed checks listed in an error.
const maxListedChecks = 3

// checksError returns an error that lists the failed checks, or nil if none failed.
func checksError(checks []migrate.Check) error {
	var texts []string
	for _, c := range checks {
		if c.Result != migrate.ResultFail {
			continue
		}
		text := c.Name + ": " + c.Text
		if c.From != 0 && c.To != 0 {
			text = fmt.Sprintf("group %d to %d: %s", c.From, c.To, text)
		}
		if !slices.Contains(texts, text) {
			texts = append(texts, text)
		}
	}
	if texts == nil {
		return nil
	}
	if n := len(texts); n > maxListedChecks {
		texts = append(texts[:maxListedChecks], fmt.Sprintf("and %d more", n-maxListedChecks))
	}
	return operation.Refuse(CodeServer, "DRYRUN shows all checks; FORCE creates the job now, and it starts once they pass",
		"no job was created because a check failed: %s", strings.Join(texts, "; "))
}

// sharesOf computes each group's slot count and load before and after the migrations.
func sharesOf(s *topology.State, moves []topology.SlotMove, in topology.RebalanceInput) []Share {
	load := func(slot int) int64 { // a slot's load, in the quantity being balanced
		one := in.Load[s.Slots[slot].Group].Slots[slot]
		if in.By == topology.ByMemory {
			return one.Bytes
		}
		return one.Keys
	}
	then := s.Slots
	for _, m := range moves {
		for i := m.Start; i <= m.End; i++ {
			then[i].Group = m.To
		}
	}
	shares := make([]Share, 0, len(s.Groups))
	for _, id := range sortedKeys(s.Groups) {
		share := Share{ID: GroupID(id)}
		var now, next int64
		for i := range s.Slots {
			if s.Slots[i].Group == id {
				share.SlotsNow++
				now += load(i)
			}
			if then[i].Group == id {
				share.SlotsThen++
				next += load(i)
			}
		}
		if in.Load != nil {
			share.LoadNow, share.LoadThen = &now, &next
		}
		shares = append(shares, share)
	}
	return shares
}
