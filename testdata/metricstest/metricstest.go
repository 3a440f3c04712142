// Package metricstest reads Prometheus registries in tests.
package metricstest

import (
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil/promlint"
	dto "github.com/prometheus/client_model/go"
)

// Gather lints a registry's metrics and returns them by name and label values, which are separated by spaces.
func Gather(tb testing.TB, registry prometheus.Gatherer) map[string]*dto.Metric {
	tb.Helper()
	families, err := registry.Gather()
	if err != nil {
		tb.Fatal(err)
	}
	if problems, err := promlint.NewWithMetricFamilies(families).Lint(); err != nil || len(problems) > 0 {
		tb.Errorf("%v, %v", problems, err)
	}
	got := map[string]*dto.Metric{}
	for _, family := range families {
		if strings.HasSuffix(family.GetName(), "_total") != (family.GetType() == dto.MetricType_COUNTER) {
			tb.Errorf("%s is a %s", family.GetName(), family.GetType())
		}
		for _, m := range family.Metric {
			name := family.GetName()
			for _, label := range m.Label {
				name += " " + label.GetValue()
			}
			got[name] = m
		}
	}
	return got
}
