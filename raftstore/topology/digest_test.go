package topology

import (
	"strings"
	"testing"
)

func TestDigestStatesALossOnce(t *testing.T) { withAndWithoutEvents(t, testDigest) }

func testDigest(t *testing.T, format Format) {
	const allKnown = "it has all writes up to the old master's last known offset"
	unknown := ForkMeasured{LostBytes: -1, Note: "a:1 restarted without its replication offset"}
	counted := ForkMeasured{LostBytes: 90, Lost: &LostWrites{Writes: 2, Keys: []LostKey{{Key: []byte("k; x")}}}}
	for _, tt := range []struct {
		note     string
		bound    *Bound
		measured *ForkMeasured
		want     string
	}{
		{allKnown, nil, nil, allKnown},
		{allKnown, &Bound{}, &unknown, allKnown},
		{allKnown, &Bound{Nodes: 3}, &unknown, "no acknowledged write was lost"},
		{allKnown, &Bound{Nodes: 3, Writes: 490}, &ForkMeasured{LostBytes: -1, Note: NoLossFound}, NoLossFound},
		{allKnown, &Bound{Nodes: 3, Writes: 7}, nil, "at most 7 acknowledged writes were lost"},
		{allKnown, &Bound{Nodes: 2, Silent: 1}, &unknown, "no write was lost of those that went through the 2 reachable nodes; the loss through 1 more is unknown"},
		{allKnown + "; warning: c:1 is older", &Bound{Nodes: 3, Writes: 7}, &counted, "it lost 2 writes; warning: c:1 is older"},
		{allKnown, &Bound{Nodes: 3, Writes: 7}, &ForkMeasured{}, "no write was lost"},
		{"at least 9 bytes of acknowledged writes were lost", &Bound{Nodes: 3, Writes: 7}, nil, "at least 9 bytes of acknowledged writes were lost; at most 7 acknowledged writes were lost"},
	} {
		s := &State{Format: format}
		add := func(b Body) { s.record(Change{What: b.describe(s)}, eventOf(b)) }
		done := PromotionDone{Group: 1, Epoch: 247, Server: Server{Addr: "b:1"}, PauseMS: 5, Note: tt.note}
		if format >= EventFormat {
			done.Estimate, done.Note, _ = strings.Cut(tt.note, "; ")
		}
		if !strings.HasPrefix(tt.note, allKnown) {
			done.Fork = &Fork{Offset: 1, Seen: 10}
		}
		add(done)
		add(ServerUpdate{Group: 1, Server: Server{Addr: "b:1", Version: "7.2.4", RunID: "r", Site: "west"}})
		if tt.bound != nil {
			add(ForkBounded{Group: 1, Epoch: 247, AtMost: *tt.bound})
		}
		if m := tt.measured; m != nil {
			add(ForkMeasured{Group: 1, Epoch: 247, LostBytes: m.LostBytes, Lost: m.Lost, Note: m.Note})
		}
		want := "group 1: promotion 247 is done, b:1 is the master; requests were paused for 5 ms; " + tt.want
		if got := s.Digest(); len(got) != 1 || got[0].What != want {
			t.Errorf("got %v, want %q", got, want)
		}
		if got := len(s.News()); got != len(s.History)-1 {
			t.Errorf("%s: the details have %d entries", tt.want, got)
		}
	}
}
