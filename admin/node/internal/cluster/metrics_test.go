package cluster_test

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus/testutil/promlint"
	dto "github.com/prometheus/client_model/go"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

const (
	alertsFile  = nodetest.Root + "admin/alerts/codis.yaml"
	grafanaFile = nodetest.Root + "admin/grafana/codis.json"
)

// TestGrafanaAndAlertsUseExistingMetrics checks every dashboard and alert expression against the metrics of a cluster that has seen
// traffic, errors, a replica and a migration. A misspelled name or label would show no data and never fire.
func TestGrafanaAndAlertsUseExistingMetrics(t *testing.T) {
	t.Parallel()
	c := nodetest.NewClusterWithAllMetrics(t)
	var exported map[string]*dto.MetricFamily
	nodetest.WaitFor(t, "the lag of the replica", func() error {
		if exported = nodetest.Families(t, c.Nodes[0]); exported["codis_server_lag_bytes"] == nil {
			return fmt.Errorf("there is none yet")
		}
		return nil
	})
	if problems, err := promlint.NewWithMetricFamilies(nodetest.CodisFamilies(exported)).Lint(); err != nil || len(problems) > 0 {
		t.Errorf("%v, %v", problems, err)
	}
	alerts, err := os.ReadFile(alertsFile)
	nodetest.Must(t, err)
	exprs := append(grafanaExpressions(t), string(alerts))
	used := map[string]bool{}
	for _, expr := range exprs {
		for _, m := range metricUse.FindAllStringSubmatch(expr, -1) {
			checkUse(t, exported, m[1], m[2])
			used[m[1]] = true
		}
	}
	if len(used) < 60 {
		t.Errorf("only %d metrics were found in the dashboard and alerts", len(used))
	}
	for _, n := range c.Nodes {
		nodetest.WaitFor(t, "the health and the problems", func() error {
			_, text := nodetest.Get(t, "http://"+n.Config.HTTPAddr+"/metrics")
			for _, want := range []string{
				"codis_health 1",
				`codis_problem{caused_by="",code="standby-incomplete",group="",level="degraded",node_id="",server=""} 1`,
				`codis_problem{caused_by="",code="no-replica",group="2",level="notice",node_id="",server=""} 1`,
				fmt.Sprintf(`codis_node_info{node_id=%q,url="http://%s"} 1`, n.Store().ID(), n.Config.HTTPAddr),
			} {
				if !strings.Contains(text, "\n"+want+"\n") {
					return fmt.Errorf("%s lacks %s", n.Store().ID(), want)
				}
			}
			return nil
		})
	}
}

// metricUse matches a metric name and its label matchers, and matcherUse matches one label name.
var (
	metricUse  = regexp.MustCompile(`\b((?:codis|go|process)_[a-z0-9_]+)(?:\{([^}]*)\})?`)
	matcherUse = regexp.MustCompile(`([a-z_]+)\s*(?:=~|!~|!=|=)`)
)

// checkUse reports a metric or label that an expression uses but the node does not export.
func checkUse(t *testing.T, exported map[string]*dto.MetricFamily, name, matchers string) {
	t.Helper()
	family := exported[name]
	for _, suffix := range []string{"_bucket", "_sum", "_count"} {
		if base, cut := strings.CutSuffix(name, suffix); cut && family == nil {
			if family = exported[base]; family != nil && family.GetType() != dto.MetricType_HISTOGRAM {
				t.Errorf("%s is not a histogram", base)
			}
		}
	}
	if family == nil {
		t.Errorf("there is no metric %s", name)
		return
	}
	for _, m := range matcherUse.FindAllStringSubmatch(matchers, -1) {
		label := m[1]
		if label == "job" || label == "instance" { // added by Prometheus
			continue
		}
		has := func(l *dto.LabelPair) bool { return l.GetName() == label }
		if !slices.ContainsFunc(family.Metric[0].Label, has) {
			t.Errorf("%s has no label %s", name, label)
		}
	}
}

// grafanaExpressions returns all queries of the Grafana dashboard, with its variables substituted.
func grafanaExpressions(t *testing.T) (exprs []string) {
	t.Helper()
	text, err := os.ReadFile(grafanaFile)
	nodetest.Must(t, err)
	var board any
	if err := json.Unmarshal(text, &board); err != nil {
		t.Fatalf("%s: %v", grafanaFile, err)
	}
	fill := strings.NewReplacer("$__rate_interval", "1m", "$cluster", "codis", "$node", ".*")
	var walk func(any)
	walk = func(v any) {
		switch v := v.(type) {
		case []any:
			for _, e := range v {
				walk(e)
			}
		case map[string]any:
			for key, e := range v {
				if expr, is := e.(string); is && key == "expr" {
					exprs = append(exprs, fill.Replace(expr))
				}
				walk(e)
			}
		}
	}
	walk(board)
	if len(exprs) < 70 {
		t.Errorf("only %d expressions are in the dashboard", len(exprs))
	}
	return exprs
}

