package admin

import (
	"context"
	"slices"
	"strings"

	"codis/admin/internal/operation"
	"codis/migrate"
	"codis/raftstore/topology"
	"codis/router/affinity"
)

func suggestOperations() []Operation {
	return []Operation{{
		Name: "CODIS.COLOCATE", Sub: "SUGGEST", HTTP: "suggestions GET /colocation/suggestions", Leader: true, Do: operation.Read((*Ops).suggest),
		Help: "Show the commands that the observed cross-slot traffic needs",
		About: "Nodes record which keys are used together in commands, transactions and scripts. Run the suggested\n" +
			"commands in order, and wait for each job to finish.",
		Examples: []string{"codis colocate suggest"},
	}, {
		Name: "CODIS.COLOCATE", Sub: "FORGET", HTTP: "forgetSuggestions DELETE /colocation/suggestions", Do: operation.Change((*Ops).forget),
		Help: "Clear the record of keys that are used together",
		About: "Removes all suggestions, and with them the protection against migrations that separate these keys.\n" +
			"Rules are unchanged, and traffic that continues is recorded again.",
		Examples: []string{"codis colocate forget"},
	}}
}

// Suggestion is a recommended co-location command, derived from the observed traffic.
type Suggestion struct {
	Command Text   `json:"command" doc:"Quoted as for redis-cli; null if no rule can help"`
	Reason  string `json:"reason" doc:"The observed traffic"`
	// Arguments is a pointer so that Suggestion stays comparable with ==, as it is in released versions.
	Arguments *[]string `json:"arguments,omitempty" resp:"-" doc:"The command as a list of unquoted arguments"`
}

// record returns the state and its affinity record, merged with the nodes' uncommitted observations.
func (o *Ops) record(ctx context.Context) (*topology.State, affinity.Record) {
	unsaved := o.cfg.Affinities(ctx) // read before the state, or observations committed between the two reads would be missed
	state := o.cfg.Store.State()
	return state, affinity.Record(state.Affinities).Merge(unsaved)
}

func (o *Ops) suggestions(ctx context.Context) []affinity.Suggestion {
	state, record := o.record(ctx)
	return affinity.Suggest(o.colocation.WithLatestObstacles(state), record)
}

func (o *Ops) suggest(ctx context.Context, _ Caller, _ none) (list List[Suggestion], _ error) {
	for _, s := range o.suggestions(ctx) {
		if len(s.Commands) == 0 {
			list = append(list, Suggestion{Reason: s.String()})
		}
		for i, command := range s.Commands {
			list = append(list, Suggestion{Text(command), s.Reason, new([]string(s.Args[i]))})
		}
	}
	return list, nil
}

func (o *Ops) forget(ctx context.Context, who Caller, _ none) (done Notes, _ error) {
	o.cfg.ForgetAffinities(ctx)
	return done, o.propose(ctx, who, topology.AffinitiesSet{})
}

// separation returns a check for each set of keys that clients use together and that the job could place in different groups. If
// the cluster already has several groups, only scripts and split transactions are affected, because other cross-slot commands
// already fail. Unless permitted is set, it also returns an error that rejects the job. rules are the automatic rules that must
// precede the job, and that the checks assume.
func (o *Ops) separation(ctx context.Context, job topology.JobCreate, permitted bool) (checks []migrate.Check, rules []topology.RuleAdd, err error) {
	if len(job.Moves) == 0 || o.cfg.Store.State().SoleGroup(job.Moves...) != 0 {
		return nil, nil, nil
	}
	state, record := o.record(ctx)
	var texts, reasons []string
	if state.AutoRules() && state.SoleGroup() != 0 && !permitted {
		rules, state, reasons = o.colocation.RecordedRules(ctx, state, record)
	}
	for _, s := range affinity.Suggest(state, record) {
		if s.Unnoticed() || state.SoleGroup() != 0 {
			texts = append(texts, s.String())
		}
	}
	if texts != nil && reasons != nil {
		texts = slices.Insert(texts, 0, "no automatic rule, because "+strings.Join(reasons, ", and "))
	}
	checks, err = separationChecks(texts, permitted)
	for _, add := range rules {
		checks = append(checks, migrate.Check{Name: "colocation", Result: migrate.ResultWarn, Text: "an automatic rule keeps together " + affinity.Describe(add.Rule)})
	}
	return checks, rules, err
}

// ruleSeparation is like separation, for the deletion of a rule. Nothing is separated while one group owns all slots.
func (o *Ops) ruleSeparation(ctx context.Context, rule topology.Rule, permitted bool) ([]migrate.Check, error) {
	state, record := o.record(ctx)
	if reason := affinity.Need(state, record, rule); reason != "" && state.SoleGroup() == 0 {
		return separationChecks([]string{reason}, permitted)
	}
	return nil, nil
}

func separationChecks(texts []string, permitted bool) (checks []migrate.Check, err error) {
	result := migrate.ResultFail
	if permitted {
		result = migrate.ResultWarn
	}
	for _, text := range texts {
		checks = append(checks, migrate.Check{Name: "colocation", Result: result, Text: text})
	}
	if permitted || checks == nil {
		return checks, nil
	}
	if len(texts) > maxListedChecks {
		texts = append(texts[:maxListedChecks], "CODIS.COLOCATE SUGGEST shows the rest")
	}
	return checks, operation.Refuse(topology.CodeBusy, "",
		"no job was created because it would separate keys that are used together (SEPARATE overrides this): %s", strings.Join(texts, " ; "))
}

// protectScriptKeys returns an error if a repair would move or delete orphaned keys that a script may still be using on their
// current server.
func (o *Ops) protectScriptKeys(ctx context.Context, r Repair) error {
	if r.Force || !r.Rescue && !r.Orphans {
		return nil
	}
	for _, s := range o.suggestions(ctx) {
		if len(s.Scripts) > 0 {
			return operation.Refuse(topology.CodeBusy, "", "nothing was repaired because orphaned keys may be in use (FORCE overrides this): %s", s)
		}
	}
	return nil
}
