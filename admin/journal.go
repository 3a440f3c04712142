package admin

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"codis/admin/internal/journal"
	"codis/admin/internal/operation"
	"codis/migrate/fence"
	"codis/migrate/pipeline"
	"codis/migrate/redis"
	"codis/raftstore/topology"
)

func journalOperations() []Operation {
	return []Operation{{
		Name: "CODIS.JOURNAL", HTTP: "journal GET /journal", Do: operation.Read((*Ops).journal),
		Help: "Show how far back the journal of each group reaches, its gaps and its disk use",
		About: "Nodes keep the AOF files that their managed servers have replaced, for journal-max-age. Files on unreachable\n" +
			"nodes are not counted. See codis docs journal.",
		Examples: []string{"codis journal"},
	}, {
		Name: "CODIS.JOURNAL", Sub: "PURGE", HTTP: "purgeJournal DELETE /journal", Admin: true, Takes: TakesServers, Do: operation.Change((*Ops).journalPurge),
		Help:     "Permanently delete the journal, and rewrite each AOF to remove deleted data from it",
		Examples: []string{"codis journal purge"},
	}}
}

// Journal describes the history that the nodes keep of their managed servers.
type Journal struct {
	operation.Named
	MaxAgeSeconds int64              `json:"max_age_seconds" doc:"Value of the setting journal-max-age"`
	From          *int64             `json:"from" doc:"Earliest time to which the cluster can be rewound, in Unix milliseconds; null if there is none"`
	Groups        List[JournalGroup] `json:"groups"`
	Nodes         List[JournalNode]  `json:"nodes"`
	Gaps          List[JournalGap]   `json:"gaps" doc:"Later periods to which the cluster cannot be rewound"`
}

// JournalGroup is the period that the journals of a group's servers cover together.
type JournalGroup struct {
	operation.Named
	Group   int              `json:"group"`
	Removed bool             `json:"removed" doc:"The group no longer exists"`
	From    *int64           `json:"from" doc:"Unix milliseconds; null if no reachable node has a journal of the group"`
	Until   *int64           `json:"until" doc:"Unix milliseconds"`
	Bytes   int64            `json:"bytes" doc:"Size of the replaced files on all nodes"`
	Gaps    List[JournalGap] `json:"gaps"`
	label   string
}

// JournalGap is a period that the journal of none of a group's servers covers.
type JournalGap struct {
	operation.Named
	From   int64  `json:"from" doc:"Unix milliseconds"`
	Until  int64  `json:"until" doc:"Unix milliseconds"`
	Reason string `json:"reason"`
}

// JournalNode describes the journal of one node.
type JournalNode struct {
	operation.Named
	Node    string `json:"node"`
	State   string `json:"state" enum:"ok,purging,failing,unreachable"`
	Bytes   int64  `json:"bytes" doc:"Size of the replaced files"`
	Free    int64  `json:"free_bytes" doc:"Disk space that is free or holds the journal, less a reserve"`
	Problem string `json:"problem" doc:"Why the node cannot keep a server's files; empty if it can"`
}

func (o *Ops) journal(ctx context.Context, _ Caller, _ none) (Journal, error) {
	s := o.cfg.Store.State()
	if err := checkJournalFormat(s); err != nil {
		return Journal{}, err
	}
	return journalOf(s, o.journals(ctx), time.Now().UnixMilli()), nil
}

// journals queries the reachable nodes.
func (o *Ops) journals(ctx context.Context) map[string]journal.Status {
	if o.cfg.Safety.Journals == nil {
		return nil
	}
	return o.cfg.Safety.Journals(ctx)
}

// journalOf merges the journals of nodes, by ID. now is in Unix milliseconds.
func journalOf(s *topology.State, found map[string]journal.Status, now int64) Journal {
	j := Journal{MaxAgeSeconds: int64(s.Settings.Duration("journal-max-age").Seconds())}
	stretches, tenures := map[string][]journal.Stretch{}, s.Tenures(now)
	for id := range s.Groups {
		stretches[s.Label(id)] = nil
	}
	for label, tenure := range tenures {
		if now-tenure[1] < 1000*j.MaxAgeSeconds {
			stretches[label] = nil
		}
	}
	for _, id := range sortedKeys(s.Nodes) {
		status, reachable := found[id]
		node := JournalNode{Node: id, State: "ok", Bytes: status.Bytes, Free: status.Free, Problem: status.Problem}
		switch {
		case !reachable:
			node.State = "unreachable"
		case status.Problem != "":
			node.State = "failing"
		case status.Purged < s.Journal.Purged:
			node.State = "purging"
		}
		j.Nodes = append(j.Nodes, node)
		for _, r := range status.Stretches {
			stretches[r.Label] = append(stretches[r.Label], r)
		}
	}
	for _, label := range sortedKeys(stretches) {
		j.Groups = append(j.Groups, journalGroup(s, label, stretches[label], tenures[label][0]))
	}
	slices.SortStableFunc(j.Groups, func(a, b JournalGroup) int { return a.Group - b.Group })
	if ends := j.nearest(s, 0); ends != nil {
		j.From = &ends[0]
		j.Gaps = j.clusterGaps(tenures)
	}
	return j
}

