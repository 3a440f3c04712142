package keyspace

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"codis/migrate/fence"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// store is a password-protected redis-server.
type store struct {
	*resptest.Server
	target redis.Target
}

func newStore(tb testing.TB) store {
	tb.Helper()
	s := resptest.StartRedis(tb, "--requirepass", "secret")
	return store{Server: s, target: redis.Target{Addr: s.Addr, Auth: topology.Credentials{Password: "secret"}}}
}

// do runs commands in a database, and returns the last reply's text.
func (s store) do(tb testing.TB, db int, commands ...[]string) string {
	tb.Helper()
	c := s.Client(tb)
	defer c.Close()
	text := ""
	for _, args := range append([][]string{{"SELECT", fmt.Sprint(db)}}, commands...) {
		r := resptest.Do(tb, c, args...)
		if text = r.Text(); r.Kind.String() == "integer" {
			text = fmt.Sprint(r.Int)
		}
	}
	return text
}

// keyOf returns the nth test key of a slot.
func keyOf(slot, n int) string {
	return fmt.Sprintf("{%s}:%d", resptest.Tag(slot), n)
}

func fenceKey(epoch uint64) string { return string(fence.AppendFenceKey(nil, epoch)) }

func movedKey(slot int, epoch uint64) string { return string(fence.AppendMovedKey(nil, slot, epoch)) }

func TestMeasure(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	var commands [][]string
	for i := range 30 {
		commands = append(commands, []string{"SET", keyOf(1, i), strings.Repeat("x", 1000)}, []string{"SET", keyOf(9, i), "foreign"})
	}
	commands = append(commands, []string{"SET", fenceKey(1), "5"})
	s.do(t, 0, commands...)
	s.do(t, 3, []string{"RPUSH", keyOf(2, 0), "a", "b"}, []string{"SET", keyOf(1, 0), "x"})
	owns := func(slot int) bool { return slot < 5 }

	load, err := Measure(t.Context(), Survey{Target: s.target, Owns: owns, Memory: true})
	if err != nil {
		t.Fatal(err)
	}
	if load.Keys != 32 || load.Slots[1].Keys != 31 || load.Slots[2].Keys != 1 || len(load.Slots) != 2 {
		t.Errorf("keys: %+v", load)
	}
	if load.Scanned != 63 || load.Total != 63 {
		t.Errorf("%d of %d were scanned, want 63", load.Scanned, load.Total)
	}
	if b := load.Slots[1].Bytes; b < 30_000 || b > 60_000 || load.Bytes != b+load.Slots[2].Bytes || load.Slots[2].Bytes < 30 {
		t.Errorf("bytes: %+v", load)
	}
	s.do(t, 3, []string{"HSET", keyOf(3, 0), "field", strings.Repeat("x", 9000)})
	load, err = Measure(t.Context(), Survey{Target: s.target, Owns: owns, Memory: true, Biggest: 2})
	if err != nil || len(load.Biggest) != 2 {
		t.Fatalf("the biggest: %+v, %v", load.Biggest, err)
	}
	if one, two := load.Biggest[0], load.Biggest[1]; one.Key != keyOf(3, 0) || one.Type != "hash" || one.DB != 3 || one.Slot != 3 || one.Bytes < 9000 || two.Type != "string" || two.Bytes < 1000 {
		t.Errorf("the biggest: %+v", load.Biggest)
	}
	s.do(t, 3, []string{"DEL", keyOf(3, 0)})
	load, err = Measure(t.Context(), Survey{Target: s.target, Owns: owns})
	if err != nil || load.Bytes != 0 || load.Keys != 32 {
		t.Errorf("without memory: %+v, %v", load, err)
	}
}

func TestMeasureExtrapolatesFromASample(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	s.do(t, 0, []string{"EVAL", "for i=1,20000 do redis.call('SET','key:'..i,ARGV[1]) end", "0", strings.Repeat("x", 100)})
	load, err := Measure(t.Context(), Survey{Target: s.target, Owns: func(slot int) bool { return slot < 512 }, Memory: true, MaxKeys: 5000})
	if err != nil {
		t.Fatal(err)
	}
	if load.Scanned < 5000 || load.Scanned > 8000 || load.Total != 20000 {
		t.Errorf("%d of %d were scanned", load.Scanned, load.Total)
	}
	if load.Keys < 9000 || load.Keys > 11000 {
		t.Errorf("about %d keys, want about 10000", load.Keys)
	}
	if per := load.Bytes / load.Keys; per < 100 || per > 250 {
		t.Errorf("%d bytes per key", per)
	}
}

