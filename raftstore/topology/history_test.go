package topology

import (
	"fmt"
	"slices"
	"testing"
)

// TestNews checks that history entries are reworded for display and that metadata updates are omitted.
func TestNews(t *testing.T) {
	update := func(run, zone string) Body {
		return ServerUpdate{Group: 1, Server: Server{Addr: "a:1", Version: "7.0.15", RunID: run, Zone: zone}}
	}
	none, some := ForkBounded{Group: 1, Epoch: 3, AtMost: Bound{Nodes: 2}}, ForkBounded{Group: 1, Epoch: 4, AtMost: Bound{Nodes: 2, Writes: 9}}
	unknown := func(epoch uint64) Body {
		return ForkMeasured{Group: 1, Epoch: epoch, LostBytes: -1, Note: "it has restarted"}
	}
	s := NewState()
	for i, body := range []Body{
		update("", ""), update("r1", ""), update("r1", "east side"), update("r2", "east side"), update("r2", ""),
		none, unknown(3), some, unknown(4), JobCreate{Kind: JobMigrate, Moves: []SlotMove{{Start: 1, End: 2, From: 1, To: 2}}}, GroupDel{ID: 7},
	} {
		s.History = append(s.History, Change{Epoch: uint64(i + 1), What: body.describe(s)})
	}
	var got []string
	for _, c := range s.News() {
		got = append(got, fmt.Sprint(c.Epoch, " ", c.What))
	}
	if want := []string{
		"3 group 1: server a:1 is in zone east side", "5 group 1: server a:1 is in no zone",
		"6 group 1: promotion 3: no acknowledged write was lost",
		"7 group 1: the data loss of promotion 3 is unknown, but no acknowledged write was lost; it has restarted",
		"8 group 1: promotion 4: " + some.AtMost.String(), "9 group 1: the data loss of promotion 4 is unknown; it has restarted",
		"10 job 10 to migrate 2 slots: slots 1-2 from group 1 to group 2", "11 group 7 deleted",
	}; !slices.Equal(got, want) {
		t.Errorf("got  %q\nwant %q", got, want)
	}
}
