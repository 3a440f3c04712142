package cluster_test

import (
	"bytes"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"testing"

	metrics "go.opentelemetry.io/proto/slim/otlp/collector/metrics/v1"
	common "go.opentelemetry.io/proto/slim/otlp/common/v1"
	traces "go.opentelemetry.io/proto/slim/otlp/trace/v1"
	"google.golang.org/protobuf/proto"

	"codis/admin/config"
	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

// receiver stores the OTLP messages that a node sends.
type receiver struct {
	*httptest.Server
	mu     sync.Mutex
	bodies map[string][]byte // by path; concatenated protobuf messages decode as one
}

func newReceiver(t *testing.T) *receiver {
	r := &receiver{bodies: map[string][]byte{}}
	r.Server = httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, q *http.Request) {
		body, err := io.ReadAll(q.Body)
		if err != nil || q.Header.Get("Content-Type") != "application/x-protobuf" {
			t.Errorf("%s with %q: %v", q.URL, q.Header, err)
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		r.bodies[q.URL.Path] = append(r.bodies[q.URL.Path], body...)
	}))
	t.Cleanup(r.Close)
	return r
}

// read decodes everything received on a path.
func (r *receiver) read(t *testing.T, path string, into proto.Message) {
	t.Helper()
	r.mu.Lock()
	defer r.mu.Unlock()
	if err := proto.Unmarshal(r.bodies[path], into); err != nil {
		t.Fatalf("%s: %v", path, err)
	}
}

func attribute(t *testing.T, of []*common.KeyValue, name string) string {
	t.Helper()
	i := slices.IndexFunc(of, func(a *common.KeyValue) bool { return a.Key == name })
	if i < 0 {
		t.Errorf("no attribute %s among %v", name, of)
		return ""
	}
	return of[i].Value.GetStringValue()
}

// TestOpenTelemetry checks that an OTLP receiver gets the node's metrics, and traces that break down request latency without
// containing keys or values.
func TestOpenTelemetry(t *testing.T) {
	t.Parallel()
	to := newReceiver(t)
	server := resptest.StartRedis(t)
	cfg := nodetest.NewConfig(t)
	cfg.ID, cfg.OTLP = "n1", config.OTLP{Endpoint: to.URL, TraceSample: 1}
	c := nodetest.NewClusterOf(t, cfg)
	nodetest.Do(t, c.Addr(0), "CODIS.GROUP", "ADD", "1", server.Addr)
	nodetest.Do(t, c.Addr(0), "CODIS.ASSIGN", "AUTO")
	nodetest.Do(t, c.Addr(0), "SET", "my-key", "my-value")
	if _, err := nodetest.Try(t, c.Addr(0), "INCR", "my-key"); err == nil {
		t.Fatal("INCR of a non-integer succeeded")
	}
	c.Stop(0) // flushes the exporters

	var exported metrics.ExportMetricsServiceRequest
	to.read(t, "/v1/metrics", &exported)
	found := false
	for _, r := range exported.ResourceMetrics {
		if name, id := attribute(t, r.Resource.Attributes, "service.name"), attribute(t, r.Resource.Attributes, "service.instance.id"); name != "codis" || id != "n1" {
			t.Errorf("metrics of %q, %q", name, id)
		}
		for _, scope := range r.ScopeMetrics {
			for _, m := range scope.Metrics {
				if m.Name == "codis_requests_total" {
					for _, p := range m.GetSum().DataPoints {
						found = found || attribute(t, p.Attributes, "family") == "string" && p.GetAsDouble() >= 2
					}
				}
			}
		}
	}
	if !found {
		t.Error("codis_requests_total does not have the two requests")
	}

	var sample traces.TracesData
	to.read(t, "/v1/traces", &sample)
	spans := map[string]*traces.Span{}
	for _, r := range sample.ResourceSpans {
		for _, scope := range r.ScopeSpans {
			for _, s := range scope.Spans {
				spans[s.Name+" of "+string(s.ParentSpanId)] = s
			}
		}
	}
	for name, failure := range map[string]string{"SET": "", "INCR": "ERR"} {
		whole := spans[name+" of "]
		if whole == nil {
			t.Errorf("no trace of %s", name)
			continue
		}
		if whole.Status.GetMessage() != failure {
			t.Errorf("%s has the status %v, want %q", name, whole.Status, failure)
		}
		at := whole.StartTimeUnixNano
		for _, part := range []string{"queue", "server", "reply"} {
			span := spans[part+" of "+string(whole.SpanId)]
			if span == nil || span.StartTimeUnixNano != at || span.EndTimeUnixNano < at {
				t.Fatalf("%s: the span %s is %v, want one from %d on", name, part, span, at)
			}
			at = span.EndTimeUnixNano
			if part == "server" && attribute(t, span.Attributes, "server.address") != "127.0.0.1" {
				t.Errorf("%s: %v", name, span)
			}
		}
		if at != whole.EndTimeUnixNano {
			t.Errorf("%s ends at %d, its last part at %d", name, whole.EndTimeUnixNano, at)
		}
	}
	for path, body := range to.bodies {
		if bytes.Contains(body, []byte("my-key")) || bytes.Contains(body, []byte("my-value")) {
			t.Errorf("%s has keys or values", path)
		}
	}
}
