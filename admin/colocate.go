package admin

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"codis/admin/internal/colocate"
	"codis/admin/internal/operation"
	"codis/migrate"
	"codis/migrate/keyspace"
	"codis/raftstore/topology"
	"codis/router/affinity"
)

func colocateOperations() []Operation {
	return []Operation{{
		Name: "CODIS.COLOCATE", Sub: "ADD", HTTP: "addRule POST /colocation/rules", Takes: TakesKeys, AwaitsRules: true, Do: operation.Change((*Ops).ruleAdd),
		Help: "Keep all keys with given prefixes, of a database or of each object in one slot",
		About: "Transactions, scripts and multi-key commands then work on these keys as on a single Redis. A background\n" +
			"job moves the existing keys, which stay readable and writable. See codis docs colocation.",
		Examples: []string{"codis colocate add jobs --prefix bull: --dry-run", "codis colocate add celery --db 1", "codis colocate add jobs --prefix bull: --prefix rq: --replace",
			"codis colocate add users --prefix user: --separator :", "codis colocate add cache --prefix cache: --split"},
	}, {
		Name: "CODIS.COLOCATE", Sub: "DEL", HTTP: "deleteRule DELETE /colocation/rules/{name}", Takes: TakesKeys, AwaitsRules: true, Do: operation.Change((*Ops).ruleDel),
		Help:     "Delete a co-location rule and distribute its keys across the groups",
		Examples: []string{"codis colocate del jobs"},
	}, {
		Name: "CODIS.COLOCATE", Sub: "LIST", HTTP: "rules GET /colocation/rules", Takes: TakesKeys, Do: operation.Read((*Ops).rules),
		Help:     "List co-location rules with their sizes",
		Examples: []string{"codis colocate list"},
	}, {
		Name: "CODIS.COLOCATE", Sub: "LOOKUP", HTTP: "lookupRule GET /colocation/lookup", Do: operation.Read((*Ops).ruleLookup),
		Help:     "Show the slot, group and co-location rule of keys in a database",
		Examples: []string{"codis colocate lookup 1 celery"},
	}}
}

func newColocation(o *Ops) *colocate.Controller {
	return colocate.New(colocate.Config{
		Store: o.cfg.Store, Mover: o.cfg.Mover, Measure: o.cfg.Redis.Measure, Health: o.cfg.Health, Usage: o.cfg.Usage,
		JobTimeout: o.cfg.AttachTimeout, PreflightTimeout: o.cfg.PreflightTimeout, CountTimeout: o.cfg.CountTimeout, CountLimit: o.cfg.CountLimit,
		Forward: func(ctx context.Context, client string, args [][]byte) ([]byte, error) {
			return o.forward(ctx, newCaller(client), o.cfg.AttachTimeout, args)
		},
		ProposeAsLeader: func(ctx context.Context, body topology.Body) error { return o.propose(ctx, leaderCaller, body) },
	})
}

// Colocate implements router.Config.Colocate. It returns context.DeadlineExceeded once there has been no progress for hold-deadline.
func (o *Ops) Colocate(ctx context.Context, d affinity.Demand) error {
	d.Client = o.via(d.Client).Name
	return o.colocation.Demand(ctx, d)
}

// WatchAutoRules maintains the automatic co-location rules on the leader, until ctx is done.
func (o *Ops) WatchAutoRules(ctx context.Context) { o.colocation.Watch(ctx) }

// RuleChecker is a Mover that can run the preflight checks for a job that adds or deletes a co-location rule.
type RuleChecker interface {
	PreflightRule(ctx context.Context, planned *topology.State) (migrate.Report, error)
}

var _ RuleChecker = (*migrate.Controller)(nil)

// Database is a Redis database number.
type Database int

func (d *Database) ParseArg(arg string) error {
	n, err := strconv.Atoi(arg)
	if err != nil || n < 0 || n >= topology.MaxDatabases {
		return operation.BadArg("database %s is not a number from 0 to %d", operation.Quote(arg), topology.MaxDatabases-1)
	}
	*d = Database(n)
	return nil
}

// Prefixes is a list of literal key prefixes. The list ends at the next option keyword, so a prefix that is spelled like a keyword
// must directly follow its own PREFIX.
type Prefixes []string

