package admin

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"time"

	"codis/admin/internal/journal"
	"codis/admin/internal/operation"
	"codis/admin/internal/scratch"
	"codis/migrate/fence"
	"codis/migrate/redis"
	"codis/raftstore/topology"
)

// rewindOperations returns the operations that `codis rewind` and `codis backup --at` call.
func rewindOperations() []Operation {
	return []Operation{{
		Name: "CODIS.REWIND", Sub: "PLAN", Admin: true, Takes: TakesKeys, Do: operation.Read((*Ops).rewindPlan),
		Help: "Find each group's state at a time in the journal, for codis rewind",
	}, {
		Name: "CODIS.REWIND", Sub: "LOAD", Admin: true, Do: operation.Read((*Ops).rewindLoad),
		Help: "Run a temporary server with former data, for codis rewind",
	}, {
		Name: "CODIS.REWIND", Sub: "HOLD", Admin: true, Do: operation.Change((*Ops).rewindHold),
		Help: "Protect the journal's files for a time from pruning, for codis rewind",
	}, {
		Name: "CODIS.REWIND", Sub: "RENEW", Admin: true, Do: operation.Change((*Ops).rewindRenew),
		Help: "Keep other rewinds from starting, for codis rewind",
	}, {
		Name: "CODIS.REWIND", Sub: "BEGIN", Admin: true, Takes: TakesServers, Do: operation.Change((*Ops).rewindBegin),
		Help: "Record the start of a rewind in the journal and the history, as codis rewind does",
	}}
}

// RewindPlan describes the cluster at a time. Its encoding is internal to one version.
type RewindPlan struct {
	// Owners holds the group of each slot. If Rules has kinds that an older codis command would misread, the list is sent in Slots
	// instead, so that such a command fails rather than misplacing keys.
	Owners []int           `json:"owners"`
	Slots  []int           `json:"slots,omitempty"`
	Rules  []topology.Rule `json:"rules"`
	Groups []RewindGroup   `json:"groups"`
	// Databases is the current number of databases.
	Databases int `json:"databases"`
}

// Reply returns JSON.
func (p RewindPlan) Reply() any {
	text, _ := json.Marshal(p) // strings and numbers always encode
	return text
}

// RewindGroup lists the sources of a group's state, the best one first.
type RewindGroup struct {
	ID      int              `json:"id"`
	Sources []journal.Source `json:"sources"`
}

type rewindTime struct {
	At unixMillis `syntax:"unix-ms" json:"at" doc:"Unix milliseconds"`
}

type unixMillis int64

func (t *unixMillis) ParseArg(arg string) error {
	n, err := strconv.ParseInt(arg, 10, 64)
	if *t = unixMillis(n); err != nil {
		return operation.BadArg("%s is not a time in Unix milliseconds", operation.Quote(arg))
	}
	return nil
}

// checkJournalFormat returns an error until all nodes keep a journal.
func checkJournalFormat(s *topology.State) error {
	if s.Format < topology.JournalFormat {
		return operation.Refuse(topology.CodeUpgrade, "upgrade every node; CODIS.NODES shows their versions", "the journal starts with storage format %d", topology.JournalFormat)
	}
	return nil
}

func (o *Ops) rewindPlan(ctx context.Context, who Caller, r rewindTime) (p RewindPlan, err error) {
	s, at := o.cfg.Store.State(), int64(r.At)
	if err := checkJournalFormat(s); err != nil {
		return p, err
	}
	if at > time.Now().UnixMilli() {
		return p, operation.BadArg("%s is in the future; the time on node %s is %s", topology.FormatTime(at), o.cfg.Store.Status().ID, topology.FormatTime(time.Now().UnixMilli()))
	}
	p, lacking := o.planAt(ctx, s, at)
	if lacking != "" {
		return p, cmp.Or(ctx.Err(), o.uncovered(ctx, who, at, lacking))
	}
	return p, nil
}

