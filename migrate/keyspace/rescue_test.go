package keyspace

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"codis/migrate/fence"
	"codis/router/resp/resptest"
)

// hookedGuard is a Guard that runs a hook at the start of each Enter, passing the number of permits granted so far.
type hookedGuard struct {
	guard
	before func(n int) error
}

func (h *hookedGuard) Enter() (Permit, error) {
	if h.before != nil {
		if err := h.before(h.entered); err != nil {
			return Permit{}, err
		}
	}
	return h.guard.Enter()
}

// twoGroups is a fixture in which group 1 owns the slots below 512 and group 2 owns the rest.
type twoGroups struct {
	stores map[int]store
	guards map[int]*hookedGuard
}

func newTwoGroups(tb testing.TB) twoGroups {
	tb.Helper()
	h := twoGroups{map[int]store{}, map[int]*hookedGuard{}}
	for id := 1; id <= 2; id++ {
		h.stores[id], h.guards[id] = newStore(tb), &hookedGuard{guard: guard{left: resptest.Patience}}
	}
	return h
}

// rescue returns the parameters for rescuing group 1's orphans.
func (h twoGroups) rescue() Rescue {
	r := Rescue{From: 1, Masters: map[int]Master{}, Limits: fence.Limits{Bytes: 1 << 20, Elements: 1000},
		Owner: func(slot int) int { return 1 + slot/512 }, Progress: func(int64) {}}
	for id, s := range h.stores {
		r.Masters[id] = Master{Target: s.target, Guard: h.guards[id]}
	}
	return r
}

// checkNoneReserved checks that a completed rescue left no reserved keys behind.
func (h twoGroups) checkNoneReserved(tb testing.TB) {
	tb.Helper()
	for id, s := range h.stores {
		found, err := Inspect(tb.Context(), Question{Target: s.target, Place: func(int) Place { return PlaceOwn },
			Over: func(uint64) bool { return true }, Beyond: func(uint64) bool { return false }})
		if err != nil || found.Ticket || len(found.Brought)+len(found.LeftOver) != 0 || found.Unknown.Keys != 0 {
			tb.Errorf("group %d: %q, %v", id, fmt.Sprint(found), err)
		}
	}
}

func TestBring(t *testing.T) {
	t.Parallel()
	expiry := "PEXPIRETIME"
	if !resptest.ServerVersion(t).AtLeast(7, 0) {
		expiry = "EXISTS" // PEXPIRETIME requires Redis 7
	}
	h := newTwoGroups(t)
	from, dest := h.stores[1], h.stores[2]
	at := func(n int) string { return keyOf(600+n, 0) }
	wrong := [][]string{
		{"SET", at(0), "string", "PX", "987654"}, {"RPUSH", at(1), "a", "b"}, {"SADD", at(2), "a"}, {"ZADD", at(3), "1.5", "a"},
		{"HSET", at(4), "f", "v"}, {"XADD", at(5), "1-1", "f", "v"}, {"PEXPIRE", at(4), "876543"}, {"SET", at(6), ""},
	}
	from.do(t, 0, wrong...)
	from.do(t, 7, wrong...)
	state := func(s store, db int) (text string) {
		for n := range 7 {
			text += fmt.Sprintf("%q %s\n", s.do(t, db, []string{"DUMP", at(n)}), s.do(t, db, []string{expiry, at(n)}))
		}
		return text
	}
	want := map[int]string{0: state(from, 0), 7: state(from, 7)}
	many := 3*batchKeys + 7
	from.do(t, 3, []string{"EVAL", "for i=1,ARGV[1] do redis.call('SET',KEYS[1]..i,i) end", "1", at(0), fmt.Sprint(many)})
	from.do(t, 0, []string{"SET", keyOf(1, 0), "own"}, []string{"SET", at(10), "lost"}, []string{"SET", at(12), strings.Repeat("x", 2<<20)},
		[]string{"EVAL", "for i=1,2000 do redis.call('SADD',KEYS[1],i) end", "1", at(11)})
	dest.do(t, 0, []string{"SET", at(10), "seen"})

	rescue, reported := h.rescue(), int64(0)
	rescue.Progress = func(dest int64) { reported = dest }
	done, err := Bring(t.Context(), rescue)
	if reported != done.Home {
		t.Errorf("%d keys were moved, but the last progress report was %d", done.Home, reported)
	}
	if err != nil || done.Home != int64(14+many) || done.Taken.Keys != 1 || done.Big.Keys != 2 || done.Refused.Keys != 0 {
		t.Errorf("got %+v, %v", done, err)
	}
	for db, want := range want {
		if got := state(dest, db); got != want {
			t.Errorf("database %d: got\n%swant\n%s", db, got, want)
		}
	}
	if got := dest.do(t, 3, []string{"DBSIZE"}); got != fmt.Sprint(many) {
		t.Errorf("%s of %d keys are on the owner", got, many)
	}
	if got := dest.do(t, 0, []string{"GET", at(10)}); got != "seen" {
		t.Errorf("the owner's key has %q", got)
	}
	if got := from.do(t, 0, []string{"EXISTS", keyOf(1, 0), at(10), at(11), at(12)}) + from.do(t, 0, []string{"DBSIZE"}) + from.do(t, 3, []string{"DBSIZE"}) +
		from.do(t, 7, []string{"DBSIZE"}); got != "4400" {
		t.Errorf("on the source: %s, want 4 keys in database 0, none elsewhere", got)
	}
	h.checkNoneReserved(t)
}

