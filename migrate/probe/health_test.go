package probe

import (
	"errors"
	"slices"
	"testing"
	"time"

	"codis/migrate/redis"
)

var t0 = time.Unix(1_700_000_000, 0)

func at(seconds float64) time.Time { return t0.Add(time.Duration(seconds * float64(time.Second))) }

func TestHealthAfter(t *testing.T) {
	failed := observation{err: errors.New("no answer")}
	reply := func(s State) observation { return observation{state: s} }
	syncing := observation{state: StateUp, replication: &redis.Replication{Role: redis.RoleReplica, Syncing: true}}

	for _, tc := range []struct {
		name     string
		steps    []observation // one per second, from t0
		want     State
		since    float64 // seconds
		failures int
	}{
		{"never asked", nil, StateUnknown, -1, 0},
		{"first answer", []observation{reply(StateUp)}, StateUp, 0, 0},
		{"stays up", []observation{reply(StateUp), reply(StateUp)}, StateUp, 0, 0},
		{"first failure", []observation{failed}, StateSuspect, 0, 1},
		{"one failure", []observation{reply(StateUp), failed}, StateSuspect, 1, 1},
		{"two failures", []observation{reply(StateUp), failed, failed}, StateDown, 2, 2},
		{"stays down", []observation{reply(StateUp), failed, failed, failed}, StateDown, 2, 3},
		{"answer between failures", []observation{reply(StateUp), failed, reply(StateUp), failed}, StateSuspect, 3, 1},
		{"back from down", []observation{failed, failed, reply(StateUp)}, StateUp, 2, 0},
		{"busy is alive", []observation{reply(StateUp), reply(StateBusy), reply(StateBusy)}, StateBusy, 1, 0},
		{"loading is alive", []observation{failed, failed, reply(StateLoading)}, StateLoading, 2, 0},
		{"denied is alive", []observation{failed, reply(StateDenied)}, StateDenied, 1, 0},
		{"busy between failures", []observation{failed, reply(StateBusy), failed}, StateSuspect, 2, 1},
		{"full copy", []observation{reply(StateUp), syncing}, StateSyncing, 1, 0},
		{"full copy over", []observation{syncing, {state: StateUp, replication: &redis.Replication{Role: redis.RoleReplica, LinkUp: true}}}, StateUp, 1, 0},
		{"loading what it copied", []observation{syncing, {state: StateLoading, replication: &redis.Replication{Syncing: true}}}, StateLoading, 1, 0},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var h Health
			for i, o := range tc.steps {
				o.at = at(float64(i))
				h = h.after(o, 2, Patience{})
				if wantErr := o.err; h.Err != wantErr {
					t.Errorf("step %d: got error %v, want %v", i, h.Err, wantErr)
				}
			}
			if h.State != tc.want || h.Failures != tc.failures {
				t.Errorf("got %v with %d failures, want %v with %d", h.State, h.Failures, tc.want, tc.failures)
			}
			if tc.since >= 0 && !h.Since.Equal(at(tc.since)) {
				t.Errorf("got since %v, want %v s", h.Since.Sub(t0), tc.since)
			}
		})
	}
}

// TestHealthKeepsFacts checks that the role and version are retained while a server is busy or unreachable.
func TestHealthKeepsFacts(t *testing.T) {
	h := Health{}.after(observation{at: at(0), state: StateUp, runID: "r1", capabilities: &redis.Capabilities{Version: "7.0.15"},
		replication: &redis.Replication{Role: redis.RoleMaster, ReplID: "h", Offset: 10}}, 2, Patience{})
	for i, o := range []observation{{state: StateBusy}, {err: errors.New("x")}, {err: errors.New("x")}} {
		o.at = at(float64(i + 1))
		h = h.after(o, 2, Patience{})
		if h.Role != redis.RoleMaster || h.Offset != 10 || h.RunID != "r1" || h.Version != "7.0.15" || !h.At.Equal(at(0)) {
			t.Errorf("step %d: got %+v", i, h)
		}
	}
	if h.State != StateDown || !h.AliveAt.Equal(at(1)) {
		t.Errorf("got %v, alive at %v, want down, 1 s", h.State, h.AliveAt.Sub(t0))
	}
}