// planAt returns the plan for a time, or else names the part of the journal that does not cover it.
func (o *Ops) planAt(ctx context.Context, s *topology.State, at int64) (p RewindPlan, lacking string) {
	then := s.At(at)
	if then == nil || o.cfg.Safety.Locate == nil {
		return p, "the journal"
	}
	moment := journal.Moment{At: at}
	for id := range then.Groups {
		moment.Labels = append(moment.Labels, then.Label(id))
	}
	found := o.cfg.Safety.Locate(ctx, moment)
	for _, id := range sortedKeys(then.Groups) {
		sources := bestSources(slices.DeleteFunc(slices.Clone(found), func(v journal.Source) bool { return v.Label != then.Label(id) }))
		if sources == nil {
			return p, fmt.Sprint("the journal of group ", id)
		}
		p.Groups = append(p.Groups, RewindGroup{id, sources})
	}
	for _, slot := range then.Slots {
		p.Owners = append(p.Owners, slot.Group)
	}
	if p.Rules, p.Databases = then.Rules, s.Fleet.Databases; hasNewRules(then) || hasNewRules(s) {
		p.Owners, p.Slots = nil, p.Owners
	}
	return p, ""
}

// hasNewRules reports whether s has kinds of rules that a codis command from before topology.RuleKindsFormat does not understand.
func hasNewRules(s *topology.State) bool {
	return slices.ContainsFunc(s.Rules, func(r topology.Rule) bool { return r.Kind != topology.RulePin })
}

// bestSources orders the sources of a group, and drops those that may lack writes. It returns nil unless one is complete. The best
// can still be incomplete: a master that failed has writes that its successor lacks.
func bestSources(sources []journal.Source) []journal.Source {
	rank := func(b bool) int { return map[bool]int{true: 1}[b] }
	slices.SortStableFunc(sources, func(b, a journal.Source) int {
		return cmp.Or(cmp.Compare(a.Cut.Progress[0], b.Cut.Progress[0]), rank(a.Master && a.Cut.Confirmed)-rank(b.Master && b.Cut.Confirmed),
			a.Cut.Progress.Compare(b.Cut.Progress), rank(a.Master)-rank(b.Master), rank(a.Complete)-rank(b.Complete))
	})
	if !slices.ContainsFunc(sources, func(v journal.Source) bool { return v.Complete }) {
		return nil
	}
	best := sources[0]
	for i, v := range sources {
		if v.Cut.Progress.Compare(best.Cut.Progress) >= 0 && best.Master {
			sources[i].Cut.Promoted = false // the failover lost nothing before the time
		}
	}
	return slices.DeleteFunc(sources, func(v journal.Source) bool { return !v.Complete && v.Cut.Progress != best.Cut.Progress })
}

// uncovered returns the error for a time that a part of the journal does not cover.
func (o *Ops) uncovered(ctx context.Context, who Caller, at int64, what string) error {
	j, _ := o.journal(ctx, who, none{})
	s, hint := o.cfg.Store.State(), "no time is covered: that needs managed servers with Redis 7 or later, or Valkey, in every group; rewind from a backup with --from"
	if s.Rewindable() {
		hint = "see CODIS.JOURNAL, or rewind from a backup with --from"
	}
	const maxTries = 8
	ends := j.nearest(s, at)
	for _, end := range ends[:min(len(ends), maxTries)] {
		if _, lacking := o.planAt(ctx, s, end); lacking == "" {
			hint = "the nearest time that it covers is " + topology.FormatTime(end)
			break
		}
	}
	for _, node := range j.Nodes {
		if node.State == "unreachable" {
			what += fmt.Sprintf(", without that of the unreachable node %s,", node.Node)
			break
		}
	}
	return operation.Refuse(topology.CodeBadArg, hint, "%s does not cover %s", what, topology.FormatTime(at))
}

// nearest returns the whole seconds at the ends of the periods that the journal covers, ordered by their distance from a time.
func (j Journal) nearest(s *topology.State, at int64) (covered []int64) {
	// The last write of a replica is usually the heartbeat that confirms the second before it.
	first, last := func(from int64) int64 { return from/1000*1000 + 1000 }, func(until int64) int64 { return until/1000*1000 - 1000 }
	ends, groups := []int64{first(s.Journal.Since), first(s.Journal.LastChange())}, map[string]JournalGroup{}
	for _, g := range j.Groups {
		if g.From != nil {
			ends, groups[g.label] = append(ends, first(*g.From), last(*g.Until)), g
		}
		for _, gap := range g.Gaps {
			ends = append(ends, last(gap.From), first(gap.Until))
		}
	}
	slices.SortFunc(ends, func(a, b int64) int { return cmp.Compare(max(a-at, at-a), max(b-at, at-b)) })
	for _, end := range slices.Compact(ends) {
		then := s.At(end)
		if then != nil && end != at && !slices.ContainsFunc(sortedKeys(then.Groups), func(id int) bool {
			g := groups[then.Label(id)]
			return g.From == nil || end < *g.From || end > *g.Until || slices.ContainsFunc(g.Gaps, func(gap JournalGap) bool { return gap.From < end && end < gap.Until })
		}) {
			covered = append(covered, end)
		}
	}
	return covered
}

