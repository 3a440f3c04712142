package topology

import (
	"errors"
	"testing"
)

func TestSecondTakeoverStillAwaitsTheOldSite(t *testing.T) {
	s := managedPair(t)
	join := func(id string, port string) {
		s = mustApply(t, s, NodeJoin{Node: Node{ID: id, Incarnation: "i", Addr: "w:1" + port, PeerAddr: "w:2" + port, Site: "west"}})
	}
	join("w1", "1")
	for i, id := range []string{"w1", "w2"} {
		var err error
		if s, err = Recover(s, Recovery{NodeID: id, ClusterID: "c-" + id, Epoch: uint64(1000 * (i + 1)), Takeover: true}); err != nil {
			t.Fatal(err)
		}
		if got := s.Sites.FormerServing(); got != DefaultSite || !s.Sites.IsFormer("n1") {
			t.Fatalf("takeover by %s: got %+v, want the old site to be awaited", id, s.Sites)
		}
		join("w2", "2")
	}
}

func TestTakeoverKeepsTheDirectoryOfAServerThatWasSynchronizing(t *testing.T) {
	s := mustApply(t, managedPair(t), NodeJoin{Node: Node{ID: "w1", Incarnation: "i", Addr: "w:1", PeerAddr: "w:2", Site: "west"}})
	s = mustApply(t, s, ServerAttach{Group: 1, Server: Server{Addr: "w:3", Site: "west"}})
	s = mustApply(t, s, SitePromote{Site: "west", Force: true})
	s = mustApply(t, s, ManagedAdvance{ID: "b", To: ServerDetached})
	if m, _ := s.Fleet.Server("b"); !m.Keep {
		t.Errorf("got %+v, want its directory to be kept", m)
	}
}

func TestPlannedPromotionIsRefusedWhenApplied(t *testing.T) {
	s := mustApply(t, managedPair(t), NodeJoin{Node: Node{ID: "w1", Incarnation: "i", Addr: "w:1", PeerAddr: "w:2", Site: "west"}})
	s = mustApply(t, s, SiteStandby{Site: "west"})
	l := s.Fleet.Layout
	l.Task = Task{ID: s.Epoch, Kind: TaskScale, State: JobRunning}
	s = mustApply(t, s, LayoutSet{Layout: l})
	if _, outcome := Apply(s, s.Epoch+1, Command{Body: SitePromote{Site: "west"}}); !errors.Is(outcome.Err(), &Error{Code: CodeBusy}) {
		t.Errorf("got %v, want a refusal because of the scale", outcome.Err())
	}
	mustApply(t, s, SitePromote{Site: "west", Force: true})
}
