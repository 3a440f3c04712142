package bytesize

import (
	"math"
	"testing"
)

func TestFormat(t *testing.T) {
	for n, want := range map[int64]string{
		0: "0 B", 1023: "1023 B", 1024: "1 KB", 1536: "1.5 KB", -1536: "-1.5 KB", 1<<20 - 1: "1 MB", 100 << 20: "100 MB",
		5 << 30: "5 GB", math.MaxInt64: "8 EB", math.MinInt64: "-8 EB",
	} {
		if got := Format(n); got != want {
			t.Errorf("Format(%d) = %q, want %q", n, got, want)
		}
	}
}
