package topology

import (
	"fmt"
	"testing"
)

// promotion returns a random, possibly valid promotion command.
func (w *walk) promotion() Body {
	group := w.state.Groups[w.group()]
	if group.Promotion == nil && w.pick.IntN(4) > 0 {
		kinds := []PromotionKind{PromotionFailover, PromotionSwitchover, PromotionReplace}
		begin := PromotionBegin{Group: group.ID, Kind: kinds[w.pick.IntN(3)], From: group.Master, To: group.Master, Reason: "walk", Force: w.pick.IntN(2) == 0}
		if at := group.serverAt(group.Master); at >= 0 {
			begin.FromRunID = group.Servers[at].RunID
			begin.To = group.Servers[w.pick.IntN(len(group.Servers))].Addr
		}
		if w.pick.IntN(3) == 0 {
			begin.To = fmt.Sprintf("127.0.0.1:%d", 20000+w.done)
			begin.Server = &Server{Addr: begin.To}
		}
		return begin
	}
	promotion := Promotion{}
	if group.Promotion != nil {
		promotion = *group.Promotion
	}
	switch w.pick.IntN(4) {
	case 0:
		return PromotionAbandon{Group: group.ID, Epoch: promotion.Epoch, Reason: "walk"}
	case 1:
		measured := ForkMeasured{Group: group.ID, Epoch: group.Promoted, LostBytes: int64(w.pick.IntN(9)) - 1}
		if w.pick.IntN(2) == 0 {
			measured.Lost = &LostWrites{Writes: int64(w.pick.IntN(9)) - 1, Keys: make([]LostKey, w.pick.IntN(MaxLostKeys+2))}
		}
		return measured
	}
	done := PromotionDone{Group: group.ID, Epoch: promotion.Epoch, Server: Server{Addr: promotion.To, RunID: fmt.Sprint("run", w.done)}}
	if w.pick.IntN(2) == 0 {
		done.Fork = &Fork{Addr: promotion.From, RunID: promotion.FromRunID, ReplID: "r", Offset: int64(w.done), Epoch: promotion.Epoch}
	}
	if w.pick.IntN(2) == 0 {
		done.Origin = &Origin{ReplID: "r", Offset: int64(w.pick.IntN(9)) - 1}
	}
	return done
}

// promoting returns a state in which group 7 has completed a failover and has a switchover in progress.
func promoting(tb testing.TB) *State {
	tb.Helper()
	s := mustApply(tb, initialised(tb), ServerAttach{Group: 7, Server: Server{Addr: "127.0.0.1:7778", RunID: "b"}})
	master := s.Groups[7].Servers[0]
	s = mustApply(tb, s, PromotionBegin{Group: 7, Kind: PromotionFailover, From: master.Addr, FromRunID: master.RunID, To: "127.0.0.1:7778", Reason: "test"})
	s = mustApply(tb, s, PromotionDone{Group: 7, Epoch: s.Epoch, Server: Server{Addr: "127.0.0.1:7778", RunID: "b"},
		Fork: &Fork{Addr: master.Addr, ReplID: "r", Offset: 5, Epoch: s.Epoch}})
	return mustApply(tb, s, PromotionBegin{Group: 7, Kind: PromotionSwitchover, From: "127.0.0.1:7778", FromRunID: "b", To: master.Addr, Reason: "back"})
}

