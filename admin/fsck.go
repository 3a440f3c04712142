package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"codis/admin/internal/operation"
	"codis/migrate/keyspace"
	"codis/raftstore/topology"
)

func fsckOperations() []Operation {
	return []Operation{{
		Name: "CODIS.FSCK", HTTP: "fsck GET /fsck", Takes: TakesKeys, Do: operation.Read((*Ops).fsck),
		Help: "Check for orphaned keys and leftover migration metadata",
		About: "Scans all key names on all masters, at about a million keys per second per master.\n" +
			"Exits with 0 if no problems remain, otherwise with 1.",
		Examples: []string{"codis fsck"},
	}, {
		Name: "CODIS.FSCK", Sub: "REPAIR", Flag: true, HTTP: "repair POST /fsck/repair", Takes: TakesKeys, AwaitsRules: true, Do: operation.Change((*Ops).fsckRepair),
		Help: "Delete reserved keys left by migrations or by another cluster",
		About: "Fails while a job is unfinished. Orphans are keys in slots that another group owns. RESCUE never overwrites\n" +
			"a key, is safe to repeat, and reports skipped keys. It moves some ten thousand keys per second and logs its\n" +
			"progress on the leader. Do not write to the servers directly while it runs.",
		Examples: []string{"codis fsck --repair", "codis fsck --repair --rescue"},
	}}
}

// FindingKind classifies a Finding. Its values are stable, so programs may rely on them.
type FindingKind string

const (
	// FindUnassigned reports slots that no group owns.
	FindUnassigned FindingKind = "slots-unassigned"
	// FindOrphans reports keys on a master whose slots belong to another group, or that a rule job has quarantined.
	FindOrphans FindingKind = "orphans"
	// FindUnserved reports keys that clients cannot reach, such as keys in unassigned slots.
	FindUnserved FindingKind = "keys-unserved"
	// FindLeftOver reports reserved keys left by finished migrations.
	FindLeftOver FindingKind = "left-over"
	// FindOthers reports reserved keys of a cluster to which the master previously belonged.
	FindOthers FindingKind = "other-cluster"
	// FindUnknown reports keys with reserved names that this version does not use.
	FindUnknown FindingKind = "reserved-unknown"
	// FindRescue reports a rescue (a move of orphaned keys to their owners) that was interrupted after it had moved the last key.
	FindRescue FindingKind = "rescue-unfinished"
	// FindUnread reports a master whose keys could not be scanned completely.
	FindUnread FindingKind = "not-read"
)

// Finding is a problem detected by CODIS.FSCK.
type Finding struct {
	Kind     FindingKind `json:"kind" enum:"slots-unassigned,orphans,keys-unserved,left-over,other-cluster,reserved-unknown,rescue-unfinished,not-read"`
	Group    *GroupID    `json:"group"`
	Count    int64       `json:"count" doc:"Number of affected keys or slots"`
	Repaired int64       `json:"repaired" doc:"Number repaired"`
	Text     string      `json:"text"`
}

func (f Finding) group() int {
	if f.Group == nil {
		return 0
	}
	return int(*f.Group)
}

// fsck scans all masters for unreachable keys and leftover reserved keys, and reports unassigned slots. It is read-only. Migrations
// may run concurrently: a key counts as orphaned only if it is misplaced in the topologies both before and after the scan.
func (o *Ops) fsck(ctx context.Context, _ Caller, _ none) (List[Finding], error) {
	report, _ := o.inspectAll(ctx)
	return report, nil
}