// TestLateReply checks that for a slow reply, the role is timestamped with the request time and liveness with the reply time.
func TestLateReply(t *testing.T) {
	h := Health{}.after(observation{at: at(3), rtt: 2 * time.Second, state: StateUp, replication: &redis.Replication{Role: redis.RoleReplica}}, 2, Patience{})
	if !h.At.Equal(at(1)) || !h.AliveAt.Equal(at(3)) {
		t.Errorf("its role is of %v, want 1 s; it was alive at %v, want 3 s", h.At.Sub(t0), h.AliveAt.Sub(t0))
	}
}

func TestFreshReplica(t *testing.T) {
	good := Health{State: StateUp, Follows: "m:1", LagBytes: 10, Replication: redis.Replication{Role: redis.RoleReplica, LinkUp: true}}
	for _, tc := range []struct {
		name   string
		change func(*Health)
		want   bool
	}{
		{"good", func(*Health) {}, true},
		{"at the limit", func(h *Health) { h.LagBytes = 100 }, true},
		{"behind", func(h *Health) { h.LagBytes = 101 }, false},
		{"lag not known", func(h *Health) { h.LagBytes = LagUnknown }, false},
		{"link down", func(h *Health) { h.LinkUp = false }, false},
		{"syncing", func(h *Health) { h.State, h.Syncing = StateSyncing, true }, false},
		{"loading", func(h *Health) { h.State = StateLoading }, false},
		{"suspect", func(h *Health) { h.State = StateSuspect }, false},
		{"busy", func(h *Health) { h.State = StateBusy }, false},
		{"down", func(h *Health) { h.State = StateDown }, false},
		{"denied", func(h *Health) { h.State = StateDenied }, false},
		{"a master", func(h *Health) { h.Role, h.LagBytes = redis.RoleMaster, 0 }, false},
		{"follows another", func(h *Health) { h.Follows = "x:1" }, false},
		{"follows an unknown master", func(h *Health) { h.Follows = "" }, false},
		{"not asked yet", func(h *Health) { *h = Health{LagBytes: LagUnknown} }, false},
	} {
		h := good
		tc.change(&h)
		if got := h.FreshReplica("m:1", 100); got != tc.want {
			t.Errorf("%s: got %v, want %v", tc.name, got, tc.want)
		}
	}
	if (Health{State: StateUp, Replication: redis.Replication{Role: redis.RoleReplica, LinkUp: true}}).FreshReplica("", 100) {
		t.Error("a group without a master has no fresh replica")
	}
}

func TestStateNames(t *testing.T) {
	alive := map[State]bool{StateUp: true, StateLoading: true, StateSyncing: true, StateBusy: true, StateDenied: true}
	for s := StateUnknown; s <= StateDown; s++ {
		if s.Alive() != alive[s] {
			t.Errorf("%v: got alive %v", s, s.Alive())
		}
		if s != StateUnknown && s.String() == "unknown" {
			t.Errorf("state %d has no name", s)
		}
	}
}

func masterAt(seconds float64, replID string, offset int64) observation {
	return observation{at: at(seconds), state: StateUp, replication: &redis.Replication{Role: redis.RoleMaster, ReplID: replID, Offset: offset}}
}

func TestTrackOffsetAt(t *testing.T) {
	for _, tc := range []struct {
		name  string
		steps []observation
		at    float64
		want  int64
	}{
		{"one observation", []observation{masterAt(0, "a", 100)}, 5, 100},
		{"at the last", []observation{masterAt(0, "a", 100), masterAt(1, "a", 200)}, 1, 200},
		{"between", []observation{masterAt(0, "a", 100), masterAt(1, "a", 200)}, 0.5, 150},
		{"after: extrapolated", []observation{masterAt(0, "a", 100), masterAt(1, "a", 200)}, 1.5, 250},
		{"before", []observation{masterAt(1, "a", 100), masterAt(2, "a", 200)}, 0, 100},
		{"last two count", []observation{masterAt(0, "a", 0), masterAt(1, "a", 1000), masterAt(2, "a", 1000)}, 3, 1000},
		{"new history", []observation{masterAt(0, "a", 100), masterAt(1, "b", 300)}, 2, 300},
		{"went backwards", []observation{masterAt(0, "a", 100), masterAt(1, "a", 50)}, 2, 50},
		{"a failed probe", []observation{masterAt(0, "a", 100), masterAt(1, "a", 200), {at: at(2)}}, 1, 200},
		{"no longer a master", []observation{masterAt(0, "a", 100), {at: at(1), replication: &redis.Replication{Role: redis.RoleReplica, ReplID: "a"}}}, 1, 0},
	} {
		var tr track
		for _, o := range tc.steps {
			tr = tr.after(o)
		}
		if got := tr.offsetAt(at(tc.at)); got != tc.want {
			t.Errorf("%s: got %d, want %d", tc.name, got, tc.want)
		}
	}
}

