package admin

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/pprof"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

// HTTPConfig holds the data sources and handlers of the HTTP port.
type HTTPConfig struct {
	// Gatherer supplies /metrics.
	Gatherer prometheus.Gatherer
	// Ready reports whether the node can serve requests and, if not, why. It is called concurrently and must not block.
	Ready func() (ready bool, reason string)
	// ServersStarted is the additional condition of /readyz?servers. It returns the reason if it is not met, and may be nil.
	ServersStarted func() error
	// OKToStop serves /ok-to-stop; see Ops.OKToStop.
	OKToStop func(ctx context.Context, node string) error
	// Health returns the cluster's health; see Ops.Health.
	Health func(context.Context) string
	// API serves /api/ and enforces its own methods and limits. Page serves the dashboard on all unmatched paths.
	API, Page http.Handler
	// Pprof enables /debug/pprof.
	Pprof bool
}

// Limits for all endpoints except the API.
const (
	maxHTTPBody   = 64 << 10
	maxScrapes    = 4
	scrapeTimeout = 10 * time.Second
	plainText     = "text/plain; charset=utf-8"
)

// NewHTTP returns the handler for /healthz, /readyz, /ok-to-stop, /health.svg, /metrics, the API, the dashboard and, if enabled,
// /debug/pprof. All endpoints except the API accept only GET and HEAD.
func NewHTTP(cfg HTTPConfig) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/", cfg.Page)
	mux.HandleFunc("/healthz", text(http.StatusOK, "ok\n"))
	mux.HandleFunc("/readyz", func(w http.ResponseWriter, r *http.Request) {
		ready, reason := cfg.Ready()
		if ready && cfg.ServersStarted != nil && r.URL.Query().Has("servers") {
			if err := cfg.ServersStarted(); err != nil {
				ready, reason = false, err.Error()
			}
		}
		if !ready {
			text(http.StatusServiceUnavailable, "not ready: "+reason+"\n")(w, r)
			return
		}
		text(http.StatusOK, "ready\n")(w, r)
	})
	mux.HandleFunc("/ok-to-stop", func(w http.ResponseWriter, r *http.Request) {
		switch err := cfg.OKToStop(r.Context(), r.URL.Query().Get("node")); {
		case errors.Is(err, ErrNoSuchNode):
			text(http.StatusNotFound, err.Error()+"\n")(w, r)
		case err != nil:
			text(http.StatusServiceUnavailable, err.Error()+"\n")(w, r)
		default:
			text(http.StatusOK, "ok\n")(w, r)
		}
	})
	mux.HandleFunc("/health.svg", badge(cfg.Health))
	mux.Handle("/metrics", promhttp.HandlerFor(cfg.Gatherer, promhttp.HandlerOpts{
		MaxRequestsInFlight: maxScrapes,
		Timeout:             scrapeTimeout,
	}))
	if cfg.Pprof {
		mux.HandleFunc("/debug/pprof/", pprof.Index)
		mux.HandleFunc("/debug/pprof/cmdline", pprof.Cmdline)
		mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
		mux.HandleFunc("/debug/pprof/symbol", pprof.Symbol)
		mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
	}
	all := http.NewServeMux()
	all.Handle("/api/", cfg.API)
	all.Handle("/", readOnly(mux))
	return all
}

// readOnly rejects all methods except GET and HEAD, and limits the size of the request body.
func readOnly(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Content-Type-Options", "nosniff")
		w.Header().Set("Cache-Control", "no-store")
		if r.Method != http.MethodGet && r.Method != http.MethodHead {
			w.Header().Set("Allow", "GET, HEAD")
			text(http.StatusMethodNotAllowed, "only GET and HEAD are allowed here\n")(w, r)
			return
		}
		r.Body = http.MaxBytesReader(w, r.Body, maxHTTPBody)
		next.ServeHTTP(w, r)
	})
}

// text returns a handler that writes a fixed plain-text response.
func text(status int, body string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", plainText)
		w.WriteHeader(status)
		if r.Method != http.MethodHead {
			// A write error means that the client has disconnected.
			_, _ = io.WriteString(w, body)
		}
	}
}

// Limits of the HTTP server. The write timeout allows for the slowest response, a one-minute pprof profile.
const (
	httpReadHeaderTimeout = 5 * time.Second
	httpReadTimeout       = 15 * time.Second
	httpWriteTimeout      = 90 * time.Second
	httpIdleTimeout       = 2 * time.Minute
	httpMaxHeaderBytes    = 16 << 10
)

// HTTPServer is a running HTTP listener. It owns the accept goroutine.
type HTTPServer struct {
	server *http.Server
	addr   net.Addr
	done   chan struct{}
	// err is the error that stopped the accept loop. It is valid after done is closed.
	err error
}

// StartHTTP serves h on ln and takes ownership of ln. A listener failure is logged immediately, because Close may be called much
// later.
func StartHTTP(ln net.Listener, h http.Handler, logger *slog.Logger) *HTTPServer {
	logger = logger.With("component", "http")
	s := &HTTPServer{
		server: &http.Server{
			Handler:           h,
			ReadHeaderTimeout: httpReadHeaderTimeout,
			ReadTimeout:       httpReadTimeout,
			WriteTimeout:      httpWriteTimeout,
			IdleTimeout:       httpIdleTimeout,
			MaxHeaderBytes:    httpMaxHeaderBytes,
			ErrorLog:          slog.NewLogLogger(logger.Handler(), slog.LevelDebug),
		},
		addr: ln.Addr(),
		done: make(chan struct{}),
	}
	go s.accept(ln, logger) // Close stops this goroutine and waits for it
	return s
}

// accept runs until the listener is closed.
func (s *HTTPServer) accept(ln net.Listener, logger *slog.Logger) {
	defer close(s.done)
	err := s.server.Serve(ln)
	if errors.Is(err, http.ErrServerClosed) {
		return
	}
	s.err = fmt.Errorf("http listener %s: %w", s.addr, err)
	logger.Error("listener stopped", "addr", s.addr.String(), "error", err)
}

// Close stops accepting connections, waits for requests in flight until ctx is done, and then aborts them. It is idempotent, and
// returns after the accept goroutine has exited.
func (s *HTTPServer) Close(ctx context.Context) error {
	err := s.server.Shutdown(ctx)
	if err != nil {
		err = errors.Join(fmt.Errorf("http listener %s: shut down: %w", s.addr, err), s.server.Close())
	}
	<-s.done
	return errors.Join(err, s.err)
}
