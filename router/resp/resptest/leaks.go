package resptest

import (
	"runtime"
	"strings"
	"testing"
	"time"
)

// module is the prefix of this module's function names in stack traces.
const module = "codis/"

// CheckLeaks fails the test if it leaks goroutines of this module. Call it first, so that the check runs after all other cleanups.
// It cannot be used in parallel tests, which would see each other's goroutines.
func CheckLeaks(tb testing.TB) {
	tb.Helper()
	before := goroutines()
	tb.Cleanup(func() {
		var left []string
		for wait := time.Millisecond; wait < 2*time.Second; wait *= 2 {
			left = left[:0]
			for id, stack := range goroutines() {
				if _, old := before[id]; !old {
					left = append(left, stack)
				}
			}
			if len(left) == 0 {
				return
			}
			time.Sleep(wait) // a cancelled goroutine may still be exiting
		}
		tb.Errorf("%d goroutines are left:\n%s", len(left), strings.Join(left, "\n\n"))
	})
}

// goroutines returns the stacks of this module's goroutines by goroutine ID, excluding the ones that run tests.
func goroutines() map[string]string {
	buf := make([]byte, 64<<10)
	for {
		n := runtime.Stack(buf, true)
		if n < len(buf) {
			buf = buf[:n]
			break
		}
		buf = make([]byte, 2*len(buf))
	}
	found := make(map[string]string)
	for stack := range strings.SplitSeq(string(buf), "\n\n") {
		name, rest, _ := strings.Cut(stack, " [")
		if strings.Contains(rest, module) && !strings.Contains(rest, "testing.tRunner(") &&
			!strings.Contains(rest, "testing.(*F).Fuzz") {
			found[name] = stack
		}
	}
	return found
}
