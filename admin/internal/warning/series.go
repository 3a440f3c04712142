package warning

import "strconv"

// Series holds the labels of a problem in the metrics. It has no free text, because /metrics needs no password and a cause may name keys.
type Series struct {
	Code, Level, Node, Group, Server string
	// CausedBy is the code of the problem that explains this one.
	CausedBy string
}

// CountSeries returns the number of linked warnings that have each set of labels. The problems of a machine that is down count as effects
// of its node's problem.
func CountSeries(warnings []Warning) map[Series]int {
	counts, outages := map[Series]int{}, map[string]string{}
	for _, w := range warnings {
		if w.Machine != "" && w.Subject.Kind == "node" && outages[w.Machine] == "" {
			outages[w.Machine] = w.Code
		}
	}
	for _, w := range warnings {
		s := Series{Code: w.Code, Level: string(w.Level), CausedBy: w.CausedBy.Code}
		if code := outages[w.Machine]; code != "" && code != w.Code {
			s.CausedBy = code
		}
		if w.Group != 0 {
			s.Group = strconv.Itoa(w.Group)
		}
		switch w.Subject.Kind {
		case "node":
			s.Node = w.Subject.ID
		case "server":
			s.Server = w.Subject.ID
		}
		counts[s]++
	}
	return counts
}
