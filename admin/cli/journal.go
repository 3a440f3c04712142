package cli

import (
	"errors"
	"fmt"
	"time"

	"codis/admin"
)

func (s *session) printJournal(j admin.Journal) error {
	groups, nodes := [][]string{{"GROUP", "FROM", "UNTIL", "GAPS", "SIZE"}}, [][]string{{"NODE", "STATE", "SIZE"}}
	notes := []string{"", fmt.Sprint("journal-max-age is ", time.Duration(j.MaxAgeSeconds)*time.Second)}
	if j.From != nil {
		notes[1] += ", and codis rewind can go back to " + timestamp(*j.From)
	}
	for _, gap := range j.Gaps {
		notes = append(notes, fmt.Sprintf("it cannot reach %s to %s, because of %s", timestamp(gap.From), timestamp(gap.Until), gap.Reason))
	}
	for _, g := range j.Groups {
		name := fmt.Sprint(g.Group)
		if g.Removed {
			name += " (removed)"
		}
		if g.From == nil {
			groups = append(groups, []string{name, "", "", "", ""})
			if !g.Removed {
				notes = append(notes, fmt.Sprintf("group %d has no journal: that needs managed servers with Redis 7 or later, or Valkey, on reachable nodes", g.Group))
			}
			continue
		}
		groups = append(groups, []string{name, timestamp(*g.From), timestamp(*g.Until), fmt.Sprint(len(g.Gaps)), size(&g.Bytes)})
		for _, gap := range g.Gaps {
			notes = append(notes, fmt.Sprintf("group %d has a gap from %s to %s: %s", g.Group, timestamp(gap.From), timestamp(gap.Until), gap.Reason))
		}
	}
	for _, n := range j.Nodes {
		if nodes = append(nodes, []string{n.Node, n.State, size(&n.Bytes)}); n.Problem != "" {
			notes = append(notes, fmt.Sprintf("node %s cannot keep its servers' files: %s", n.Node, n.Problem))
		}
	}
	return errors.Join(s.printTable(groups), s.printLines(""), s.printTable(nodes), s.printLines(notes...))
}