func TestCorruptPromotionsViolateInvariants(t *testing.T) {
	for name, corrupt := range map[string]func(*Group){
		"of another master":               func(g *Group) { g.Promotion.From = "127.0.0.1:1" },
		"to nowhere":                      func(g *Group) { g.Promotion.To = "127.0.0.1:1" },
		"to itself":                       func(g *Group) { g.Promotion.To = g.Master },
		"of no kind":                      func(g *Group) { g.Promotion.Kind = "" },
		"future epoch":                    func(g *Group) { g.Promotion.Epoch = 99 },
		"of before the last":              func(g *Group) { g.Promoted = g.Promotion.Epoch },
		"joined in a switchover":          func(g *Group) { g.Promotion.Joined = true },
		"promoted later":                  func(g *Group) { g.Promoted, g.Promotion = 99, nil },
		"fork of no promotion":            func(g *Group) { g.Forks[0].Epoch = 0 },
		"fork from a future epoch":        func(g *Group) { g.Forks[0].Epoch = g.Promoted + 1 },
		"fork behind the start":           func(g *Group) { g.Forks[0].Offset = -1 },
		"fork of no server":               func(g *Group) { g.Forks[0].Addr = "" },
		"fork of a bad bound":             func(g *Group) { g.Forks[0].AtMost = &Bound{Writes: -1} },
		"loss of a bad bound":             func(g *Group) { g.Losses = []Loss{{AtMost: &Bound{Silent: -1}}} },
		"origin without a replication ID": func(g *Group) { g.Origin = &Origin{} },
		"origin with a negative offset":   func(g *Group) { g.Origin = &Origin{ReplID: "r", Offset: -1} },
		"one fork twice":                  func(g *Group) { g.Forks = append(g.Forks, g.Forks[0]) },
		"too many forks":                  func(g *Group) { g.Forks = make([]Fork, MaxForks+1) },
		"too many losses":                 func(g *Group) { g.Losses = make([]Loss, MaxLosses+1) },
		"loss of less than -1":            func(g *Group) { g.Losses = []Loss{{Bytes: -2}} },
		"writes in no bytes":              func(g *Group) { g.Losses = []Loss{{Bytes: -1, Writes: &LostWrites{}}} },
		"fewer than no writes":            func(g *Group) { g.Losses = []Loss{{Writes: &LostWrites{Writes: -1}}} },
		"a long lost key": func(g *Group) {
			g.Losses = []Loss{{Writes: &LostWrites{Keys: []LostKey{{Key: make([]byte, MaxLostKey+1)}}}}}
		},
		"too many lost keys": func(g *Group) { g.Losses = []Loss{{Writes: &LostWrites{Keys: make([]LostKey, MaxLostKeys+1)}}} },
	} {
		s := promoting(t).clone()
		if err := s.CheckInvariants(); err != nil {
			t.Fatal(err)
		}
		g := s.Groups[7]
		promotion := *g.Promotion
		g.Promotion, g.Forks = &promotion, append([]Fork(nil), g.Forks...)
		corrupt(&g)
		if s.Groups[7] = g; s.CheckInvariants() == nil {
			t.Errorf("%s: not detected", name)
		}
	}
}

func TestRecentLossesAreRetained(t *testing.T) {
	s := promoting(t)
	promotion := s.Groups[7].Promotion.Epoch
	fork := Fork{Addr: "127.0.0.1:7778", ReplID: "r", Offset: 9}
	for range MaxLosses {
		fork.Epoch = promotion
		s = mustApply(t, s, PromotionDone{Group: 7, Epoch: promotion, Server: Server{Addr: s.Groups[7].Promotion.To}, Fork: &fork})
		lost := &LostWrites{Writes: 2, Deletions: 1, Keys: []LostKey{{Key: []byte("a\xff")}, {DB: 3, Key: []byte("b")}, {DB: -1, Key: []byte("c")}}}
		s = mustApply(t, s, ForkMeasured{Group: 7, Epoch: promotion, LostBytes: 70, Lost: lost, Note: "it hung"})
		g := s.Groups[7]
		s = mustApply(t, s, PromotionBegin{Group: 7, Kind: PromotionFailover, From: g.Master, To: fork.Addr, Reason: "on"})
		promotion, fork.Addr = s.Groups[7].Promotion.Epoch, g.Master
	}
	if got := len(s.Groups[7].Losses); got != MaxLosses {
		t.Fatalf("%d losses", got)
	}
	last, bound := s.Groups[7].Forks[0].Epoch, Bound{Writes: 9, Nodes: 2, Silent: 1}
	s = mustApply(t, s, ForkBounded{Group: 7, Epoch: last, AtMost: bound})
	if _, outcome := Apply(s, s.Epoch+1, Command{Body: ForkBounded{Group: 7, Epoch: last, AtMost: Bound{Writes: 1}}}); outcome.Code != CodeStale {
		t.Errorf("a second bound: %+v", outcome)
	}
	s = mustApply(t, s, ForkMeasured{Group: 7, Epoch: last, LostBytes: -1, Note: "it was restarted"})
	all := s.Groups[7].Losses
	restarted, before := all[MaxLosses-1], all[MaxLosses-2]
	if len(all) != MaxLosses || restarted.String() != "unknown; at most 9 writes that 2 nodes had acknowledged were lost (an upper bound, probably fewer), plus any made through 1 unreachable node(s); it was restarted" ||
		before.String() != `70 bytes of writes: 2 writes, 1 deletion (by a client, or of a key that expired), keys "a\xff" "b" (database 3) "c" (database unknown); it hung` {
		t.Errorf("losses %v", all)
	}
	if got, err := DecodeState([]byte(mustEncode(t, s))); err != nil || len(got.Groups[7].Losses) != MaxLosses {
		t.Errorf("read back: %v", err)
	}
}