func TestGrafanaExpressionsParse(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	var rules strings.Builder
	rules.WriteString("groups:\n  - name: board\n    rules:\n")
	for i, expr := range grafanaExpressions(t) {
		quoted, err := json.Marshal(expr) // JSON is valid YAML
		nodetest.Must(t, err)
		fmt.Fprintf(&rules, "      - {record: board:%d, expr: %s}\n", i, quoted)
	}
	path := filepath.Join(t.TempDir(), "board.yaml")
	nodetest.Must(t, os.WriteFile(path, []byte(rules.String()), 0o600))
	promtool(t, "check", "rules", path)
}

// seriesOfTest matches the input series in the alert rules' unit tests.
var seriesOfTest = regexp.MustCompile(`- \{series: '([^']+)', values: '([^']+)'\}`)

// TestOnlyClusterDownFiresWithoutNodes checks that exactly one alert fires when all series have ended, whatever was wrong before.
func TestOnlyClusterDownFiresWithoutNodes(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	tests, err := os.ReadFile(strings.TrimSuffix(alertsFile, ".yaml") + "_test.yaml")
	nodetest.Must(t, err)
	rules, err := filepath.Abs(alertsFile)
	nodetest.Must(t, err)
	var text strings.Builder
	fmt.Fprintf(&text, "rule_files: [%s]\nevaluation_interval: 1m\ntests:\n  - name: gone\n    interval: 15s\n    input_series:\n", rules)
	seen := map[string]bool{}
	for _, m := range seriesOfTest.FindAllStringSubmatch(string(tests), -1) {
		if !seen[m[1]] && strings.Contains(m[1], `job="c"`) && !strings.HasPrefix(m[1], "up{") {
			seen[m[1]] = true
			fmt.Fprintf(&text, "      - {series: '%s', values: '%s stale'}\n", m[1], strings.TrimSuffix(m[2], " stale"))
		}
	}
	text.WriteString(`      - {series: 'up{job="c",instance="n1"}', values: '0x200'}
    promql_expr_test:
      - eval_time: 45m
        expr: ALERTS{alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisClusterDown",alertstate="firing",job="c",severity="critical"}', value: 1}
`)
	path := filepath.Join(t.TempDir(), "gone.yaml")
	nodetest.Must(t, os.WriteFile(path, []byte(text.String()), 0o600))
	promtool(t, "test", "rules", path)
}

// TestAlertRules validates the rules and runs their unit tests. Every rule must have a test, a severity, a summary, a description
// and a runbook.
func TestAlertRules(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	promtool(t, "check", "rules", alertsFile)
	promtool(t, "test", "rules", strings.TrimSuffix(alertsFile, ".yaml")+"_test.yaml")
	rules, err := os.ReadFile(alertsFile)
	nodetest.Must(t, err)
	tests, err := os.ReadFile(strings.TrimSuffix(alertsFile, ".yaml") + "_test.yaml")
	nodetest.Must(t, err)
	for i, rule := range strings.Split(string(rules), "- alert: ")[1:] {
		name, _, _ := strings.Cut(rule, "\n")
		if !strings.Contains(string(tests), fmt.Sprintf("- name: %s\n", name)) {
			t.Errorf("rule %d, %s, has no test", i, name)
		}
		for _, field := range []string{"labels: {severity: ", "summary: ", "description: ", "runbook: "} {
			if strings.Count(rule, field) != 1 {
				t.Errorf("rule %s does not have exactly one %q", name, field)
			}
		}
	}
}

// promtool runs the Prometheus tool of that name and requires it to succeed.
func promtool(t *testing.T, args ...string) {
	t.Helper()
	path, err := exec.LookPath("promtool")
	if err != nil {
		t.Fatal("promtool is missing: run make test-deps")
	}
	if out, err := exec.CommandContext(t.Context(), path, args...).CombinedOutput(); err != nil {
		t.Errorf("promtool %s: %v\n%s", strings.Join(args, " "), err, out)
	}
}
