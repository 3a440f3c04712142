package topology

import "slices"

const (
	// ProblemsFormat is the first format with ProblemNote.
	ProblemsFormat Format = 9
	// MaxOpenProblems is the maximum length of State.Problems.
	MaxOpenProblems = 20
	// maxProblemEntries is the maximum number of history entries about problems, so that they never displace all changes.
	maxProblemEntries = 150
)

// OpenProblem is a problem whose beginning has been recorded, but not its end. It lets the next leader continue the record.
type OpenProblem struct {
	Name string `json:"name"`
	// Since is in Unix milliseconds.
	Since int64 `json:"since"`
}

// ProblemNote records in the history that a problem has begun or ended.
type ProblemNote struct {
	// Problem is zero for a problem that could be recorded only after its end.
	Problem OpenProblem `json:"problem,omitzero"`
	Ended   bool        `json:"ended,omitempty"`
	Text    string      `json:"text"`
}

func (ProblemNote) typeName() string         { return kindProblemNote }
func (ProblemNote) since() Format            { return ProblemsFormat }
func (b ProblemNote) describe(*State) string { return "problem " + b.Text }

func (b ProblemNote) apply(s *State, _ Command, _ uint64) *Error {
	switch at := slices.IndexFunc(s.Problems, func(p OpenProblem) bool { return p.Name == b.Problem.Name }); {
	case b.Problem.Name == "":
	case b.Ended != (at >= 0):
		return refuse(CodeStale, "problem %s is already recorded", clip(b.Problem.Name))
	case b.Ended:
		s.Problems = slices.Concat(s.Problems[:at], s.Problems[at+1:])
	default:
		s.Problems = appendBounded(s.Problems, b.Problem, MaxOpenProblems)
	}
	s.makeRoomInHistory(maxProblemEntries, func(e Event) bool { return e.Kind == kindProblemNote })
	return nil
}