func TestInspect(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	s.do(t, 0,
		[]string{"SET", keyOf(1, 0), "own"}, []string{"SET", keyOf(9, 0), "foreign"}, []string{"SET", keyOf(9, 1), "foreign"},
		[]string{"SET", fenceKey(5), "5"}, []string{"SET", fenceKey(6), "6"}, []string{"SADD", movedKey(3, 5), "x"},
		[]string{"SET", fence.Prefix + "later:1", "x"}, []string{"SET", fence.Prefix + "fence:x", "5"},
		[]string{"SET", fence.ProbeKey, "1", "EX", "1000"}, []string{"SET", string(fence.AppendWaitKey(nil, 7)), "1", "EX", "1000"},
		[]string{"SADD", fence.Prefix + "wanted:5", "x"}, []string{"SADD", fence.Prefix + "wanted:7", "x"}, // no TTL
		[]string{"SET", fenceKey(99), "99"}, []string{"SET", fence.GroupKey, "98"}, []string{"SADD", movedKey(topology.SlotCount, 5), "x"},
	)
	s.do(t, 2, []string{"SET", keyOf(700, 0), "unserved"}, []string{"SADD", movedKey(3, 5), "x"}, []string{"SADD", movedKey(3, 7), "x"})
	found, err := Inspect(t.Context(), Question{
		Target: s.target,
		Place: func(slot int) Place {
			return map[int]Place{1: PlaceOwn, 9: PlaceForeign, 700: PlaceUnserved}[slot]
		},
		Over:   func(epoch uint64) bool { return epoch == 5 },
		Beyond: func(epoch uint64) bool { return epoch > 90 },
	})
	if err != nil {
		t.Fatal(err)
	}
	if found.Keys != 4 || found.Foreign.Keys != 2 || found.Unserved.Keys != 1 || !strings.Contains(found.Unserved.Example, keyOf(700, 0)) {
		t.Errorf("got %+v", found)
	}
	if found.Unknown.Keys != 3 || !strings.HasPrefix(found.Unknown.Example, `"\x00codis:`) {
		t.Errorf("unknown: %+v", found.Unknown)
	}
	want := map[Reserved]bool{{0, fenceKey(5), 5}: true, {0, movedKey(3, 5), 5}: true, {2, movedKey(3, 5), 5}: true, {0, fence.Prefix + "wanted:5", 5}: true}
	for _, r := range found.LeftOver {
		if !want[r] {
			t.Errorf("left over: %+v", r)
		}
	}
	if len(found.LeftOver) != len(want) {
		t.Errorf("%d are left over, want %d", len(found.LeftOver), len(want))
	}

	if n, err := DropReserved(t.Context(), s.target, found.LeftOver); err != nil || n != 4 {
		t.Errorf("dropped %d, %v", n, err)
	}
	if got := s.do(t, 0, []string{"EXISTS", movedKey(3, 5), fenceKey(5), fenceKey(6)}); got != "1" {
		t.Errorf("database 0: %s are left, want the fence of another move", got)
	}
	if got := s.do(t, 2, []string{"EXISTS", movedKey(3, 5), movedKey(3, 7)}); got != "1" {
		t.Errorf("database 2: %s are left, want the later set", got)
	}
	slices.SortFunc(found.Others, func(a, b Reserved) int { return cmp.Compare(a.Epoch, b.Epoch) })
	if want := []Reserved{{0, fence.GroupKey, 98}, {0, fenceKey(99), 99}}; !slices.Equal(found.Others, want) {
		t.Errorf("of another cluster: %+v, want %+v", found.Others, want)
	}
}

// TestDropOthers checks that another cluster's reserved keys are deleted and its group key is reset. Keys must be kept if this
// cluster has reached their epoch, or if the request misses its deadline.
func TestDropOthers(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	s.do(t, 0, []string{"SET", fence.GroupKey, "98"}, []string{"SET", fenceKey(99), "99"}, []string{"SET", fenceKey(50), "50"})
	s.do(t, 3, []string{"SADD", movedKey(4, 99), "x"})
	list := []Reserved{{0, fence.GroupKey, 98}, {0, fenceKey(99), 99}, {0, fenceKey(50), 50}, {3, movedKey(4, 99), 99}}
	if n, err := DropOthers(t.Context(), s.target, list, &guard{left: -time.Second}); n != 0 || !errors.Is(err, errLate) {
		t.Errorf("late: %d, %v", n, err)
	}
	if n, err := DropOthers(t.Context(), s.target, []Reserved{{0, fence.GroupKey, 97}}, &guard{left: resptest.Patience}); n != 0 || err != nil {
		t.Errorf("another value than the one that was seen: %d, %v", n, err)
	}
	if got := s.do(t, 0, []string{"GET", fence.GroupKey}); got != "98" {
		t.Fatalf("the group's key has %s", got)
	}
	g := &guard{left: resptest.Patience}
	if n, err := DropOthers(t.Context(), s.target, list, g); n != 3 || err != nil || g.inside {
		t.Errorf("got %d, %v", n, err)
	}
	if got := s.do(t, 0, []string{"EXISTS", fenceKey(99), fenceKey(50)}); got != "1" {
		t.Errorf("%s are left, want the fence of this cluster", got)
	}
	if got := s.do(t, 0, []string{"GET", fence.GroupKey}); got != "12" {
		t.Errorf("the group's key has %s", got)
	}
	if got := s.do(t, 3, []string{"DBSIZE"}); got != "0" {
		t.Errorf("database 3 has %s keys", got)
	}
}

