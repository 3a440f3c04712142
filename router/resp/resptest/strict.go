package resptest

import (
	"os"
	"testing"
)

// Unavailable skips a test whose prerequisite is missing on this machine. If CODIS_TEST_STRICT
// is set, as it is in CI, it fails the test instead.
func Unavailable(tb testing.TB, format string, args ...any) {
	tb.Helper()
	if os.Getenv("CODIS_TEST_STRICT") != "" {
		tb.Fatalf(format, args...)
	}
	tb.Skipf(format, args...)
}

// Unprivileged is Unavailable for a test that needs root or namespaces. CI announces it if the machine grants neither, and sets
// CODIS_TEST_UNPRIVILEGED.
func Unprivileged(tb testing.TB, format string, args ...any) {
	tb.Helper()
	if os.Getenv("CODIS_TEST_UNPRIVILEGED") != "" {
		tb.Skipf(format, args...)
	}
	Unavailable(tb, format, args...)
}
