package warning

import (
	"codis/raftstore/topology"
	"codis/router/affinity"
)

// maxSuggestions limits the warnings of each code.
const maxSuggestions = 5

// suggestions warns about traffic that needs a co-location rule.
func (w *collector) suggestions(s *topology.State) {
	shown := map[string]int{}
	for _, one := range affinity.Suggest(s, s.Affinities) {
		level, code := LevelNotice, "cross-slot"
		if len(one.Scripts) > 0 {
			code = "script-keys"
		}
		switch {
		case s.SoleGroup() != 0:
			one.Reason += ", which works only while one group owns all slots"
		case len(one.Scripts) > 0:
			level = LevelDegraded
			one.Reason += ", so it may use the wrong server"
		}
		if shown[code]++; shown[code] <= maxSuggestions {
			w.add(level, code, "%s", one)
		} else if shown[code] == maxSuggestions+1 {
			w.add(level, code, "more rules are needed; see CODIS.COLOCATE SUGGEST")
		}
	}
}
