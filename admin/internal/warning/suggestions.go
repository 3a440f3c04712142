package warning

import (
	"fmt"
	"maps"
	"slices"

	"codis/router/affinity"
)

// maxSuggestions is the maximum number of co-location suggestions that are shown per warning code.
const maxSuggestions = 5

// suggestions warns about traffic that needs a co-location rule.
func (c *collector) suggestions() {
	for _, id := range slices.Sorted(maps.Keys(c.State.Groups)) {
		if c.State.Groups[id].Conflicts {
			c.add(Problem{Level: LevelDegraded, Code: "name-conflict", Subject: Group(id), Group: id,
				Cause:  fmt.Sprintf("a script wrote keys in group %d whose names also existed in their own group, so a rule job has quarantined those writes", id),
				Remedy: Advise("CODIS.FSCK names them; apply the writes that you need, and then delete the keys with CODIS.FSCK REPAIR ORPHANS")})
		}
	}
	shown := map[string]int{}
	for _, one := range affinity.Suggest(c.State, c.State.Affinities) {
		p := Problem{Level: LevelNotice, Code: "cross-slot", Subject: Cluster(), Cause: one.Reason}
		if len(one.Scripts) > 0 {
			p.Code = "script-keys"
		}
		switch {
		case c.State.SoleGroup() != 0:
			p.Cause += ", which works only while one group owns all slots"
		case len(one.Scripts) > 0 && one.Checked:
			p.Cause += ", so these calls fail"
		case len(one.Scripts) > 0:
			p.Level = LevelDegraded
			p.Cause += ", so it may use the wrong server"
		case one.Unnoticed():
			p.Cause += ", so their transactions are not atomic"
		}
		switch shown[p.Code]++; {
		case shown[p.Code] > maxSuggestions+1:
			continue
		case shown[p.Code] > maxSuggestions:
			p.Cause, p.Remedy = "more rules are needed", Advise("see CODIS.COLOCATE SUGGEST")
		case len(one.Args) == 0:
			p.Remedy = Advise("no rule can keep these databases together")
		case len(one.Args) > 1:
			p.Remedy = Advise("wait for each command's job to finish").Or("if the application needs this", one.Args...)
		case one.Split != nil:
			p.Remedy = Advise("change the cluster or the application").Or("if these transactions must be atomic, and their keys fit on one server", one.Args...).
				Or("if no transaction on these keys needs atomicity", one.Split)
		default:
			p.Remedy = Advise("change the cluster or the application").Or("if the application needs this", one.Args...)
		}
		c.add(p)
	}
}
