package topology

import (
	"fmt"
	"reflect"
	"slices"
	"testing"
)

// TestNews checks that history entries are reworded for display and that metadata updates are omitted.
func TestNews(t *testing.T) { withAndWithoutEvents(t, testNews) }

func testNews(t *testing.T, format Format) {
	update := func(run, zone string) Body {
		return ServerUpdate{Group: 1, Server: Server{Addr: "a:1", Version: "7.0.15", RunID: run, Zone: zone}}
	}
	none, some := ForkBounded{Group: 1, Epoch: 3, AtMost: Bound{Nodes: 2}}, ForkBounded{Group: 1, Epoch: 4, AtMost: Bound{Nodes: 2, Writes: 9}}
	unknown := func(epoch uint64) Body {
		return ForkMeasured{Group: 1, Epoch: epoch, LostBytes: -1, Note: "it has restarted"}
	}
	s := &State{Format: format}
	for i, body := range []Body{
		update("", ""), update("r1", ""), update("r1", "east side"), update("r2", "east side"), update("r2", ""),
		none, unknown(3), some, unknown(4), JobCreate{Kind: JobMigrate, Moves: []SlotMove{{Start: 1, End: 2, From: 1, To: 2}}}, GroupDel{ID: 7},
	} {
		s.record(Change{Epoch: uint64(i + 1), What: body.describe(s)}, eventOf(body))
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

func withAndWithoutEvents(t *testing.T, test func(*testing.T, Format)) {
	for _, format := range []Format{EventFormat - 1, EventFormat} {
		t.Run(fmt.Sprint("format ", format), func(t *testing.T) { test(t, format) })
	}
}

func TestOnlyOldEntriesAreParsed(t *testing.T) {
	withAndWithoutEvents(t, func(t *testing.T, format Format) {
		s := initialised(t).clone()
		s.Format, s.History = format, nil
		s, err := DecodeState([]byte(mustEncode(t, mustApply(t, s, SiteNote{Site: "west", Unreachable: true}))))
		if err != nil {
			t.Fatal(err)
		}
		if !s.NotedUnreachable("west") || s.NotedUnreachable("east") || s.News()[0].Event != nil {
			t.Errorf("got %+v", s.History)
		}
		s.History[0].What = "other text"
		if got, want := s.NotedUnreachable("west"), format >= EventFormat; got != want {
			t.Errorf("without the text: got %v, want %v", got, want)
		}
	})
}

func TestOldTextYieldsTheSameEvent(t *testing.T) {
	exact := Rule{Name: "r", Kind: RuleExact, Prefixes: []string{ExactKey([]byte("a"))}, Auto: &Automatic{}}
	for _, body := range []Body{
		FlushNote{}, FlushNote{DB: new(1)}, ProblemNote{Text: "x"}, SiteNote{Site: "west"}, JobCreate{Kind: JobMigrate}, RuleDel{Name: "r"},
		RuleAdd{Rule: exact}, RuleAdd{Rule: Rule{Name: "r", Prefixes: []string{"a"}, Auto: &Automatic{}}},
		ServerUpdate{Group: 2, Server: Server{Addr: "a:1", Zone: "z", Site: "west"}},
		PromotionDone{Group: 2, Epoch: 3, Server: Server{Addr: "a:1"}, PauseMS: 4, Note: "a; b"},
		ForkBounded{Group: 2, Epoch: 3}, ForkBounded{Group: 2, Epoch: 3, AtMost: Bound{Writes: 4, Nodes: 5, Silent: 6}},
		ForkMeasured{Group: 2, Epoch: 3, LostBytes: 4, Note: "a; b"}, ForkMeasured{Group: 2, Epoch: 3, LostBytes: -1},
		ForkMeasured{Group: 2, Epoch: 3, LostBytes: 4, Lost: &LostWrites{Writes: 1, Deletions: 5, Keys: []LostKey{{Key: []byte("k")}}}},
	} {
		text := body.describe(NewState())
		if got, want := parseFormat9(text), eventOf(body); !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %+v, want %+v", text, got, want)
		}
	}
}
