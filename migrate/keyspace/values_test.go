package keyspace

import (
	"testing"
)

// Without DUMP a key takes several commands. It must still arrive completely or not at all, and overwrite nothing.
func TestBringWithoutDump(t *testing.T) {
	t.Parallel()
	h := newTwoGroups(t)
	from, dest := h.stores[1], h.stores[2]
	list, taken, partial := keyOf(600, 0), keyOf(601, 0), keyOf(602, 0)
	from.do(t, 0, []string{"RPUSH", list, "a", "b"}, []string{"EXPIRE", list, "3600"}, []string{"RPUSH", taken, "a", "b"},
		[]string{"XADD", partial, "1-1", "f", "v"}, []string{"ACL", "SETUSER", "default", "-dump"})
	dest.do(t, 0, []string{"RPUSH", taken, "own"}, []string{"ACL", "SETUSER", "default", "-xsetid"})
	if done, err := Bring(t.Context(), h.rescue()); err != nil || done.Home != 1 || done.Taken.Keys != 1 || done.Refused.Keys != 1 {
		t.Fatalf("got %+v, %v", done, err)
	}
	for command, want := range map[[2]string]string{{"LLEN", list}: "2", {"PERSIST", list}: "1", {"LLEN", taken}: "1", {"EXISTS", partial}: "0"} {
		if got := dest.do(t, 0, command[:]); got != want {
			t.Errorf("%v: got %s, want %s", command, got, want)
		}
	}
	if got := from.do(t, 0, []string{"EXISTS", list, taken, partial}); got != "2" {
		t.Errorf("%s orphans are left, want 2", got)
	}
}
