package warning

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"codis/migrate/probe"
	"codis/router/resp/resptest"
)

var update = flag.Bool("update", false, "rewrite problems.md")

const manualIntro = `# Problem reference

~codis info~, the dashboard and ~GET /api/v1/overview~ report each problem with one of the codes below. Codes are stable, so alerts and
scripts can match them. This page is generated from the catalog of codes.

## Format

~~~json
{"level": "degraded", "code": "server-down", "subject": {"kind": "server", "id": "10.0.0.2:6379"}, "group": 1,
 "cause": "the replica of group 1, 10.0.0.2:6379, is down (connection refused)",
 "evidence": ["if 10.0.0.1:6379 fails now, no failover is possible"],
 "remedy": {"advice": "restart the server, or attach a replacement",
   "alternatives": [{"condition": "if it is permanently lost", "commands": [["CODIS.GROUP", "DETACH", "1", "10.0.0.2:6379", "FORCE"]]}]}}
~~~

| field | content |
|---|---|
| ~level~ | ~notice~, ~degraded~, ~critical~ or ~down~. The most severe level is the cluster's health; notices do not affect it |
| ~subject~ | The cluster, or a node, group, server or job |
| ~remedy.advice~ | What to do, including any action on a machine |
| ~remedy.commands~ | Complete admin commands that are safe to run now, in order. They lose no data |
| ~remedy.alternatives~ | Commands to run only if their ~condition~ holds, which the cluster cannot check. The condition states any data loss |
| ~machine~ | The unreachable machine that causes the problem, with its ~host~. The CLI and the dashboard show all such problems as one |
| ~caused_by~ | The ~code~ and ~subject~ of the problem that causes this one. The CLI and the dashboard show it under that problem |
| ~text~ | The cause, evidence and remedy as one sentence. A leader of an older version reports only this, ~level~, ~code~ and ~machine~ |

A replica that is out of sync because of a scale, rolling restart, drain or switchover is reported as a notice.
`

// TestManualHasAllProblems generates problems.md from the catalog.
func TestManualHasAllProblems(t *testing.T) {
	page := strings.ReplaceAll(manualIntro, "~", "`")
	for _, section := range Catalog() {
		page += fmt.Sprintf("\n## %s\n\n| code | meaning | remedy |\n|---|---|---|\n", section.Title)
		for _, e := range section.Entries {
			remedy := e.Remedy
			if e.Managed != "" {
				remedy = fmt.Sprintf("**External:** %s. **Managed:** %s", e.Remedy, e.Managed)
			}
			page += fmt.Sprintf("| `%s` | %s | %s |\n", e.Code, e.Meaning, remedy)
		}
	}
	const file = "../../docs/problems.md"
	if *update {
		if err := os.WriteFile(file, []byte(page), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := os.ReadFile(file); err != nil || string(got) != page {
		t.Errorf("%s is out of date (%v); run this test with -update", file, err)
	}
}

// TestCatalogHasEveryCode finds the codes in the packages that raise problems.
func TestCatalogHasEveryCode(t *testing.T) {
	raised := regexp.MustCompile(`(?:\b[cC]ode: +|\.Code(?:, [\w.]+)* = (?:Level\w+, )?|\b(?:alarm|notice|wait)\()"([a-z][a-z-]*[a-z])"`)
	codes := map[string]string{}
	for state := probe.StateUnknown; state <= probe.StateHung; state++ {
		if Unusable(state) {
			codes["server-"+state.String()] = "groups.go"
		}
	}
	for code := range troubleAdvice {
		codes[code] = "troubles.go"
	}
	for _, pattern := range []string{"*.go", "../../*.go", "../../fleet/*.go", "../../../migrate/failover/*.go", "../../../migrate/failover/*/*.go"} {
		files, _ := filepath.Glob(pattern)
		for _, file := range files {
			if strings.HasSuffix(file, "_test.go") || file == "catalog.go" {
				continue
			}
			source := resptest.ReadFile(t, file)
			for _, m := range raised.FindAllSubmatch(source, -1) {
				codes[string(m[1])] = file
			}
		}
	}
	for code, file := range codes {
		if e, ok := Lookup(code); !ok || e.Meaning == "" || e.Remedy == "" {
			t.Errorf("%s raises %s, which the catalog does not document", file, code)
		}
	}
	for _, section := range Catalog() {
		for _, e := range section.Entries {
			if codes[e.Code] == "" {
				t.Errorf("the catalog documents %s, which nothing raises", e.Code)
			}
		}
	}
	if len(codes) < 55 {
		t.Errorf("found only %d codes: the pattern no longer matches how they are raised", len(codes))
	}
}
