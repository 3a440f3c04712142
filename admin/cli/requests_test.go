package cli

import (
	"bytes"
	"strings"
	"testing"

	"codis/admin"
	"codis/router"
)

// TestPrintRequests checks that the list of slow requests is limited, and that keys are escaped for the terminal.
func TestPrintRequests(t *testing.T) {
	r := admin.Requests{
		Commands: admin.List[router.CommandUse]{{Command: "get", PerSecond: 1234, MeanMicros: 250, ErrorsPerSecond: 2.5}},
		Keys:     admin.List[router.KeyUse]{{Key: "a\x1b[2J", Slot: 7, PerSecond: 900}},
		Cache:    router.CacheUse{Keys: 3, ReadsPerSecond: 5000, ChangesPerSecond: 0.5},
	}
	for range 50 {
		r.Slow = append(r.Slow, router.SlowRequest{Args: []string{"GET", "slow"}, TookMicros: 12345, Node: "n2", Client: "c:1", Server: "s:1"})
	}
	var out bytes.Buffer
	s := &session{out: &out}
	if err := s.printRequests(r); err != nil {
		t.Fatal(err)
	}
	text := out.String()
	if n := strings.Count(text, "GET slow"); n != maxSlow {
		t.Errorf("%d slow requests are shown", n)
	}
	for _, want := range []string{"get", " 1234 ", " 2.5", "250µs", `"a\x1b[2J"`, "12.345ms", "serves 5000 reads per second (hot keys: 3, changes per second: 0.5)"} {
		if !strings.Contains(text, want) {
			t.Errorf("%q is missing in\n%s", want, text)
		}
	}
}
