package docs

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"codis/admin/internal/warning"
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

func TestAlertLinksHaveTargets(t *testing.T) {
	t.Parallel()
	rules, _ := os.ReadFile("../alerts/codis.yaml")
	var anchors []string
	for _, m := range regexp.MustCompile(`/docs/problems#([a-z-]+)`).FindAllSubmatch(rules, -1) {
		anchors = append(anchors, string(m[1]))
	}
	page, err := Pages()[slices.Index(order, "problems")].HTML()
	if err != nil || anchors == nil {
		t.Fatalf("found %d links: %v", len(anchors), err)
	}
	for _, section := range warning.Catalog() {
		for _, e := range section.Entries {
			anchors = append(anchors, e.Code)
		}
	}
	for _, anchor := range anchors {
		if n := strings.Count(page, ` id="`+anchor+`"`); n != 1 {
			t.Errorf("the problem reference has the anchor %s %d times", anchor, n)
		}
	}
}
