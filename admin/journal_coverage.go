package admin

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"codis/admin/internal/journal"
	"codis/raftstore/topology"
	"codis/router/bytesize"
)

// This file works out which times the whole cluster can be rewound to, and what a change takes away from them.

// minGap is the length from which a period without a journal is reported, in milliseconds. A rewind is only this precise.
const minGap = 2000

// clusterGaps returns the periods after j.From in which a group had slots, but has no journal.
func (j Journal) clusterGaps(tenures map[string][2]int64) (gaps []JournalGap) {
	for _, g := range j.Groups {
		tenure, name := tenures[g.label], fmt.Sprint("group ", g.Group)
		if g.Removed {
			name = "the removed " + name
		}
		missing := []JournalGap{{From: tenure[0], Until: tenure[1], Reason: "no reachable node has its files"}}
		if g.From != nil {
			missing = append(slices.Clone(g.Gaps), JournalGap{From: tenure[0], Until: *g.From, Reason: "its journal starts later"})
		}
		if g.From != nil && g.Removed {
			missing = append(missing, JournalGap{From: *g.Until, Until: tenure[1], Reason: "its journal ends earlier"})
		}
		for _, gap := range missing {
			if gap.From, gap.Until = max(gap.From, tenure[0], *j.From), min(gap.Until, tenure[1]); gap.Until-gap.From >= minGap {
				gap.Reason = name + ": " + gap.Reason
				gaps = append(gaps, gap)
			}
		}
	}
	slices.SortFunc(gaps, func(a, b JournalGap) int { return cmp.Compare(a.From, b.From) })
	return gaps
}

// completeSince returns the time from which the journal covers every moment, in Unix milliseconds.
func (j Journal) completeSince(now int64) int64 {
	if j.From == nil {
		return now
	}
	since := *j.From
	for _, gap := range j.Gaps {
		since = max(since, gap.Until)
	}
	return since
}

// journalLoss returns a warning if a node has the only copy of a part of the journal, and otherwise "".
func (o *Ops) journalLoss(ctx context.Context, node string) string {
	s, now := o.cfg.Store.State(), time.Now().UnixMilli()
	if !s.Rewindable() {
		return ""
	}
	found := o.journals(ctx)
	with := journalOf(s, found, now)
	maps.DeleteFunc(found, func(id string, _ journal.Status) bool { return id == node })
	since := journalOf(s, found, now).completeSince(now)
	if since-with.completeSince(now) < minGap {
		return ""
	}
	return fmt.Sprintf("node %s has the only copy of a part of the journal; without it, codis rewind may not reach times before %s",
		node, topology.FormatTime(since))
}

// retentionLoss describes what the nodes will delete under new settings.
func (o *Ops) retentionLoss(ctx context.Context, who Caller, settings []topology.SettingSet) (notes []string) {
	was, now := o.cfg.Store.State().Settings, time.Now()
	for _, one := range settings {
		switch is := (topology.Settings{one.Name: one.Value}); {
		case one.Name == "journal-max-age" && is.Duration(one.Name) < was.Duration(one.Name):
			j, _ := o.journal(ctx, who, none{})
			if limit := now.Add(-is.Duration(one.Name)).UnixMilli(); j.From != nil && *j.From < limit {
				notes = append(notes, fmt.Sprintf("the nodes now delete the journal from %s to %s", topology.FormatTime(*j.From), topology.FormatTime(limit)))
			}
		case one.Name == "kept-copy-max-age" && is.Duration(one.Name) < was.Duration(one.Name):
			copies, _ := o.keptCopies(ctx, who, none{})
			for _, c := range copies {
				if c.Reason != journal.FormerServer && now.Sub(time.UnixMilli(c.At)) > is.Duration(one.Name) {
					notes = append(notes, fmt.Sprintf("node %s now deletes the kept copy %s", c.Node, c.ID))
				}
			}
		case one.Name == "backup-keep" && is.Int(one.Name) < was.Int(one.Name):
			stored := slices.DeleteFunc(slices.Clone(o.cfg.Store.State().Backups.List), func(b topology.StoredBackup) bool {
				return b.Protected() || b.FormerEndpoint || !b.IsIn(was.Text("backup-to"))
			})
			if n := len(stored) + 1 - is.Int(one.Name); n > 0 && len(stored) > 0 {
				notes = append(notes, fmt.Sprintf("the next backup deletes %d of the stored backups, oldest first", n))
			}
		case one.Name == "kept-copy-max-bytes" && is.Bytes(one.Name) > 0:
			found := o.journals(ctx)
			for _, id := range sortedKeys(found) {
				if excess := found[id].Bytes + found[id].CopyBytes - is.Bytes(one.Name); excess > 0 {
					notes = append(notes, fmt.Sprintf("node %s now deletes up to %s: the oldest part of its journal, and then kept copies that are older than a day", id, bytesize.Format(excess)))
				}
			}
		}
	}
	if slices.ContainsFunc(notes, func(note string) bool { return strings.Contains(note, "journal") }) {
		notes = append(notes, "the servers' current files stay, and so do those that a recent rewind or flush protects; CODIS.JOURNAL PURGE deletes everything")
	}
	return notes
}