// TestOriginTracksLastPromotion checks when Group.Origin is set, kept and cleared.
func TestOriginTracksLastPromotion(t *testing.T) {
	s := promoting(t)
	promotion := s.Groups[7].Promotion
	done := PromotionDone{Group: 7, Epoch: promotion.Epoch, Server: Server{Addr: promotion.To, RunID: "a", ReplID: "q"}, Origin: &Origin{ReplID: "p", Offset: 9, At: 1}}
	apply := func(body Body) *State {
		next, outcome := Apply(s, s.Epoch+1, Command{At: 77, Body: body})
		if outcome.Code != CodeOK {
			t.Fatal(outcome.Err())
		}
		return next
	}
	s = apply(done)
	if got := s.Groups[7].Origin; got == nil || *got != (Origin{ReplID: "p", Offset: 9, At: 77, Quiet: true}) {
		t.Errorf("a switchover: %+v", got)
	}
	for name, tt := range map[string]struct {
		server Server
		keeps  bool
	}{
		"master keeps its ID":    {Server{Addr: promotion.To, RunID: "a", ReplID: "q", Version: "7.2.0"}, true},
		"replica changes its ID": {Server{Addr: promotion.From, ReplID: "other"}, true},
		"master changes its ID":  {Server{Addr: promotion.To, RunID: "c", ReplID: "other"}, false},
	} {
		if got := apply(ServerUpdate{Group: 7, Server: tt.server}).Groups[7].Origin; (got != nil) != tt.keeps {
			t.Errorf("%s: %+v", name, got)
		}
	}
	begin := PromotionBegin{Group: 7, Kind: PromotionFailover, From: promotion.To, FromRunID: "a", To: promotion.From, Reason: "on"}
	s = apply(begin)
	done.Epoch, done.Server = s.Epoch, Server{Addr: begin.To, RunID: "b"}
	if got := apply(done).Groups[7].Origin; got == nil || got.Quiet {
		t.Errorf("a failover: %+v", got)
	}
	done.Origin = nil
	if got := apply(done).Groups[7].Origin; got != nil {
		t.Errorf("of the promotion before: %+v", got)
	}
}

func TestSwitchoverLosesNoAcknowledgedWrites(t *testing.T) {
	s := promoting(t)
	promotion := s.Groups[7].Promotion
	fork := &Fork{Addr: promotion.From, ReplID: "r", Epoch: promotion.Epoch}
	done := PromotionDone{Group: 7, Epoch: promotion.Epoch, Server: Server{Addr: promotion.To}, Fork: fork}
	forks := mustApply(t, s, done).Groups[7].Forks
	if forks[0].AtMost != nil || forks[1].AtMost == nil || forks[1].AtMost.Writes != 0 {
		t.Errorf("forks %+v", forks)
	}
}
