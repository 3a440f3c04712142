package api

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"codis/router/acl"
)

// fakeOps records commands and returns scripted results. The tests in admin/node use the real operations.
type fakeOps struct {
	mu       sync.Mutex
	commands []string
	callers  []string
	users    map[string]string // ACL rules by user name
	results  map[string]string // by command; the default is {"notes":[]}
	err      error
	watchers map[chan struct{}]bool
}

func newFakeOps() *fakeOps {
	return &fakeOps{results: map[string]string{"CODIS.GROUPS": `[{"id":1},{"id":4}]`}, watchers: map[chan struct{}]bool{}}
}

func (o *fakeOps) User(name string) *acl.User {
	user, err := acl.Parse(name, o.users[name])
	if err != nil || o.users[name] == "" {
		return nil
	}
	return user
}

func (o *fakeOps) JSON(ctx context.Context, who acl.Caller, args ...string) (json.RawMessage, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	command := strings.Join(args, " ")
	if caller := who.Name; caller != "events" && caller != "series" {
		o.commands = append(o.commands, command)
		o.callers = append(o.callers, caller)
	}
	if o.err != nil {
		return nil, o.err
	}
	if text, ok := o.results[command]; ok {
		return json.RawMessage(text), nil
	}
	return json.RawMessage(`{"notes":[]}`), nil
}

func (o *fakeOps) Subscribe() (<-chan struct{}, func()) {
	o.mu.Lock()
	defer o.mu.Unlock()
	changed := make(chan struct{}, 1)
	o.watchers[changed] = true
	return changed, func() {
		o.mu.Lock()
		defer o.mu.Unlock()
		delete(o.watchers, changed)
	}
}

func (o *fakeOps) KnownHost(host string) bool { return host == "codis.example" }

// set changes a command's result and signals a topology change.
func (o *fakeOps) set(command, result string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.results[command] = result
	for changed := range o.watchers {
		notify(changed)
	}
}

// take returns and clears the recorded commands.
func (o *fakeOps) take() []string {
	o.mu.Lock()
	defer o.mu.Unlock()
	commands := o.commands
	o.commands = nil
	return commands
}

// newServer serves the API on a loopback port.
func newServer(tb testing.TB, ops *fakeOps, password string) (*httptest.Server, *API) {
	tb.Helper()
	a, err := New(Config{Ops: ops, NodeID: "n1", Version: "1.0.0", Password: password,
		Logger: slog.New(slog.NewTextHandler(io.Discard, nil))})
	if err != nil {
		tb.Fatal(err)
	}
	s := httptest.NewServer(a)
	tb.Cleanup(func() {
		a.Close()
		s.Close()
	})
	return s, a
}

// testResponse is an HTTP response with its body.
type testResponse struct {
	*http.Response
	body []byte
}

// problem decodes and validates the body as a problem.
func (r testResponse) problem(tb testing.TB) problem {
	tb.Helper()
	var p problem
	if got := r.Header.Get("Content-Type"); got != "application/problem+json" {
		tb.Fatalf("the content type is %s: %s", got, r.body)
	}
	decoder := json.NewDecoder(bytes.NewReader(r.body))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&p); err != nil || p.Status != r.StatusCode || p.Title == "" || p.Detail == "" || p.Code == "" {
		tb.Fatalf("status %d, problem %s: %v", r.StatusCode, r.body, err)
	}
	return p
}

// request describes an HTTP request. Empty fields are omitted.
type request struct {
	method, path, body string
	header             map[string]string
	host               string
	cookies            []*http.Cookie
}

// send performs a request. The content type is JSON unless q overrides it.
func send(tb testing.TB, s *httptest.Server, q request) testResponse {
	tb.Helper()
	r, err := http.NewRequestWithContext(tb.Context(), q.method, s.URL+Prefix+q.path, strings.NewReader(q.body))
	if err != nil {
		tb.Fatal(err)
	}
	r.Header.Set("Content-Type", "application/json")
	for name, value := range q.header {
		r.Header.Set(name, value)
	}
	for _, c := range q.cookies {
		r.AddCookie(c)
	}
	if q.host != "" {
		r.Host = q.host
	}
	response, err := s.Client().Do(r)
	if err != nil {
		tb.Fatal(err)
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		tb.Fatal(err)
	}
	return testResponse{Response: response, body: body}
}
