package lease

import (
	"testing"

	"codis/router/resp/resptest"
)

// TestMutants checks that breaking any ledger rule makes a scenario test fail, and also the simulation unless it hits the case too
// rarely.
func TestMutants(t *testing.T) {
	t.Parallel()
	const scenarios, model = "-test.run=TestLedgerScenarios", "-test.run=TestModelKeepsBarriersSafe$"
	resptest.Mutants(t, []resptest.Mutant{
		{Name: "a new leader assumes that no lease lives", File: "ledger.go", Old: "Heard: o.Now, Until: until}", New: "Heard: o.Now, Until: zeroIf(MUTANT, until)}",
			Caught: []string{scenarios, model}},
		{Name: "removed members do not count", File: "ledger.go", Old: "range o.Left {", New: "range o.Left {\nif MUTANT { break }",
			Caught: []string{scenarios, model + " -seed=49"}},
		{Name: "an unreachable member's lease is not waited for", File: "ledger.go", Old: "case a.Until > q.Now:", New: "case a.Until > q.Now && !MUTANT:",
			Caught: []string{scenarios, model}},
		{Name: "an unreachable member is renewed during the barrier", File: "ledger.go", Old: "need := max(a.need, l.floor); a.Acked", New: "need := max(zeroIf(MUTANT, a.need), l.floor); a.Acked",
			Caught: []string{scenarios}},
		{Name: "a node that has missed a barrier is renewed after it", File: "ledger.go", Old: "	l.floor = max(l.floor, q.Epoch)", New: "	if !MUTANT { l.floor = max(l.floor, q.Epoch) }",
			Caught: []string{scenarios}},
		{Name: "a new leader renews a node that lacks its table", File: "ledger.go", Old: "floor: o.Epoch,", New: "floor: zeroIf(MUTANT, o.Epoch),",
			Caught: []string{scenarios, model}},
		{Name: "a new process inherits acknowledgements", File: "ledger.go", Old: "a.released, a.Acked = r.Starts, r.Run, false, 0", New: "a.released, a.Acked = r.Starts, r.Run, false, zeroIf(!MUTANT, a.Acked)",
			Caught: []string{scenarios, model}},
		{Name: "a longer lease from before the setting was changed is forgotten", File: "ledger.go", Old: "until := max(graceEnd(o.Now, o.Lease), o.Longer)", New: "until := max(graceEnd(o.Now, o.Lease), zeroIf(MUTANT, o.Longer))",
			Caught: []string{scenarios, model + " -seed=45"}},
		{Name: "a leader that was given a snapshot assumes that it knows every holder", File: "ledger.go", Old: "blind: o.Blind,", New: "blind: zeroIf(MUTANT, o.Blind),",
			Caught: []string{scenarios}},
		{Name: "two processes with copies of one directory are taken for one", File: "ledger.go", Old: "(r.Run == a.run ||", New: "(MUTANT || r.Run == a.run ||",
			Caught: []string{scenarios}},
	})
}
