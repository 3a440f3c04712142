package trial

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"codis/raftstore/topology"
	"codis/testdata/lab"
)

// rules lists the co-location rules that a trial adds and deletes. The database rule overrides the others while it exists.
var rules = []topology.Rule{
	{Name: "objects", Prefixes: []string{"o", "popular:"}},
	{Name: "ledger", Prefixes: []string{ledgerPrefix, "fleeting:"}},
	{Name: "database", DB: &databases[1]},
}

// runRules adds and deletes rules until ctx is canceled. Rule changes alternate with migrations.
func (t *trial) runRules(ctx context.Context) {
	r, added := rand.New(rand.NewPCG(t.opt.Seed, 2999)), map[string]bool{}
	for t.opt.RuleEvery > 0 && lab.Sleep(ctx, t.opt.RuleEvery) {
		rule, group := rules[r.IntN(len(rules))], 1+r.IntN(t.opt.Groups)
		// The leader would complete an abandoned request, and its job could then run during the audit.
		for !t.toggleRule(context.WithoutCancel(ctx), rule, group, added) {
			if !lab.Sleep(ctx, 200*time.Millisecond) {
				return
			}
		}
	}
}

// toggleRule adds a rule, or deletes it if it exists, and waits for the job. It reports whether the cluster accepted the change.
// added holds the rules whose addition has been counted.
func (t *trial) toggleRule(ctx context.Context, rule topology.Rule, group int, added map[string]bool) bool {
	t.moves.turn.Lock()
	defer t.moves.turn.Unlock()
	s, err := t.site.rules(ctx)
	if err != nil {
		return false
	}
	command := []string{"CODIS.COLOCATE", "ADD", rule.Name, "FORCE", "GROUP", strconv.Itoa(group)}
	switch _, exists := s.Rule(rule.Name); {
	case exists:
		if !added[rule.Name] { // a fault has cost the reply to ADD
			added[rule.Name] = true
			t.rec.count("rule add")
		}
		command = []string{"CODIS.COLOCATE", "DEL", rule.Name, "FORCE", "SEPARATE"}
	case rule.DB != nil:
		command = append(command, "DB", strconv.Itoa(*rule.DB))
	default:
		command = append(append(command, "PREFIX"), rule.Prefixes...)
	}
	reply, err := t.site.sendAny(ctx, command...)
	if err != nil {
		t.rec.count("rule changes refused: " + codeOf(err))
		return false
	}
	for mover := range movers { // direct the faults at this job
		t.moves.set(mover, move{job: uint64(reply.Int), from: 1 + group%t.opt.Groups, to: group})
	}
	t.rec.event("job %d: %s", reply.Int, strings.Join(command, " "))
	t.rec.count("rule " + strings.ToLower(command[1]))
	added[rule.Name] = command[1] == "ADD"
	begin := t.rec.now()
	t.awaitJob(uint64(reply.Int))
	t.load.waits.during("move", begin, t.rec.now())
	return true
}

// rules returns a state that contains only the cluster's rules.
func (s *site) rules(ctx context.Context) (*topology.State, error) {
	reply, err := s.sendAny(ctx, "CODIS.EXPORT")
	if err != nil {
		return nil, err
	}
	var export struct{ Rules []topology.Rule }
	err = json.Unmarshal(reply.Str, &export)
	return &topology.State{Rules: export.Rules}, err
}

// slotsOf returns every slot that a key may have mapped to up to the given time, in any database.
func (w *watch) slotsOf(key string, until int64) []int {
	w.mu.Lock()
	defer w.mu.Unlock()
	slots, tag := []int{topology.SlotOf([]byte(key))}, string(topology.HashTag([]byte(key)))
	for _, change := range w.changes {
		_, added, ok := strings.Cut(change.what, " to add co-location rule ")
		if !ok || change.at > until {
			continue
		}
		for _, r := range rules {
			matches := r.DB != nil || slices.ContainsFunc(r.Prefixes, func(p string) bool { return strings.HasPrefix(tag, p) })
			if _, err := fmt.Sscanf(added, r.Name+" in slot %d", &r.Slot); err == nil && matches {
				slots = append(slots, r.Slot)
			}
		}
	}
	return slots
}
