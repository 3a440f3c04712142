package stream

import (
	"slices"
	"testing"

	"codis/router/resp/resptest"
)

// TestUnknownCommands uses renamed commands, which are missing from the command table just like module commands.
func TestUnknownCommands(t *testing.T) {
	t.Parallel()
	s := resptest.StartRedis(t, "--rename-command", "MSET", "X.FIXED", "--rename-command", "ZUNIONSTORE", "X.MOVABLE", "--rename-command", "FLUSHDB", "X.KEYLESS")
	s.Do(t, "ZADD", "z", "1", "m")
	f, l := follow(t, s)
	s.Do(t, "X.FIXED", "a", "1", "b", "2")
	s.Do(t, "X.MOVABLE", "c", "1", "z")
	if got := slices.Sorted(slices.Values(reached(t, s, f, l))); !slices.Equal(got, []string{"0:a", "0:b", "0:c", "0:z"}) {
		t.Errorf("reported %q", got)
	}
	s.Do(t, "X.KEYLESS")
	resptest.WantError(t, f.Reach(t.Context(), 1<<62), ErrUnclear, "X.KEYLESS")
}
