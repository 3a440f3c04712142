package telemetry

import (
	"bytes"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"codis/router"
)

// TestVariables checks that the standard OpenTelemetry variables set the endpoint, headers and service name.
func TestVariables(t *testing.T) {
	var mu sync.Mutex
	seen := map[string]string{}
	to := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, q *http.Request) {
		var body bytes.Buffer
		_, _ = body.ReadFrom(q.Body)
		mu.Lock()
		defer mu.Unlock()
		if strings.Contains(body.String(), "shop") {
			seen[q.URL.Path] = q.Header.Get("Api-Key")
		}
	}))
	defer to.Close()
	t.Setenv("OTEL_EXPORTER_OTLP_ENDPOINT", to.URL+"/base")
	t.Setenv("OTEL_EXPORTER_OTLP_HEADERS", "other=1, api-key=a%20b")
	t.Setenv("OTEL_SERVICE_NAME", "shop")
	c := Config{NodeID: "n1", Logger: slog.New(slog.DiscardHandler)}
	tracer, err := StartTraces(t.Context(), c)
	if err != nil {
		t.Fatal(err)
	}
	metrics := prometheus.NewRegistry()
	metrics.MustRegister(collectors.NewGoCollector())
	stop, err := StartMetrics(t.Context(), c, metrics)
	if err != nil {
		t.Fatal(err)
	}
	tracer.Trace(router.Trace{Command: "GET", Began: time.Now(), Ended: time.Now()})
	_ = tracer.Close(t.Context())
	_ = stop(t.Context())
	for _, path := range []string{"/base/v1/traces", "/base/v1/metrics"} {
		if seen[path] != "a b" {
			t.Errorf("%s got the header %q, of %v", path, seen[path], seen)
		}
	}
}

// TestUnresponsiveReceiver checks that a hung receiver blocks neither requests nor shutdown, and is logged.
func TestUnresponsiveReceiver(t *testing.T) {
	t.Parallel()
	over := make(chan struct{})
	to := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { <-over }))
	defer to.Close()
	defer close(over)
	var log bytes.Buffer
	tracer, err := StartTraces(t.Context(), Config{Endpoint: to.URL, Logger: slog.New(slog.NewTextHandler(&log, nil))})
	if err != nil {
		t.Fatal(err)
	}
	for range 5000 { // enough to overflow the queue
		tracer.Trace(router.Trace{Command: "GET", Began: time.Now(), Ended: time.Now()})
	}
	_ = tracer.Close(t.Context())
	if !strings.Contains(log.String(), "does not accept traces") {
		t.Errorf("log: %s", log.String())
	}
}
