package topology_test

import (
	"testing"

	"codis/router/resp/resptest"
)

// TestMutants checks that the tests detect violations of rules M1 and M6 in migrate/SAFETY.md.
func TestMutants(t *testing.T) {
	t.Parallel()
	const holding = "BatchHolding)\n\tif err != nil {\n\t\treturn err\n\t}\n\tif j.State"
	resptest.Mutants(t, []resptest.Mutant{
		{Name: "M1 slots are switched while clients use the source", File: "move.go",
			Old: holding, New: "BatchHolding)\n\tif MUTANT {\n\t\tj, at, err = s.batch(b.Job, b.Epoch, BatchCopying)\n\t}" + holding[len("BatchHolding)"):],
			Caught: []string{"-test.run=TestSourceServesUntilCutover"}},
		{Name: "M6 slots move again while their keys are being deleted", File: "job.go",
			Old: "== m.From && !busy[i] {", New: "== m.From && (MUTANT || !busy[i]) {", Caught: []string{"-test.run=TestSlotsCannotMigrateBeforeCleanup"}},
	})
}