func (p *Prefixes) ParseArgs(args []string) (n int, err error) {
	options := operation.ArgsOf(reflect.TypeFor[RuleAdd](), nil)
	for ; n < len(args); n++ {
		if n > 0 && slices.ContainsFunc(options, func(a operation.Arg) bool { return a.Keyword != "" && strings.EqualFold(a.Keyword, args[n]) }) {
			break
		}
		if n > 0 && strings.HasPrefix(args[n], "--") { // a mistyped DRYRUN must not start a job
			return n, operation.BadArg("unexpected %s; if it is a prefix, put PREFIX before it", operation.Quote(args[n]))
		}
		*p = append(*p, args[n])
	}
	if n == 0 {
		return 0, operation.BadArg("PREFIX needs a value")
	}
	return n, nil
}

// UnmarshalJSON treats an empty list like a missing one.
func (p *Prefixes) UnmarshalJSON(text []byte) error {
	var list []string
	err := json.Unmarshal(text, &list)
	*p = append(Prefixes(nil), list...)
	return err
}

func (p *Prefixes) FormatArgs() (args []string) {
	for i, prefix := range *p {
		if i > 0 {
			args = append(args, "PREFIX")
		}
		args = append(args, prefix)
	}
	return args
}

// RuleOptions are the options of a job that adds or deletes a rule.
type RuleOptions struct {
	Preview
	Force          bool  `syntax:"[FORCE]" json:"force" doc:"Create the job even if a check fails; it waits until all checks pass"`
	KeysPerSecond  Keys  `syntax:"[KEYS n]" json:"keys_per_second" doc:"Migrate at most N keys per second; 0 uses the cluster setting"`
	BytesPerSecond Bytes `syntax:"[BYTES n]" json:"bytes_per_second" doc:"Migrate at most N bytes per second, such as 2mb; 0 uses the cluster setting"`
}

func (r RuleOptions) limits() topology.JobOptions {
	return topology.JobOptions{KeysPerSecond: int64(r.KeysPerSecond), BytesPerSecond: int64(r.BytesPerSecond)}
}

// RuleAdd is the request of CODIS.COLOCATE ADD.
type RuleAdd struct {
	Name string    `syntax:"name" json:"name" doc:"Name of the rule"`
	DB   *Database `syntax:"[DB n]" json:"db" doc:"Match only this database; without a prefix, all of its keys"`
	// Separator and Split must precede Prefixes: after PREFIX, an earlier version would parse their keywords as further prefixes.
	Separator string   `syntax:"[SEPARATOR c]" json:"separator" doc:"Keep together only the keys of each object: those with the same ID between the prefix and this character"`
	Split     bool     `syntax:"[SPLIT]" json:"split" doc:"Leave the keys sharded, and run transactions and scripts on them once per group, without atomicity; deletes their automatic rules"`
	Prefixes  Prefixes `syntax:"[PREFIX p ...]" json:"prefixes" doc:"Match keys that start with this literal text; may be repeated"`
	Group     GroupID  `syntax:"[GROUP gid]" json:"group" doc:"Put the keys in this group; the default is the one with most of them, if it has room"`
	Replace   bool     `syntax:"[REPLACE]" json:"replace" doc:"Replace the rules that have this name or some of these keys; the new rule must match all their keys"`
	RuleOptions
}

func (r RuleAdd) rule() topology.Rule {
	rule := topology.Rule{Name: r.Name, DB: (*int)(r.DB), Prefixes: r.Prefixes, Separator: r.Separator}
	if r.Split {
		rule.Kind = topology.RuleSplit
	} else if r.Separator != "" {
		rule.Kind = topology.RuleObject
	}
	return rule
}

func (r RuleAdd) Validate() error {
	if r.Split && r.Separator != "" || r.Group != 0 && !r.rule().HasSlot() {
		return operation.BadArg("give only one of GROUP, SEPARATOR and SPLIT")
	}
	return topology.CheckRules([]topology.Rule{r.rule()})
}

// RuleDel is the request of CODIS.COLOCATE DEL.
type RuleDel struct {
	Name string `syntax:"name" json:"name" doc:"Name of the rule"`
	RuleOptions
	Separate bool `syntax:"[SEPARATE]" json:"separate" doc:"Delete the rule even if applications use its keys together, which breaks those applications"`
}

// RuleChanged is the result of a rule change: the new job, or the plan for a dry run.
type RuleChanged struct {
	*RulePlan
	*JobMade
}

func (c RuleChanged) Reply() any {
	if c.RulePlan != nil {
		return *c.RulePlan
	}
	return c.Job
}