// journalGroup merges the stretches of a group's servers. firstSlots is the time since which the group has owned slots, or 0.
func journalGroup(s *topology.State, label string, stretches []journal.Stretch, firstSlots int64) (g JournalGroup) {
	g.label = label
	_, g.Group = topology.SplitLabel(label)
	_, exists := s.Groups[g.Group]
	g.Removed = !exists || s.Label(g.Group) != label
	slices.SortFunc(stretches, func(a, b journal.Stretch) int { return cmp.Compare(a.From, b.From) })
	for _, r := range stretches {
		if g.Bytes += r.Bytes; g.From == nil {
			g.From, g.Until = new(r.From), new(r.Until)
		}
		switch {
		case r.From <= *g.Until:
		case r.From <= firstSlots: // no write is missing; the servers of a new group start at different times
			*g.From = r.From
		default:
			g.Gaps = append(g.Gaps, JournalGap{From: *g.Until, Until: r.From, Reason: cmp.Or(r.Gap, "the files were deleted")})
		}
		*g.Until = max(*g.Until, r.Until)
	}
	return g
}

// expireKeys scans the managed masters, which makes them delete their expired keys; a rewrite would keep those. It returns a note for
// each group that may still have values that no client can read.
func (o *Ops) expireKeys(ctx context.Context) []string {
	ctx, cancel := context.WithTimeout(ctx, o.cfg.AttachTimeout/4)
	defer cancel()
	s := o.cfg.Store.State()
	ids, placement, idle := sortedKeys(s.Groups), s.Placement(), s.CheckStart(topology.ActivityRule) == nil
	notes := make([]string, len(ids))
	var all sync.WaitGroup
	for i, id := range ids {
		if !s.Journaled(id) {
			continue
		}
		all.Go(func() {
			hidden := 0
			err := visitKeys(ctx, masterOf(s, id), func(db int, key []byte) {
				if _, quarantined := fence.ParseQuarantineKey(key); quarantined || idle && !fence.IsReserved(key) && s.Slots[placement.Slot(db, key)].Group != id {
					hidden++
				}
			})
			if err != nil {
				notes[i] = fmt.Sprintf("group %d could not be scanned (%v), so it may keep expired keys that its master has not deleted yet", id, err)
			} else if hidden > 0 {
				notes[i] = fmt.Sprintf("group %d keeps %d orphaned or quarantined keys; delete them with CODIS.FSCK REPAIR ORPHANS, and purge again", id, hidden)
			}
		})
	}
	all.Wait()
	return slices.DeleteFunc(notes, func(note string) bool { return note == "" })
}

func visitKeys(ctx context.Context, t redis.Target, visit func(db int, key []byte)) error {
	conn, err := pipeline.Dial(ctx, t.Options("", 0, 0))
	if err != nil {
		return err
	}
	defer conn.Close()
	return conn.EachDatabase(ctx, func(db pipeline.Database) error {
		for names, err := range redis.Scan(ctx, conn.One, 1000) {
			if err != nil {
				return err
			}
			for _, name := range names {
				visit(db.Number, name)
			}
		}
		return nil
	})
}

// journalPurge waits until the reachable nodes have finished, or until shortly before its timeout.
func (o *Ops) journalPurge(ctx context.Context, who Caller, _ none) (done Notes, err error) {
	if err := o.cfg.Store.State().CheckStart(topology.ActivityPurge); err != nil {
		return done, err
	}
	for _, note := range o.expireKeys(ctx) {
		done.Addf("%s", note)
	}
	if err := o.propose(ctx, who, topology.JournalPurge{}); err != nil {
		return done, err
	}
	nodes := map[string][]string{}
	for end := time.Now().Add(o.cfg.AttachTimeout / 2); ; time.Sleep(200 * time.Millisecond) { // poll, because nodes send no notification
		j, _ := o.journal(ctx, who, none{})
		clear(nodes)
		for _, node := range j.Nodes {
			nodes[node.State] = append(nodes[node.State], node.Node)
		}
		if nodes["purging"] == nil || time.Now().After(end) || ctx.Err() != nil {
			break
		}
	}
	if pending := slices.Concat(nodes["purging"], nodes["failing"], nodes["unreachable"]); pending != nil {
		done.Addf("the purge is not complete on %s; it continues once their servers are up, and CODIS.JOURNAL shows its state; check CODIS.KEPT afterwards", strings.Join(pending, ", "))
	}
	if kept, _ := o.keptCopies(ctx, who, none{}); len(kept) > 0 {
		done.Addf("%d kept copies remain, and may hold deleted data; CODIS.KEPT lists them", len(kept))
	}
	return done, nil
}
