package warning

import (
	"fmt"
	"maps"
	"slices"

	"codis/raftstore/topology"
	"codis/router/affinity"
)

// maxSuggestions is the maximum number of co-location suggestions that are shown per warning code.
const maxSuggestions = 5

const withoutAtomicity = "if no transaction or script on these keys needs atomicity"

// suggestions warns about traffic that needs a co-location rule.
func (c *collector) suggestions() {
	for _, id := range slices.Sorted(maps.Keys(c.State.Groups)) {
		if c.State.Groups[id].Conflicts {
			c.add(Problem{Level: LevelDegraded, Code: "name-conflict", Subject: Group(id), Group: id,
				Cause:  fmt.Sprintf("a script wrote keys in group %d whose names also existed in their own group, so a rule job has quarantined those writes", id),
				Remedy: Advise("CODIS.FSCK names them; apply the writes that you need, and then delete the keys with CODIS.FSCK REPAIR ORPHANS")})
		}
	}
	var traffic []affinity.Traffic
	for _, id := range slices.Sorted(maps.Keys(c.Nodes)) {
		traffic = append(traffic, c.Nodes[id].CrossSlot...)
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
		current, failing := one.Affected(traffic)
		obstacle, checked := "", false
		if current != nil && c.RuleFits != nil && c.State.SoleGroup() == 0 {
			obstacle, checked = c.RuleFits(one)
		}
		switch {
		case checked:
			if p.Evidence = describeTraffic(current); failing {
				p.Level = LevelDegraded
			}
		case c.State.AutoRules() && c.State.SoleGroup() == 0 && !one.Unnoticed() && c.State.Format >= topology.RuleBaseFormat:
			continue // all nodes report their traffic, so it has stopped, or the leader is about to check the remedy
		}
		switch shown[p.Code]++; {
		case shown[p.Code] > maxSuggestions+1 && !failing:
			continue
		case shown[p.Code] > maxSuggestions && !failing:
			p.Cause, p.Remedy = "more rules are needed", Advise("see CODIS.COLOCATE SUGGEST")
		case len(one.Args) == 0:
			p.Remedy = Advise("no rule can keep these databases together")
		case obstacle != "":
			p.Evidence = append(p.Evidence, "a rule cannot put these keys on one server: "+obstacle)
			if p.Remedy = Advise("give the keys of each request a common hash tag"); one.Split != nil {
				p.Remedy = p.Remedy.Or(withoutAtomicity, one.Split)
			}
		case len(one.Args) > 1:
			p.Remedy = Advise("wait for each command's job to finish").Or("if the application needs this", one.Args...)
		case one.Split != nil:
			p.Remedy = Advise("change the cluster or the application").Or("if these requests must be atomic, and their keys fit on one server", one.Args...).
				Or(withoutAtomicity, one.Split)
		default:
			p.Remedy = Advise("change the cluster or the application").Or("if the application needs this", one.Args...)
		}
		c.add(p)
	}
}

// describeTraffic names the clients and commands of a few kinds of requests, the refused ones first.
func describeTraffic(traffic []affinity.Traffic) (lines []string) {
	const shown = 3
	seen := map[string]bool{}
	for _, refused := range []bool{true, false} {
		for _, t := range traffic {
			if t.Refused != refused || seen[t.Commands] || len(lines) == shown {
				continue
			}
			line := fmt.Sprintf("client %s sends %s", t.Client, t.Commands)
			if t.Example != "" {
				line += " (" + t.Example + ")"
			}
			if seen[t.Commands] = true; refused {
				line += ", which is refused"
			}
			lines = append(lines, line)
		}
	}
	return lines
}