// RulePlan describes the effect of adding or deleting a rule.
type RulePlan struct {
	operation.Named
	Ready     bool        `json:"ready" doc:"Whether no check failed"`
	Slot      SlotID      `json:"slot" doc:"0 if the keys stay sharded"`
	Group     GroupID     `json:"group" doc:"Owner of the slot"`
	Keys      int64       `json:"keys" doc:"Estimated number of keys that the rule matches"`
	Bytes     int64       `json:"bytes" doc:"Estimated memory of these keys"`
	MoveKeys  int64       `json:"move_keys" doc:"Estimated number of keys to migrate"`
	MoveBytes int64       `json:"move_bytes"`
	Seconds   int64       `json:"duration_s" resp:"duration" doc:"Estimated duration in seconds, within the rate limits"`
	Checks    List[Check] `json:"checks"`
	Sharded   bool        `json:"sharded" doc:"Whether the rule is for objects or split transactions, and so has no slot"`
}

// ruleChange is a validated command that adds or deletes a rule.
type ruleChange struct {
	body   topology.Body
	slot   int
	sizes  map[int]keyspace.Load // size of the matching keys, by group
	checks migrate.Report
	// sharded is set if the rule has no slot.
	sharded bool
}

func (o *Ops) ruleAdd(ctx context.Context, who Caller, r RuleAdd) (RuleChanged, error) {
	add := topology.RuleAdd{Rule: r.rule(), Options: r.limits(), Replace: r.Replace}
	if add.Rule.Kind == topology.RuleObject && len(r.Prefixes) > 1 && o.cfg.Store.State().Format >= topology.RuleBaseFormat {
		add.Rule.Base = r.Prefixes[0]
	}
	plan := func(ctx context.Context, s *topology.State) (ruleChange, error) {
		rest, superseded := colocate.WithoutSuperseded(s, add.Rule)
		if _, err := colocate.Simulate(rest, add); err != nil {
			return ruleChange{}, err
		}
		sizes, notes := o.colocation.MeasureUnit(ctx, rest, add.Rule)
		for _, prefix := range r.Prefixes {
			if strings.HasSuffix(prefix, "*") {
				notes = append(notes, migrate.Check{Name: "prefix", Result: migrate.ResultWarn, Text: fmt.Sprintf("prefix %q is literal: its * is not a wildcard", prefix)})
			}
		}
		if add.Rule.Kind == topology.RuleSplit {
			return ruleChange{add, 0, sizes, slices.Concat(notes, superseded, o.preflightSuperseded(ctx, s, r)), true}, nil
		}
		homes := slices.DeleteFunc(colocate.HomeSlots(rest, sizes), func(slot int) bool { return r.Group != 0 && s.Slots[slot].Group != int(r.Group) })
		if len(homes) == 0 {
			return ruleChange{}, operation.Refuse(topology.CodeNoGroup, "see CODIS.SLOTS", "group %d does not exist or owns no slots", r.Group)
		}
		if !add.Rule.HasSlot() {
			homes = []int{0}
		}
		if superseded != nil { // the checks depend on where the deletion leaves the keys
			return ruleChange{add, homes[0], sizes, slices.Concat(superseded, notes), !add.Rule.HasSlot()}, nil
		}
		slot, checks := o.colocation.CheckHomes(ctx, o.cfg.ScanTimeout, s, add, homes)
		placed := add
		placed.Rule.Slot = slot
		return ruleChange{placed, slot, sizes, slices.Concat(notes, checks), !add.Rule.HasSlot()}, nil
	}
	if r.Split { // it comes first, so that no transaction is left without a rule
		changed, err := o.changeRule(ctx, who, r.RuleOptions, add.Rule, plan)
		if err == nil && !r.DryRun {
			err = o.startDeletingSuperseded(ctx, who, r, changed.Job)
		}
		return changed, err
	}
	if !r.DryRun && o.cfg.Store.State().Superseded(add.Rule) != nil {
		if _, err := plan(ctx, o.colocation.AwaitTurn(ctx, add.Rule)); err != nil {
			return RuleChanged{}, err
		}
		if err := o.deleteSuperseded(ctx, who, r); err != nil {
			return RuleChanged{}, err
		}
	}
	return o.changeRule(ctx, who, r.RuleOptions, add.Rule, plan)
}

