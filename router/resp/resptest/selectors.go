package resptest

import "testing"

// The selectors tell testdata/runner when and how to run a test. Call them first in the test, and Long last among them, because it
// does not return under -short.

// Long leaves a test to make test-all. Use it if the test takes more than a second or two of CPU time, waits long,
// or needs a program other than Redis.
func Long(tb testing.TB) {
	if tb.Helper(); testing.Short() {
		tb.Skip("a long test")
	}
}

// Deadlines is like Long, for a test whose nodes must meet their default deadlines. No other package's tests run beside it.
func Deadlines(tb testing.TB) {
	tb.Helper()
	tb.Attr("deadlines", "true")
	Long(tb)
}

// EveryServer tells make test-all to run a test on each server version, instead of on one.
func EveryServer(tb testing.TB) { tb.Attr("every-server", "true") }

// Race tells make test-all to repeat a test with the race detector. Use it where goroutines share much state.
func Race(tb testing.TB) { tb.Attr("race", "true") }
