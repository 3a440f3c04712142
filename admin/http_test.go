package admin

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"time"

	"codis/router/resp/resptest"

	"github.com/prometheus/client_golang/prometheus"
)

// startHTTP serves cfg on a free port and returns the base URL.
func startHTTP(t *testing.T, cfg HTTPConfig) string {
	t.Helper()
	if cfg.Gatherer == nil {
		cfg.Gatherer = prometheus.NewRegistry()
	}
	cfg.API, cfg.Page = text(http.StatusOK, "the API\n"), text(http.StatusNotFound, "the page\n")
	ln := resptest.Listen(t, "tcp", "127.0.0.1:0")
	s := StartHTTP(ln, NewHTTP(cfg), slog.New(slog.NewTextHandler(io.Discard, nil)))
	t.Cleanup(func() {
		http.DefaultClient.CloseIdleConnections()
		// t.Context is already cancelled here. Call Close twice to check that it is idempotent.
		for range 2 {
			ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
			defer cancel()
			if err := s.Close(ctx); err != nil {
				t.Errorf("close: %v", err)
			}
		}
	})
	return "http://" + s.addr.String()
}

func TestHTTP(t *testing.T) {
	registry := prometheus.NewRegistry()
	registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "codis_test"}, func() float64 { return 7 }))
	ready := startHTTP(t, HTTPConfig{Gatherer: registry, Ready: func() (bool, string) { return true, "" },
		ServersStarted: func() error { return io.EOF }})
	waiting := startHTTP(t, HTTPConfig{Ready: func() (bool, string) { return false, "no table yet" }, Pprof: true,
		Health: func(context.Context) string { return "critical" }})
	tests := []struct {
		name, method, url string
		status            int
		body              string
	}{
		{"alive", "GET", ready + "/healthz", 200, "ok\n"},
		{"alive though not ready", "GET", waiting + "/healthz", 200, "ok\n"},
		{"ready", "GET", ready + "/readyz", 200, "ready\n"},
		{"servers not started", "GET", ready + "/readyz?servers", 503, "not ready: EOF\n"},
		{"not ready", "GET", waiting + "/readyz", 503, "not ready: no table yet\n"},
		{"the cluster's health", "GET", waiting + "/health.svg", 200, `width="92" height="20" role="img" aria-label="critical"`},
		{"metrics", "GET", ready + "/metrics", 200, "codis_test 7\n"},
		{"the API", "POST", ready + "/api/v1/groups", 200, "the API\n"},
		{"all else", "GET", ready + "/nothing", 404, "the page\n"},
		{"head", "HEAD", ready + "/healthz", 200, ""},
		{"post", "POST", ready + "/readyz", 405, "only GET and HEAD"},
		{"delete", "DELETE", ready + "/nothing", 405, "only GET and HEAD"},
		{"pprof is off", "GET", ready + "/debug/pprof/", 404, "the page"},
		{"pprof is on", "GET", waiting + "/debug/pprof/", 200, "goroutine"},
		{"header too large", "GET", ready + "/healthz?" + strings.Repeat("x", 64<<10), 431, ""},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			req, err := http.NewRequestWithContext(t.Context(), tt.method, tt.url, nil)
			if err != nil {
				t.Fatal(err)
			}
			res, err := http.DefaultClient.Do(req)
			if err != nil {
				t.Fatal(err)
			}
			defer res.Body.Close()
			body, _ := io.ReadAll(res.Body)
			if res.StatusCode != tt.status || !strings.Contains(string(body), tt.body) {
				t.Errorf("got %d %q, want %d %q", res.StatusCode, body, tt.status, tt.body)
			}
			if res.StatusCode == 404 && res.Header.Get("Content-Type") != plainText {
				t.Errorf("content type %q", res.Header.Get("Content-Type"))
			}
		})
	}
}

func TestHTTPCloseAbortsHungRequests(t *testing.T) {
	ln := resptest.Listen(t, "tcp", "127.0.0.1:0")
	entered := make(chan struct{})
	s := StartHTTP(ln, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		close(entered)
		<-r.Context().Done()
	}), slog.New(slog.NewTextHandler(io.Discard, nil)))
	conn := resptest.Dial(t, "tcp", ln.Addr().String())
	if _, err := io.WriteString(conn, "GET / HTTP/1.1\r\nHost: x\r\n\r\n"); err != nil {
		t.Fatal(err)
	}
	<-entered
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if err := s.Close(ctx); err == nil {
		t.Error("no error though a request was cut")
	}
}