func (o *Ops) ruleDel(ctx context.Context, who Caller, r RuleDel) (RuleChanged, error) {
	rule, _ := o.cfg.Store.State().Rule(r.Name)
	return o.changeRule(ctx, who, r.RuleOptions, rule, func(ctx context.Context, s *topology.State) (ruleChange, error) {
		del := topology.RuleDel{Name: r.Name, Options: r.limits(), Decline: s.Format >= topology.AutoRulesFormat}
		if _, err := colocate.Simulate(s, del); err != nil {
			return ruleChange{}, err
		}
		rule, _ := s.Rule(r.Name)
		separated, err := o.ruleSeparation(ctx, rule, r.Separate)
		if err != nil && !r.DryRun {
			return ruleChange{}, err
		}
		sizes, notes := o.colocation.MeasureUnit(ctx, s, rule)
		return ruleChange{del, rule.Slot, sizes, slices.Concat(separated, notes, o.colocation.Preflight(ctx, s, del)), !rule.HasSlot()}, nil
	})
}

// changeRule plans a change, and starts its job unless this is a dry run or a check fails.
func (o *Ops) changeRule(ctx context.Context, who Caller, r RuleOptions, rule topology.Rule, plan func(context.Context, *topology.State) (ruleChange, error)) (RuleChanged, error) {
	s, timeout := o.colocation.AwaitTurn(ctx, rule), o.cfg.PreflightTimeout
	if r.DryRun {
		timeout = o.cfg.ScanTimeout
	}
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	change, err := plan(limited, s)
	if err != nil {
		return RuleChanged{}, err
	}
	if r.DryRun {
		return RuleChanged{RulePlan: change.plan(s, r.limits())}, nil
	}
	if err := checksError(change.checks); err != nil && !r.Force {
		return RuleChanged{}, err
	}
	out, err := o.cfg.Store.Propose(ctx, topology.Command{Who: who.Name, Body: change.body})
	if err = cmp.Or(err, out.Err()); err != nil {
		return RuleChanged{}, err
	}
	made := &JobMade{Job: &out.Epoch}
	for _, c := range change.checks {
		if c.Result != migrate.ResultOK && !slices.ContainsFunc(made.Warnings, func(w Check) bool { return w.Text == c.Text }) {
			made.Warnings = append(made.Warnings, checkOf(c))
		}
	}
	return RuleChanged{JobMade: made}, nil
}

func (c ruleChange) plan(s *topology.State, limits topology.JobOptions) *RulePlan {
	moving, duration := c.checks.Estimate(s, limits)
	p := &RulePlan{Ready: c.checks.Err() == nil, Slot: SlotID(c.slot), Group: GroupID(s.Slots[c.slot].Group),
		MoveKeys: moving.Keys, MoveBytes: moving.Bytes, Seconds: int64(duration.Seconds()), Sharded: c.sharded}
	for _, size := range c.sizes {
		p.Keys, p.Bytes = p.Keys+size.Keys, p.Bytes+size.Bytes
	}
	for _, check := range c.checks {
		p.Checks = append(p.Checks, checkOf(check))
	}
	return p
}

// preflightSuperseded runs the checks for deleting the automatic rules that are in the way of an operator's rule.
func (o *Ops) preflightSuperseded(ctx context.Context, s *topology.State, r RuleAdd) (report migrate.Report) {
	for _, name := range s.Superseded(r.rule()) {
		report = append(report, o.colocation.Preflight(ctx, s, topology.RuleDel{Name: name, Options: r.limits()})...)
	}
	return report
}

// startDeletingSuperseded starts jobs that delete the automatic rules that conflict with r, and stores the last job's ID in job.
func (o *Ops) startDeletingSuperseded(ctx context.Context, who Caller, r RuleAdd, job *uint64) error {
	for _, name := range o.cfg.Store.State().Superseded(r.rule()) {
		out, err := o.cfg.Store.Propose(ctx, topology.Command{Who: who.Name, Body: topology.RuleDel{Name: name, Options: r.limits()}})
		if err = cmp.Or(err, out.Err()); err != nil {
			return err
		}
		*job = out.Epoch
	}
	return nil
}

// deleteSuperseded deletes the automatic rules that conflict with r, and waits for their jobs.
func (o *Ops) deleteSuperseded(ctx context.Context, who Caller, r RuleAdd) error {
	if err := checksError(o.preflightSuperseded(ctx, o.cfg.Store.State(), r)); err != nil && !r.Force {
		return err
	}
	for _, name := range o.cfg.Store.State().Superseded(r.rule()) {
		if err := o.propose(ctx, who, topology.RuleDel{Name: name, Options: r.limits()}); err != nil {
			return err
		}
		if _, left := o.colocation.AwaitRule(ctx, name).Rule(name); left {
			return operation.Refuse(topology.CodeBusy, "see CODIS.JOBS, and repeat this command", "automatic rule %s is in the way, and its deletion has not finished", name)
		}
	}
	return nil
}