// inspectAll returns the report and the raw findings by group ID.
func (o *Ops) inspectAll(ctx context.Context) (List[Finding], map[int]keyspace.Findings) {
	state := o.cfg.Store.State()
	ids := sortedKeys(state.Groups)
	found, errs := make([]keyspace.Findings, len(ids)), make([]error, len(ids))
	databases, _ := state.Databases()
	unserved := make([]slotSet, len(ids))
	var wg sync.WaitGroup
	for i, id := range ids {
		wg.Go(func() {
			found[i], errs[i] = o.cfg.Redis.InspectKeys(ctx, keyspace.Question{
				Target: masterOf(state, id), Databases: databases, Placement: state.Placement(),
				Place: func(slot int) keyspace.Place {
					place := o.placeOf(state, slotAt{slot: slot, group: id})
					unserved[i][slot] = unserved[i][slot] || place == keyspace.PlaceUnserved
					return place
				},
				Over:   func(epoch uint64) bool { return batchFinished(state, epoch) },
				Beyond: func(epoch uint64) bool { return epoch > o.cfg.Store.State().Epoch },
			})
			// Reserved keys may carry an epoch of this cluster that this node had not yet applied during the scan. Do not attribute
			// such keys to another cluster.
			now := o.cfg.Store.State().Epoch
			found[i].Others = slices.DeleteFunc(found[i].Others, func(r keyspace.Reserved) bool { return r.Epoch <= now })
			if errs[i] == nil && rulesChanged(state, o.cfg.Store.State()) {
				found[i].Foreign, errs[i] = keyspace.Count{}, errors.New("a co-location rule changed during the scan; run CODIS.FSCK again")
			}
		})
	}
	wg.Wait()
	if errors.Join(errs...) == nil && !slices.ContainsFunc(found, func(f keyspace.Findings) bool { return f.Ticket }) {
		for i := range found { // no rescue is unfinished, so the rescue markers are obsolete
			found[i].LeftOver = append(found[i].LeftOver, found[i].Brought...)
		}
	}
	var report List[Finding]
	if n := state.Unassigned(); n > 0 {
		report = append(report, Finding{Kind: FindUnassigned, Count: int64(n),
			Text: fmt.Sprintf("%d slots are unassigned, so requests for their keys fail: run CODIS.ASSIGN start end gid, or CODIS.ASSIGN AUTO if no group holds keys in them (keys-unserved)", n)})
	}
	byGroup := map[int]keyspace.Findings{}
	for i, id := range ids {
		byGroup[id] = found[i]
		report = append(report, findingsOf(state.Groups[id], found[i], unserved[i])...)
		if errs[i] != nil {
			report = append(report, Finding{Kind: FindUnread, Group: orNull(GroupID(id)), Count: 1,
				Text: fmt.Sprintf("the scan of %s is incomplete: %v", state.Groups[id].Master, errs[i])})
		}
	}
	return report, byGroup
}

// rulesChanged reports whether keys may have changed slots between two states.
func rulesChanged(before, after *topology.State) bool {
	for _, j := range after.Jobs {
		if j.Rule != "" && j.EndEpoch > before.Epoch {
			return true
		}
	}
	return !before.SameRules(after)
}

// slotAt identifies a key's slot and the group whose master stores the key.
type slotAt struct{ slot, group int }

// placeOf classifies a key's location, using both the topology from before the scan and the current one.
func (o *Ops) placeOf(before *topology.State, at slotAt) keyspace.Place {
	place := keyspace.PlaceUnserved
	for _, s := range []*topology.State{before, o.cfg.Store.State()} {
		slot := s.Slots[at.slot]
		switch {
		case slot.Group == at.group || s.MovesAt(at.slot, at.group):
			return keyspace.PlaceOwn
		case slot.Group != 0:
			place = keyspace.PlaceForeign
		}
	}
	return place
}

// batchFinished reports whether the migration batch with the given epoch has finished. It is safe on a stale state: later batches
// count as unfinished, and a finished batch never restarts.
func batchFinished(s *topology.State, epoch uint64) bool {
	if epoch > s.Epoch {
		return false
	}
	for _, j := range s.Jobs {
		if _, inProgress := j.Batch(epoch); inProgress || j.ID == epoch && j.Rule != "" && !j.State.Finished() {
			return false
		}
	}
	return true
}

