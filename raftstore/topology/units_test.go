package topology

import (
	"strings"
	"testing"
)

func TestUnitsAreConvertedForOlderNodes(t *testing.T) {
	for name, values := range map[string]map[string]string{
		"kept-copy-max-bytes": {"8GiB": "8gb", "1tb": "1024gb", "1.5 GB": "1536mb", "512Mi": "512mb", "1t": "976562500kb", "64mb": "64mb", "1k": "1k", "8gigs": "", "-1GiB": "", "99999999tb": ""},
		"kept-copy-max-age":   {"7d": "168h", "1D12H": "36h", "1d90m": "25h30m0s", "0.5d": "12h", "2w": "336h", "90 s": "90s", "5m": "5m", "7": "", "7days": "", "1y": ""},
	} {
		d, _ := FindSetting(name)
		for value, want := range values {
			got := d.Normal(value)
			err := CheckSetting(name, got)
			if want != "" && (got != want || err != nil) || want == "" && (err == nil || !strings.Contains(err.Error(), "such as")) {
				t.Errorf("%s: got %s, %v; want %q", value, got, err, want)
			}
			if got != value && CheckSetting(name, value) == nil {
				t.Errorf("the state machine accepts %s, which older nodes refuse", value)
			}
		}
	}
}
