package resptest

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"
)

// Patience is the timeout for waits in tests. It is generous because tests check that something happens, not how fast, and often
// run on an overloaded machine.
const Patience = time.Minute

// WaitFor polls until done returns true, and fails the test after Patience. It polls because most conditions depend on other
// processes.
func WaitFor(tb testing.TB, what string, done func() bool) {
	tb.Helper()
	for deadline := time.Now().Add(Patience); !done(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			tb.Fatalf("timed out after %v waiting for: %s", Patience, what)
		}
	}
}

// WantError checks that err wraps kind and that its message contains all substrings. A nil kind expects no error.
func WantError(tb testing.TB, err, kind error, substrings ...string) {
	tb.Helper()
	if kind == nil {
		if err != nil {
			tb.Fatalf("got error %v, want none", err)
		}
		return
	}
	if !errors.Is(err, kind) {
		tb.Fatalf("got error %v, want one of kind %q", err, kind)
	}
	for _, w := range substrings {
		if !strings.Contains(err.Error(), w) {
			tb.Errorf("got error %q, want %q in it", err, w)
		}
	}
}

// ContainsAll reports whether text contains every part.
func ContainsAll(text string, parts ...string) bool {
	return !slices.ContainsFunc(parts, func(part string) bool { return !strings.Contains(text, part) })
}
