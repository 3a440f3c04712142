package node

import (
	"math"
	"runtime/debug"
	"testing"
)

func TestBallastYieldsToMemoryLimit(t *testing.T) {
	t.Setenv("GOGC", "")
	was := debug.SetMemoryLimit(math.MaxInt64)
	t.Cleanup(func() { debug.SetMemoryLimit(was) })
	if got := len(newBallast()); got != ballastSize {
		t.Errorf("no limit: %d bytes are kept", got)
	}
	debug.SetMemoryLimit(4 * ballastSize)
	if got := len(newBallast()); got != 0 {
		t.Errorf("a limit of %d bytes: %d of them are kept", 4*ballastSize, got)
	}
}
