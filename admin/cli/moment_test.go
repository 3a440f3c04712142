package cli

import (
	"strings"
	"testing"
	"time"
)

func TestParseMoment(t *testing.T) {
	t.Parallel()
	now := time.Date(2026, 3, 1, 15, 30, 0, 0, time.FixedZone("CET", 3600))
	for want, texts := range map[string][]string{
		"2026-03-01T14:02:10Z": {
			"2026-03-01T14:02:10Z", "2026-03-01t14:02:10z", "2026-03-01T15:02:10+01:00", "2026-03-01 09:02:10 -0500", "2026-03-01 14:02:10 UTC", `"2026-03-01 15:02:10"`,
			"2026/03/01  15:02:10", "15:02:10", "14:02:10Z", "1772373730", "@1772373730", "27m50s", "-1670s", "27 minutes, 50 secs ago",
		},
		"2026-03-01T14:02:10.25Z": {"2026-03-01T14:02:10.250Z", "1772373730250", "1772373730.25", "15:02:10,25"},
		"2026-02-28T14:31:00Z":    {"15:31", "2026-02-28 15:31"},
		"2026-02-28T23:00:00Z":    {"2026-03-01"},
		"2026-02-28T02:30:00Z":    {"1.5d", "1 day 12 hours", "36H"},
	} {
		for _, text := range texts {
			if at, err := parseMoment(text, now); err != nil || at.UTC().Format(time.RFC3339Nano) != want {
				t.Errorf("%q: got %v, %v, want %s", text, at.UTC(), err, want)
			}
		}
	}
	if at, err := parseMoment("1M ago", now); err == nil || !strings.Contains(err.Error(), "ambiguous") {
		t.Errorf("1M: got %v, %v", at, err)
	}
	for _, text := range []string{"", "10", "10ms", "1 month", "03/01/2026", "2026-02-30", "25:00", "2026-03-01 14:02 PST", "999999d", "20260301"} {
		if at, err := parseMoment(text, now); err == nil || !strings.Contains(err.Error(), "RFC 3339") {
			t.Errorf("%q: got %v, %v", text, at, err)
		}
	}
}