// TestBringReleasesQuarantinedKeys checks that a rescue restores quarantined keys on either group, unless their names are taken.
func TestBringReleasesQuarantinedKeys(t *testing.T) {
	t.Parallel()
	h := newTwoGroups(t)
	for group, slot := range map[int]int{1: 1, 2: 600} {
		h.stores[group].do(t, 3, []string{"SET", keyOf(slot, 1), "new"})
		for n := range 2 {
			h.stores[1].do(t, 3, []string{"SET", fence.QuarantineKey(7, []byte(keyOf(slot, n))), "old"})
		}
	}
	if done, err := Bring(t.Context(), h.rescue()); err != nil || done.Home != 2 || done.Taken.Keys != 2 {
		t.Errorf("got %+v, %v", done, err)
	}
	for group, slot := range map[int]int{1: 1, 2: 600} {
		if got := h.stores[group].do(t, 3, []string{"GET", keyOf(slot, 0)}) + h.stores[group].do(t, 3, []string{"GET", keyOf(slot, 1)}); got != "oldnew" {
			t.Errorf("group %d has %q", group, got)
		}
		if h.stores[1].do(t, 3, []string{"EXISTS", fence.QuarantineKey(7, []byte(keyOf(slot, 1)))}) != "1" {
			t.Errorf("the skipped key of group %d has left the quarantine", group)
		}
	}
}

// TestBringIsInterrupted stops a rescue at every step. The next run must finish it without resurrecting keys that clients deleted
// on the owner in between.
func TestBringIsInterrupted(t *testing.T) {
	t.Parallel()
	h := newTwoGroups(t)
	from, dest := h.stores[1], h.stores[2]
	errKilled := errors.New("killed")
	deleted := 0
	for step := 0; ; step++ {
		kept, gone := keyOf(600, step), keyOf(601, step)
		from.do(t, 2, []string{"SET", kept, "a"}, []string{"SET", gone, "b"})
		n := 0
		for _, g := range h.guards {
			g.before = func(int) error {
				if n++; n > step {
					return errKilled
				}
				return nil
			}
		}
		_, err := Bring(t.Context(), h.rescue())
		if err != nil && !errors.Is(err, errKilled) {
			t.Fatal(err)
		}
		hadArrived := dest.do(t, 2, []string{"DEL", gone}) == "1"
		for _, g := range h.guards {
			g.before = nil
		}
		if _, err := Bring(t.Context(), h.rescue()); err != nil {
			t.Fatalf("step %d: %v", step, err)
		}
		if hadArrived {
			deleted++
		}
		if there := dest.do(t, 2, []string{"EXISTS", gone}) == "1"; there == hadArrived {
			t.Errorf("step %d: there: %v, and clients had deleted it: %v", step, there, hadArrived)
		}
		if got := dest.do(t, 2, []string{"GET", kept}); got != "a" {
			t.Errorf("step %d: the other key has %q", step, got)
		}
		if got := from.do(t, 2, []string{"DBSIZE"}); got != "0" {
			t.Errorf("step %d: %s orphans are left", step, got)
		}
		h.checkNoneReserved(t)
		if err == nil {
			break
		}
	}
	if deleted < 3 {
		t.Errorf("clients deleted a key after %d steps only", deleted)
	}
}