// findingsOf converts the scan results of a group's master into report entries.
func findingsOf(g topology.Group, f keyspace.Findings, unserved slotSet) List[Finding] {
	var report List[Finding]
	add := func(kind FindingKind, count int64, format string, args ...any) {
		if count > 0 {
			report = append(report, Finding{Kind: kind, Group: orNull(GroupID(g.ID)), Count: count, Text: fmt.Sprintf(format, args...)})
		}
	}
	var orphans []string
	if f.Foreign.Keys > 0 {
		orphans = append(orphans, fmt.Sprintf("%s has about %d keys in slots that other groups own, such as %s: clients cannot reach them; "+
			"CODIS.FSCK REPAIR RESCUE moves them to their owners, CODIS.FSCK REPAIR ORPHANS deletes them; "+
			"if scripts wrote them, see CODIS.COLOCATE SUGGEST instead", g.Master, f.Foreign.Keys, f.Foreign.Example))
	}
	if f.Quarantined.Keys > 0 {
		orphans = append(orphans, fmt.Sprintf("%s has about %d keys that a rule job quarantined (or an interrupted RENAME), such as %s: clients cannot reach them; "+
			"CODIS.FSCK REPAIR ORPHANS deletes them, CODIS.FSCK REPAIR RESCUE restores them even if clients have deleted them since",
			g.Master, f.Quarantined.Keys, f.Quarantined.Example))
	}
	add(FindOrphans, f.Foreign.Keys+f.Quarantined.Keys, "%s", strings.Join(orphans, "; "))
	if f.Ticket && orphans == nil {
		add(FindRescue, 1, "%s: a rescue was interrupted before its cleanup: CODIS.FSCK REPAIR RESCUE completes it", g.Master)
	}
	add(FindUnserved, f.Unserved.Keys, "%s has about %d keys in unassigned slots, such as %s: %s",
		g.Master, f.Unserved.Keys, f.Unserved.Example, unserved.advice(g.ID))
	add(FindUnserved, f.Hidden.Keys, "%s has about %d keys in databases that clients cannot select, such as %s in database %d: raise databases in every server's redis.conf to match this server, and restart them",
		g.Master, f.Hidden.Keys, f.Hidden.Example, f.Hidden.DB)
	add(FindLeftOver, int64(len(f.LeftOver)), "%s has %d reserved keys from finished migrations: CODIS.FSCK REPAIR deletes them", g.Master, len(f.LeftOver))
	add(FindOthers, int64(len(f.Others)), "%s has %d reserved keys from a previous cluster, which may block failovers and switchovers; "+
		"stop that cluster's nodes, then delete the keys with CODIS.FSCK REPAIR", g.Master, len(f.Others))
	add(FindUnknown, f.Unknown.Keys, "%s has %d unrecognized reserved keys, such as %s in database %d, created manually or by a newer version; "+
		"if all nodes run this version, UNLINK them on that server with redis-cli",
		g.Master, f.Unknown.Keys, f.Unknown.Example, f.Unknown.DB)
	return report
}

type slotSet [topology.SlotCount]bool

// maxAdvisedRanges is the maximum number of slot ranges listed in a finding.
const maxAdvisedRanges = 3

// advice returns the commands that assign the slots to the group that stores their keys. It avoids CODIS.ASSIGN AUTO, which might
// choose other groups.
func (s *slotSet) advice(group int) string {
	var commands []string
	ranges := 0
	for start := 0; start < len(s); start++ {
		if !s[start] {
			continue
		}
		end := start
		for end+1 < len(s) && s[end+1] {
			end++
		}
		if ranges++; ranges <= maxAdvisedRanges {
			commands = append(commands, fmt.Sprintf("CODIS.ASSIGN %d %d %d", start, end, group))
		}
		start = end
	}
	text := strings.Join(commands, ", ")
	if ranges > maxAdvisedRanges {
		text += fmt.Sprintf(", and %d more ranges", ranges-maxAdvisedRanges)
	}
	return text + " would serve them here"
}
