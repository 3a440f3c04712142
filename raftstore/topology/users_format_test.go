package topology

import "testing"

func TestExtendedRulesNeedFormat6(t *testing.T) {
	t.Parallel()
	state := State{Format: 5}
	for _, extended := range []bool{false, true} {
		if err := state.Admit(Command{Body: UserSet{Name: "u", Extended: extended}}); (err != nil) != extended {
			t.Errorf("extended %t: %v", extended, err)
		}
	}
}