// TestBringOverwritesNothing writes the key on its owner while the orphan is in transit.
func TestBringOverwritesNothing(t *testing.T) {
	t.Parallel()
	h := newTwoGroups(t)
	key := keyOf(600, 0)
	h.stores[1].do(t, 0, []string{"SET", key, "old"})
	h.guards[2].before = func(n int) error {
		if n == 1 { // on the second Guard.Enter call, the orphan's value has been read but not yet stored
			h.stores[2].do(t, 0, []string{"SET", key, "new"})
		}
		return nil
	}
	done, err := Bring(t.Context(), h.rescue())
	if err != nil || done.Home != 0 || done.Taken.Keys != 1 {
		t.Errorf("got %+v, %v", done, err)
	}
	if got := h.stores[2].do(t, 0, []string{"GET", key}) + h.stores[1].do(t, 0, []string{"GET", key}); got != "newold" {
		t.Errorf("got %s", got)
	}
}

// TestBringIsFenced checks that a delayed run does not resurrect a key that another run moved and a client then deleted.
func TestBringIsFenced(t *testing.T) {
	t.Parallel()
	h := newTwoGroups(t)
	key := keyOf(600, 0)
	h.stores[1].do(t, 0, []string{"SET", key, "old"})
	h.guards[2].before = func(n int) error {
		if n == 1 {
			other := h
			other.guards = map[int]*hookedGuard{1: {guard: guard{left: resptest.Patience}}, 2: {guard: guard{left: resptest.Patience}}}
			if done, err := Bring(t.Context(), other.rescue()); err != nil || done.Home != 1 {
				t.Errorf("the other one: %+v, %v", done, err)
			}
			h.stores[2].do(t, 0, []string{"DEL", key})
		}
		return nil
	}
	if _, err := Bring(t.Context(), h.rescue()); !errors.Is(err, errClaimed) {
		t.Errorf("got %v", err)
	}
	if got := h.stores[2].do(t, 0, []string{"EXISTS", key}); got != "0" {
		t.Error("a deleted key is back")
	}
}

// TestBringWaitsForReplicas checks that an orphan is kept until all of its owner's replicas have the key.
func TestBringWaitsForReplicas(t *testing.T) {
	t.Parallel()
	h := newTwoGroups(t)
	from, dest := h.stores[1], h.stores[2]
	key := keyOf(600, 0)
	from.do(t, 0, []string{"SET", key, "x"})
	replica := resptest.StartRedis(t, "--replicaof", "127.0.0.1", fmt.Sprint(dest.Port), "--masterauth", "secret", "--masteruser", "default")
	resptest.WaitFor(t, "replica", func() bool {
		return strings.Contains(dest.do(t, 0, []string{"INFO", "replication"}), "state=online")
	})
	replica.Pause(t)
	if _, err := Bring(t.Context(), h.rescue()); !errors.Is(err, errReplicas) {
		t.Errorf("got %v", err)
	}
	if got := from.do(t, 0, []string{"EXISTS", key}); got != "1" {
		t.Fatal("the orphan was deleted")
	}
	replica.Continue(t)
	resptest.WaitFor(t, "the rest", func() bool { _, err := Bring(t.Context(), h.rescue()); return err == nil })
	if got := from.do(t, 0, []string{"EXISTS", key}) + dest.do(t, 0, []string{"GET", key}); got != "0x" {
		t.Errorf("got %s", got)
	}
	h.checkNoneReserved(t)
}

// TestBringToAFullServer checks that rejected orphans stay in place and that the reason is reported.
func TestBringToAFullServer(t *testing.T) {
	t.Parallel()
	h := newTwoGroups(t)
	h.stores[1].do(t, 0, []string{"SET", keyOf(600, 0), "x"}, []string{"CONFIG", "SET", "maxmemory", "1"})
	h.stores[2].do(t, 0, []string{"CONFIG", "SET", "maxmemory", "1"})
	done, err := Bring(t.Context(), h.rescue())
	if err != nil || done.Home != 0 || done.Refused.Keys != 1 || !strings.Contains(done.Why, "OOM") {
		t.Errorf("got %+v, %v", done, err)
	}
	h.stores[2].do(t, 0, []string{"CONFIG", "SET", "maxmemory", "0"})
	if done, err := Bring(t.Context(), h.rescue()); err != nil || done.Home != 1 {
		t.Errorf("from a full server: got %+v, %v", done, err)
	}
	h.checkNoneReserved(t)
}
