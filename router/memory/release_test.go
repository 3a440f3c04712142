package memory

import (
	"runtime"
	"testing"
)

func TestReleaserWaitsForTheLoadToEnd(t *testing.T) {
	const size = 64 << 20
	var r Releaser
	buffer := make([]byte, size)
	if r.Check(size) {
		t.Error("released memory during allocations")
	}
	if r.Check(size); r.Check(size) {
		t.Error("released memory again although nothing changed")
	}
	runtime.KeepAlive(buffer)
	if before := resident(); !r.Check(0) || resident() > before-size/2 {
		t.Errorf("%d bytes are resident after the buffer was dropped, and %d were before", resident(), before)
	}
}
