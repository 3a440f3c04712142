// Package api serves the admin operations over HTTP: every CODIS.* command as JSON under /api/v1, login sessions, and live updates
// as server-sent events.
//
// Each request is converted into one command, which admin.Ops runs as it does for RESP, so both protocols share their grammar,
// validation and history. This package adds routes, request bodies, status codes, problem details (RFC 9457), sessions and limits.
// Package admin/node mounts it, and the dashboard is its client.
package api

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"codis/raftstore/topology"
	"codis/router"
	"codis/router/acl"
	"codis/router/password"
)

// Ops runs admin operations. Its methods must be safe for concurrent use. Unless noted otherwise, they may block on the network
// until their context is done.
type Ops interface {
	// JSON runs a CODIS.* command if the caller's role allows it, and returns its result or a *topology.Error.
	JSON(ctx context.Context, who acl.Caller, args ...string) (json.RawMessage, error)
	// User returns a cluster user, or nil if it does not exist. It does not block.
	User(name string) *acl.User
	// Subscribe returns a channel that is signalled after each topology change, and a function that cancels the subscription. It
	// does not block.
	Subscribe() (changed <-chan struct{}, end func())
	// KnownHost reports whether any node advertises the host name. It does not block.
	KnownHost(host string) bool
}

// Config holds the dependencies of the API.
type Config struct {
	Ops Ops
	// NodeID and Version are returned by GET /session, which needs no login.
	NodeID, Version string
	// Password grants a session with the admin role. If it is empty, anyone may read and local requests may make changes.
	Password string
	// Servers returns the latest metrics of the Redis servers. It may be nil, and must not block.
	Servers func() []ServerFigures
	// Clients lists the connections of all nodes, and State returns the topology for the key inspector. Either may be nil.
	Clients func(context.Context, router.ClientFilter) Clients
	State   func() *topology.State
	// UsersConfirmed reports whether Ops.User is known to be up to date. It must not block. If it is nil, users are always
	// confirmed.
	UsersConfirmed func() bool
	// SeriesFile is the path of the file that keeps the charts' metrics across restarts. If it is "", they are not saved.
	SeriesFile string
	Logger     *slog.Logger
}

// API serves /api/v1. It owns the goroutines of live updates.
type API struct {
	cfg      Config
	log      *slog.Logger
	mux      *http.ServeMux
	sessions *sessions
	attempts attempts
	failures password.Failures
	hub      *hub
	document func() []byte
	series   series
	password atomic.Pointer[passwords] // initially cfg.Password
	checker  password.Checker
	// streams is a semaphore that limits the number of event streams.
	streams chan struct{}
	// ctx is cancelled by Close.
	ctx     context.Context
	stop    context.CancelFunc
	running sync.WaitGroup
}

// Prefix is the path prefix of all API routes.
const Prefix = "/api/v1"

// New starts the API. Close must be called.
func New(cfg Config) (*API, error) {
	switch {
	case cfg.Ops == nil:
		return nil, errors.New("api config: Ops is missing")
	case cfg.Logger == nil:
		return nil, errors.New("api config: Logger is missing")
	}
	a := &API{cfg: cfg, log: cfg.Logger.With("component", "api"), sessions: newSessions(time.Now), attempts: attempts{hosts: map[string]bool{}}, hub: newHub(cfg.Ops), document: sync.OnceValue(describe),
		series: newSeries(), streams: make(chan struct{}, maxStreams)}
	a.password.Store(&passwords{current: cfg.Password})
	a.mux = a.newMux(routes())
	a.ctx, a.stop = context.WithCancel(context.Background())
	if err := a.series.load(cfg.SeriesFile, time.Now()); err != nil {
		a.log.Warn("cannot load the charts; they start empty", "file", cfg.SeriesFile, "error", err)
	}
	// Close cancels both goroutines and waits for them.
	a.running.Go(func() { a.hub.run(a.ctx) })
	a.running.Go(func() { a.series.run(a.ctx, cfg) })
	return a, nil
}

// passwords holds the node's password, and during a rotation its predecessor.
type passwords struct{ current, old string }

// SetPassword changes the password. If it differs from the current one, all sessions are closed.
func (a *API) SetPassword(password string) { a.SetPasswords(password, "") }

// SetPasswords is like SetPassword, but also accepts an old password. Sessions stay open if no password has become invalid for them.
func (a *API) SetPasswords(current, old string) {
	was := a.password.Swap(&passwords{current, old})
	a.sessions.endIf(func(s *session) bool {
		if s.user != "" { // a cluster user's session ends only with an abrupt change, such as after a leak
			return was.current != current && was.current != old
		}
		return s.credentials != acl.Hash(current) && s.credentials != acl.Hash(old)
	})
}

// OldPasswordUsage returns the use of the old password.
func (a *API) OldPasswordUsage() password.Usage {
	old := a.password.Load().old
	usage := a.checker.Usage(old)
	usage.Connections = a.sessions.count(acl.Hash(old))
	return usage
}

// Close stops all event streams and cancels changes in progress. It is idempotent.
func (a *API) Close() {
	a.stop()
	a.running.Wait()
}

// ServeHTTP implements http.Handler.
func (a *API) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Cache-Control", "no-store")
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("Content-Security-Policy", "default-src 'none'; frame-ancestors 'none'")
	a.mux.ServeHTTP(w, r)
}

// writeJSON writes a response whose body is already encoded.
func writeJSON(w http.ResponseWriter, status int, body []byte) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	// A write error means that the client has disconnected.
	_, _ = w.Write(append(body, '\n'))
}