func TestErrorsNameTheServer(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	wrong := redis.Target{Addr: s.Addr, Auth: topology.Credentials{Password: "wrong"}}
	_, err := Inspect(t.Context(), Question{Target: wrong})
	if err == nil || !strings.Contains(err.Error(), s.Addr) || strings.Contains(err.Error(), `"wrong"`) {
		t.Errorf("got %v", err)
	}
	s.Kill()
	if _, err := Measure(t.Context(), Survey{Target: s.target}); err == nil || !strings.Contains(err.Error(), s.Addr) {
		t.Errorf("got %v", err)
	}
}

// guard is a Guard that records its calls.
type guard struct {
	left    time.Duration
	refuse  error
	entered int
	inside  bool
	ended   time.Time // time of the last Leave
}

func (g *guard) Enter() (Permit, error) {
	if g.refuse != nil && g.entered > 0 {
		return Permit{}, g.refuse
	}
	g.entered++
	g.inside = true
	return Permit{Left: g.left, Foreign: func(slot int) bool { return slot >= 512 },
		Beyond: func(epoch uint64) bool { return epoch > 90 }, Epoch: 12}, nil
}

func (g *guard) Leave() { g.inside, g.ended = false, time.Now() }

func TestDeleteForeign(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	s.do(t, 0, []string{"SET", keyOf(1, 0), "own"}, []string{"SET", keyOf(600, 0), "x"}, []string{"SET", fenceKey(700), "5"},
		[]string{"SET", keyOf(601, 0), "x"})
	s.do(t, 4, []string{"SET", keyOf(600, 0), "x"}, []string{"SET", keyOf(2, 0), "own"})

	late := &guard{left: -time.Second}
	if n, err := DeleteForeign(t.Context(), s.target, late); n != 0 || !errors.Is(err, errLate) || late.inside {
		t.Errorf("late: %d, %v", n, err)
	}
	refusing := &guard{left: resptest.Patience, refuse: errors.New("a job has started")}
	if n, err := DeleteForeign(t.Context(), s.target, refusing); n != 2 || !errors.Is(err, refusing.refuse) {
		t.Errorf("refused in database 4: %d, %v", n, err)
	}
	g := &guard{left: resptest.Patience}
	if n, err := DeleteForeign(t.Context(), s.target, g); n != 1 || err != nil || g.inside {
		t.Errorf("got %d, %v", n, err)
	}
	if got := s.do(t, 0, []string{"EXISTS", keyOf(1, 0), fenceKey(700), keyOf(600, 0), keyOf(601, 0)}); got != "2" {
		t.Errorf("database 0: %s are left, want 2", got)
	}
	if got := s.do(t, 4, []string{"DBSIZE"}); got != "1" {
		t.Errorf("database 4: %s are left, want 1", got)
	}
}

// pausingGuard pauses the server when it grants a permit.
type pausingGuard struct {
	*guard
	tb     testing.TB
	server *resptest.Server
	cancel context.CancelFunc
}

func (s *pausingGuard) Enter() (Permit, error) {
	s.server.Pause(s.tb)
	time.AfterFunc(50*time.Millisecond, s.cancel) // once the request is in the socket
	return s.guard.Enter()
}

// TestPermitOutlivesTheRequest checks that a Permit is held until its deadline if the request gets no reply, and that the request
// deletes nothing if it runs later.
func TestPermitOutlivesTheRequest(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	s.do(t, 0, []string{"SET", keyOf(600, 0), "x"})
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	g := &pausingGuard{guard: &guard{left: 300 * time.Millisecond}, tb: t, server: s.Server, cancel: cancel}
	began := time.Now()
	if _, err := DeleteForeign(ctx, s.target, g); err == nil {
		t.Error("no error")
	}
	if held := g.ended.Sub(began); held < g.left {
		t.Errorf("the permit was given back after %s", held)
	}
	s.Continue(t)
	if got := s.do(t, 0, []string{"DBSIZE"}); got != "1" {
		t.Error("the request was run late")
	}
}
