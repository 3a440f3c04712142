// Package api is the HTTP skin of the operations: every CODIS.* command as JSON under
// /api/v1, sessions for people and programs, and live updates as server-sent events.
//
// A request becomes the words of one command, and admin.Ops runs these as it does for
// RESP. So both have one grammar, one set of checks and one history. This package adds
// what belongs to HTTP: routes, bodies, status codes, problems (RFC 9457), sessions and
// limits. admin/node mounts it, and the web page is its client.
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

// Ops is the set of operations. Its methods are called by any number of goroutines at a
// time. They block on the network until their context ends, unless they say otherwise.
type Ops interface {
	// JSON runs one CODIS.* command, if the caller's role allows it, and returns its answer, or a
	// *topology.Error.
	JSON(ctx context.Context, who acl.Caller, words ...string) (json.RawMessage, error)
	// User returns a user of the cluster, nil if there is none. It does not block.
	User(name string) *acl.User
	// Subscribe returns a channel that gets a value after the table has changed, and a
	// function that ends the subscription. It does not block.
	Subscribe() (changed <-chan struct{}, end func())
	// KnownHost says whether a node of the cluster advertises this host name. It does not
	// block.
	KnownHost(host string) bool
}

// Config holds what the API stands on.
type Config struct {
	Ops Ops
	// NodeID and Version are told to everyone who asks for a session.
	NodeID, Version string
	// Password opens a session that may do everything. When it is empty, everyone may read, and this machine may
	// also change.
	Password string
	// Servers returns what the redis-servers have said of themselves. It must not block; nil means that nobody knows.
	Servers func() []ServerFigures
	// Clients lists the connections of all nodes, and State returns the topology for the key inspector. Either may be nil.
	Clients func(context.Context, router.ClientFilter) Clients
	State   func() *topology.State
	// UsersConfirmed reports whether the node may rely on Ops.User. It must not block; nil means always.
	UsersConfirmed func() bool
	Logger         *slog.Logger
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
	password atomic.Pointer[string] // begins as that of cfg
	// streams holds one value for each client that gets events. Its capacity is their limit.
	streams chan struct{}
	// ctx ends with Close.
	ctx     context.Context
	stop    context.CancelFunc
	running sync.WaitGroup
}

// Prefix is where the API is.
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
	a.password.Store(&cfg.Password)
	a.mux = a.newMux(routes())
	a.ctx, a.stop = context.WithCancel(context.Background())
	// Both end with ctx, and Close waits for them.
	a.running.Go(func() { a.hub.run(a.ctx) })
	a.running.Go(func() { a.series.run(a.ctx, cfg) })
	return a, nil
}

// SetPassword changes the password. Sessions that were opened with another one end.
func (a *API) SetPassword(password string) {
	if *a.password.Swap(&password) != password {
		a.sessions.endAll()
	}
}

// Close ends all live updates with their requests, and cancels changes under way. It may
// be called again.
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

// writeJSON answers with a body that is JSON already.
func writeJSON(w http.ResponseWriter, status int, body []byte) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	// The only possible error is that the client has gone.
	_, _ = w.Write(append(body, '\n'))
}
