package admin

import (
	"testing"

	"codis/admin/internal/journal"
	"codis/raftstore/topology"
	"codis/raftstore/topology/topologytest"
)

// TestJournalOfNewGroupHasNoGap starts a group's replica just before a full second, and its master just after it.
func TestJournalOfNewGroupHasNoGap(t *testing.T) {
	t.Parallel()
	m := topologytest.New(t)
	m.Must(topology.GroupAdd{ID: 1, Servers: []topology.Server{{Addr: "127.0.0.1:1"}}})
	m.Must(topology.SlotsAssign{Ranges: []topology.SlotRange{{Start: 0, End: 1023, Group: 1}}})
	s := *m.State()
	s.Nodes = map[string]topology.Node{"n1": {}, "n2": {}}
	found := map[string]journal.Status{
		"n1": {Stretches: []journal.Stretch{{Label: s.Label(1), From: 28_000, Until: 28_976}}},
		"n2": {Stretches: []journal.Stretch{{Label: s.Label(1), From: 29_000, Until: 60_000}}},
	}
	for _, c := range []struct {
		firstSlots, from int64
		gaps             int
	}{{30_800, 29_000, 0}, {29_000, 29_000, 0}, {28_500, 28_000, 1}} {
		s.Journal.Since, s.Journal.Past = c.firstSlots, nil
		if g := journalOf(&s, found, 60_000).Groups[0]; *g.From != c.from || len(g.Gaps) != c.gaps {
			t.Errorf("with slots since %d, the journal starts at %d and has the gaps %+v", c.firstSlots, *g.From, g.Gaps)
		}
	}
}
