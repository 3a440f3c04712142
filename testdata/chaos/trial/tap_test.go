package trial

import (
	"slices"
	"strings"
	"testing"

	"codis/migrate/fence"
	"codis/router/resp"
	"codis/testdata/chaos/driver"
	"codis/testdata/lab/ledger"
)

// TestTap checks the writes that a tap reports after a divergence point, and whether it reports them as complete.
func TestTap(t *testing.T) {
	var stream []byte
	var ends []int64
	for _, line := range []string{
		"SELECT 0", "SET ledger:1 v", "PING", "MULTI", "INCR n", "SET ledger:2 v", "EXEC", "DEL k", "MULTI", "SET <reserved> 1", "MSETNX ledger:3 x k v", "EXEC", "SET ledger:4 v",
	} {
		stream = resp.AppendCommandStrings(stream, strings.Fields(strings.ReplaceAll(line, "<reserved>", fence.GroupKey))...)
		ends = append(ends, 100+int64(len(stream)))
	}
	p := &tap{runs: []segment{{history: "h", from: 100, to: 100}}}
	r := tapReader{at: 100, seen: 100}
	for rest := stream; len(rest) > 0; { // feed the stream in the smallest possible pieces
		n := 0
		for size := 1; n == 0; size++ {
			n, _ = r.take(rest[:size])
		}
		rest = rest[n:]
		p.add(0, &r)
	}
	last := ends[len(ends)-1]
	for _, tt := range []struct {
		name         string
		fork, bytes  int64
		writes, dels int64
		keys         []string
		whole        bool
	}{
		{"all", 100, last - 100, 4, 1, []string{"ledger:1", "ledger:2", "ledger:4"}, true},
		{"after a divergence point", ends[1], last - ends[1], 3, 1, []string{"ledger:2", "ledger:4"}, true},
		{"up to an end", 100, ends[7] - 100, 3, 1, []string{"ledger:1", "ledger:2"}, true},
		{"all that there was", ends[7], -1, 1, 0, []string{"ledger:4"}, false},
		{"nothing", last, 0, 0, 0, nil, true},
		{"from before it began", 90, last - 90, 4, 1, []string{"ledger:1", "ledger:2", "ledger:4"}, false},
		{"beyond its end", 100, last, 4, 1, []string{"ledger:1", "ledger:2", "ledger:4"}, false},
	} {
		got := p.lost("h", tt.fork, tt.bytes)
		if got.writes != tt.writes || got.deletions != tt.dels || got.whole != tt.whole || !slices.Equal(got.keys, tt.keys) {
			t.Errorf("%s: got %+v, want %+v", tt.name, got, tt)
		}
	}
	if got := p.lost("another", 100, 10); got.writes != 0 || got.whole {
		t.Errorf("for another replication ID: %+v", got)
	}
}

// TestLedger checks the findings for lost, resurrected and miscounted ledger writes.
func TestLedger(t *testing.T) {
	from := &member{name: "a"}
	for name, tt := range map[string]struct {
		entries []*entry
		counted int64
		want    driver.Kind // empty if no finding is expected
	}{
		"all is well":                   {[]*entry{{key: "ledger:1", end: 5}, {key: "ledger:2", outcome: ledger.Unknown}, {key: "ledger:9", end: 5, found: true}}, 2, ""},
		"a wrong count":                 {nil, 1, Wrong},
		"an acknowledged write is gone": {[]*entry{{key: "ledger:9", end: 5}}, 2, Lost},
		"a discarded write exists":      {[]*entry{{key: "ledger:1", end: 5, found: true}}, 2, Resurrected},
		"a rejected write was applied":  {[]*entry{{key: "ledger:1", outcome: ledger.Failed}}, 2, Wrong},
		"an unacknowledged one is gone": {[]*entry{{key: "ledger:9", outcome: ledger.Unknown}}, 2, ""},
	} {
		lost := promotion{group: 1, epoch: 7, from: from, to: from, end: 10, measured: true, lost: 20, counted: true, writes: tt.counted, history: "h", fork: 100, survived: true}
		seen := &tap{m: from, runs: []segment{{history: "h", from: 100, to: 120, writes: []streamWrite{{end: 110, writes: 1, ledger: []string{"ledger:1"}}, {end: 120, writes: 1, ledger: []string{"ledger:2"}}}}}}
		tr := &trial{rec: newRecorder(t.Output()), watch: newWatch(), losses: newLosses(), promotions: []promotion{lost}, taps: map[*member]*tap{from: seen}, load: &load{ledger: tt.entries}}
		tr.checkLedger(tr.lostParts())
		got := driver.Kind("")
		if len(tr.rec.findings) > 0 {
			got = tr.rec.findings[0].Kind
		}
		if got != tt.want || len(tr.rec.findings) > 1 {
			t.Errorf("%s: got %v, want %q", name, tr.rec.findings, tt.want)
		}
	}
}
