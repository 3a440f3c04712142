package topology

import "testing"

func TestProblemsDoNotDisplaceChanges(t *testing.T) {
	s := NewState()
	s.ClusterID, s.Format, s.History = "c", ProblemsFormat-1, []Change{{What: "a change"}}
	note := func(ended bool, want Code) {
		t.Helper()
		var out Outcome
		if s, out = Apply(s, s.Epoch+1, Command{Body: ProblemNote{Problem: OpenProblem{Name: "p"}, Ended: ended}}); out.Code != want {
			t.Fatalf("got %v, want %q", out.Err(), want)
		}
	}
	note(false, CodeUpgrade)
	s.Format = ProblemsFormat
	for range MaxHistory {
		note(false, CodeOK)
		note(false, CodeStale)
		note(true, CodeOK)
		note(true, CodeStale)
	}
	if len(s.History) != 1+maxProblemEntries || s.History[0].What != "a change" || s.Problems != nil {
		t.Errorf("got %d entries from %q on, and the problems %v", len(s.History), s.History[0].What, s.Problems)
	}
}