// RewindLoad asks a node for a temporary server with a source's files, with a kept copy, or with no data.
type RewindLoad struct {
	scratch.Request
	Source journal.Source `json:"source"`
	Copy   string         `json:"copy,omitempty"`
}

type rewindLoad struct {
	Load Document `syntax:"json" json:"-" doc:"Node, data and lease of the server"`
}

func (o *Ops) rewindLoad(ctx context.Context, _ Caller, r rewindLoad) (scratch.Status, error) {
	var load RewindLoad
	if err := json.Unmarshal([]byte(r.Load), &load); err != nil || load.ID == "" || o.cfg.Safety.Load == nil {
		return scratch.Status{}, operation.BadArg("cannot parse the request")
	}
	if status := o.cfg.Safety.Load(ctx, load); status != nil {
		return *status, nil
	}
	return scratch.Status{}, operation.Refuse(topology.CodeNoNode, "", "node %s is unreachable, or runs an earlier version", operation.Quote(load.Source.Node))
}

// RewindHeld is the reply to CODIS.REWIND HOLD.
type RewindHeld struct {
	operation.Named
	Epoch uint64 `json:"epoch" doc:"Epoch at which the preview starts"`
}

func (o *Ops) rewindHold(ctx context.Context, who Caller, r rewindTime) (held RewindHeld, err error) {
	if err := o.cfg.Store.State().CheckRewindStart(time.Now().UnixMilli()); err != nil {
		return held, err
	}
	out, err := o.cfg.Store.Propose(ctx, topology.Command{Who: who.Name, Body: topology.JournalHold{At: int64(r.At)}})
	held.Epoch = out.Epoch
	return held, cmp.Or(err, out.Err())
}

type rewindRenewal struct {
	ID   string `syntax:"id" json:"id" doc:"ID of the rewind"`
	Done bool   `syntax:"[DONE]" json:"done" doc:"The rewind has ended"`
}

func (o *Ops) rewindRenew(ctx context.Context, who Caller, r rewindRenewal) (Notes, error) {
	return Notes{}, o.propose(ctx, who, topology.RewindRenew(r))
}

type rewindBegin struct {
	Text      string `syntax:"text" json:"text" doc:"What the rewind does"`
	ID        string `syntax:"[ID id]" json:"id" doc:"Exclude other rewinds while CODIS.REWIND RENEW is called with this ID"`
	Previewed JobID  `syntax:"[PREVIEWED epoch]" json:"previewed" doc:"Refuse if another rewind has run after this epoch"`
}

// RewindBegun is the reply to CODIS.REWIND BEGIN.
type RewindBegun struct {
	operation.Named
	At int64 `json:"at" doc:"Time of the state before the rewind, in Unix milliseconds; 0 without a complete journal"`
}

func (o *Ops) rewindBegin(ctx context.Context, who Caller, r rewindBegin) (begun RewindBegun, err error) {
	s, at, text := o.cfg.Store.State(), time.Now().UnixMilli(), operation.OneLine(r.Text)
	if s.Format < topology.JournalFormat {
		return begun, nil
	}
	if r.ID == "" && hasNewRules(s) {
		return begun, operation.Refuse(topology.CodeUpgrade, "use the codis command of the nodes' version", "this command does not know the cluster's kinds of co-location rules")
	}
	if s.Rewindable() {
		for id, g := range s.Groups {
			if !s.Journaled(id) {
				continue
			}
			if err := redis.Mark(ctx, redis.TargetFor(s, id, g.Master), fence.EventRewind, at); err != nil {
				return begun, operation.Refuse(operation.CodeServer, "retry when the group has a master", "group %d: %v", id, err)
			}
		}
		begun.At, text = at, text+"; the state before it is that of "+topology.FormatTime(at)
	}
	note := topology.RewindNote{Text: text, ID: operation.OneLine(r.ID), Previewed: uint64(r.Previewed)}
	if s.Format >= topology.RewindFormat {
		note.Undo = begun.At
	}
	return begun, o.propose(ctx, who, note)
}