func TestComputeLag(t *testing.T) {
	master := func(addr, replID string, seconds float64, offset int64) (Health, track) {
		h := Health{Addr: addr, State: StateUp, At: at(seconds), Replication: redis.Replication{Role: redis.RoleMaster, ReplID: replID, Offset: offset}}
		return h, track{}.after(masterAt(seconds, replID, offset))
	}
	replica := func(addr, replID string, seconds float64, offset int64) Health {
		return Health{Addr: addr, State: StateUp, At: at(seconds), Replication: redis.Replication{Role: redis.RoleReplica, ReplID: replID, Offset: offset, LinkUp: true}}
	}
	healths, tracks := map[string]Health{}, map[string]track{}
	for _, m := range []struct {
		addr, replID string
		at           float64
		offset       int64
	}{{"m1", "a", 10, 1000}, {"m2", "b", 10, 50}, {"twin1", "t", 10, 1}, {"twin2", "t", 10, 1}, {"gone", "g", 0, 10}} {
		healths[m.addr], tracks[m.addr] = master(m.addr, m.replID, m.at, m.offset)
	}
	for _, h := range []Health{
		replica("behind", "a", 10.2, 400), replica("ahead", "a", 10.9, 1100), replica("of-m2", "b", 9.5, 50),
		replica("stray", "x", 10, 5), replica("of-twins", "t", 10, 1), replica("of-gone", "g", 10, 10), {Addr: "new", LagBytes: LagUnknown},
	} {
		healths[h.Addr] = h
	}
	computeLag(healths, tracks, 3*time.Second)

	for addr, want := range map[string]struct {
		follows string
		lag     int64
	}{
		"m1": {"", 0}, "behind": {"m1", 600}, "ahead": {"m1", 0}, "of-m2": {"m2", 0}, "stray": {"", LagUnknown},
		"of-twins": {"", LagUnknown}, "of-gone": {"gone", LagUnknown}, "new": {"", LagUnknown},
	} {
		if h := healths[addr]; h.Follows != want.follows || h.LagBytes != want.lag {
			t.Errorf("%s: got follows %q lag %d, want %q %d", addr, h.Follows, h.LagBytes, want.follows, want.lag)
		}
	}
}

func TestDelayCountsOnlyMissingWrites(t *testing.T) {
	t.Parallel()
	start := time.Now()
	at := func(second int) time.Time { return start.Add(time.Duration(second) * time.Second) }
	for name, tt := range map[string]struct {
		// master returns its offset at a time. It is probed every so many seconds, last at second 600.
		master         func(second int) int
		every, replica int
		limit          time.Duration
		stale, current bool
	}{
		"idle master":            {func(int) int { return 7 }, 1, 7, 5 * time.Second, false, true},
		"first write after idle": {func(s int) int { return s / 600 }, 1, 0, 5 * time.Second, false, true},
		"4 s behind":             {func(s int) int { return s }, 1, 596, 5 * time.Second, false, true},
		"5 s behind":             {func(s int) int { return s }, 1, 595, 5 * time.Second, true, false},
		"no limit":               {func(s int) int { return s }, 1, 0, 0, false, true},
		"beyond the track":       {func(s int) int { return s }, 1, 0, trackSpan, true, false},
		"within a long limit":    {func(s int) int { return s }, 1, 400, trackSpan, false, true},
		"rare probes":            {func(s int) int { return s }, 10, 599, 5 * time.Second, false, false},
	} {
		var tr track
		for s := 0; s <= 600; s += tt.every {
			tr = tr.after(observation{at: at(s), replication: &redis.Replication{Role: redis.RoleMaster, ReplID: "a", Offset: int64(tt.master(s))}})
		}
		h := Health{At: at(600), Replication: redis.Replication{Offset: int64(tt.replica)}}
		if h.Delay, h.CurrentAt = tr.delayOf(h); h.Stale(tt.limit) != tt.stale || h.Current(tt.limit, h.At) != tt.current {
			t.Errorf("%s: got a delay of %v, and all writes up to %v", name, h.Delay, h.CurrentAt.Sub(start))
		}
	}
}

