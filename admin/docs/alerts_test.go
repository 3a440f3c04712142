package docs

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// TestAlertPages checks that every Prometheus alert names an existing manual page.
func TestAlertPages(t *testing.T) {
	t.Parallel()
	rules, err := os.ReadFile("../alerts/codis.yaml")
	alerts := strings.Split(string(rules), "- alert: ")[1:]
	if err != nil || len(alerts) == 0 {
		t.Fatalf("found no alerts: %v", err)
	}
	page := regexp.MustCompile(`docs: codis docs (\w+)\n`)
	for _, alert := range alerts {
		if m := page.FindStringSubmatch(alert); m == nil || !slices.Contains(order, m[1]) {
			t.Errorf("%s names no manual page", strings.Fields(alert)[0])
		}
	}
}
