package trial

import "testing"

// TestStaleReads checks that a write must be visible immediately on its own node, and within staleLimit on the others.
func TestStaleReads(t *testing.T) {
	const answered = 1000
	for _, tt := range []struct {
		name      string
		got, node int
		after     int64 // time since node 0 acknowledged the value 2
		stale     bool
	}{
		{"new value", 2, 0, staleLimit + 1, false},
		{"old value before the write is acknowledged", 1, 0, -1, false},
		{"old value at the node that wrote", 1, 0, 1, true},
		{"old value at another node", 1, 1, staleLimit, false},
		{"old value at another node, for too long", 1, 1, staleLimit + 1, true},
		{"a value whose write was refused is followed by others", 3, 1, staleLimit + 1, false},
		{"nothing", 0, 0, 1, true},
	} {
		p := &popular{writes: []popularWrite{{1, 10}, {0, answered}, {0, 0}}}
		p.see(staleRead{got: tt.got, node: tt.node, begin: answered + tt.after})
		if got := len(p.stale) > 0; got != tt.stale {
			t.Errorf("%s: got stale %t, want %t", tt.name, got, tt.stale)
		}
	}
}