// TestMarks checks that a bounded number of marks is kept for the current and the previous replication ID.
func TestMarks(t *testing.T) {
	t.Parallel()
	h := Health{}
	see := func(role redis.Role, replID string, offset int64, acknowledged uint64) {
		h = h.after(observation{state: StateUp, acknowledged: acknowledged, replication: &redis.Replication{Role: role, ReplID: replID, Offset: offset}}, 2, Patience{})
	}
	see(redis.RoleMaster, "g", 5, 1)
	for i := range maxMarks + 3 {
		see(redis.RoleMaster, "h", int64(100+i), uint64(i))
	}
	before := h.Marks
	see(redis.RoleReplica, "i", 500, 99)
	if len(h.Marks) != maxMarks+1 || h.Marks[1] != mark("h", 103, 3) || h.Marks[maxMarks] != mark("h", 118, 18) {
		t.Errorf("marks %v", h.Marks)
	}
	see(redis.RoleMaster, "j", 501, 100)
	if want := append(slices.Clone(before[1:]), mark("j", 501, 100)); !slices.Equal(h.Marks, want) || before[0] != mark("g", 5, 1) {
		t.Errorf("marks %v, want %v, before %v", h.Marks, want, before)
	}
}

// TestMarkFromBeforePromotion checks that a newly promoted master gets an initial mark only if it continues the stream that it
// replicated.
func TestMarkFromBeforePromotion(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		was, now redis.Replication
		want     []Mark
	}{
		"promoted":      {redis.Replication{Role: redis.RoleReplica, ReplID: "g", Offset: 90}, redis.Replication{Role: redis.RoleMaster, ReplID: "h", ReplID2: "g", Offset: 150, Offset2: 100}, []Mark{mark("h", 100, 7), mark("h", 150, 9)}},
		"of a copy":     {redis.Replication{Role: redis.RoleReplica, ReplID: "g", Offset: 90}, redis.Replication{Role: redis.RoleMaster, ReplID: "h", ReplID2: "f", Offset: 150, Offset2: 100}, []Mark{mark("h", 150, 9)}},
		"with less":     {redis.Replication{Role: redis.RoleReplica, ReplID: "g", Offset: 101}, redis.Replication{Role: redis.RoleMaster, ReplID: "h", ReplID2: "g", Offset: 150, Offset2: 100}, []Mark{mark("h", 150, 9)}},
		"it was one":    {redis.Replication{Role: redis.RoleMaster, ReplID: "g", Offset: 90}, redis.Replication{Role: redis.RoleMaster, ReplID: "h", ReplID2: "g", Offset: 150, Offset2: 100}, []Mark{mark("g", 90, 7), mark("h", 150, 9)}},
		"never a copy":  {redis.Replication{Role: redis.RoleReplica, ReplID: "g"}, redis.Replication{Role: redis.RoleMaster, ReplID: "h", Offset: 150}, []Mark{mark("h", 150, 9)}},
		"no replica ID": {redis.Replication{Role: redis.RoleReplica}, redis.Replication{Role: redis.RoleMaster, ReplID: "h", Offset: 150}, []Mark{mark("h", 150, 9)}},
	} {
		h := Health{}.after(observation{state: StateUp, acknowledged: 7, replication: &tt.was}, 2, Patience{})
		h = h.after(observation{state: StateUp, acknowledged: 9, replication: &tt.now}, 2, Patience{})
		if !slices.Equal(h.Marks, tt.want) {
			t.Errorf("%s: marks %v, want %v", name, h.Marks, tt.want)
		}
	}
}

func mark(replID string, offset int64, acknowledged uint64) Mark {
	return Mark{ReplID: replID, Offset: offset, Acknowledged: acknowledged}
}
