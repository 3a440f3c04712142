package node_test

import "testing"

func TestVersionFlag(t *testing.T) {
	t.Parallel()
	_, want := runBinary(t, "version")
	for _, flag := range []string{"--version", "-v"} {
		if code, got := runBinary(t, flag); code != 0 || got != want {
			t.Errorf("%s: exit %d with %q, want %q", flag, code, got, want)
		}
	}
}
