package api

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"testing"
	"time"

	"codis/router/resp/resptest"
)

const secret = "correct horse"

// mustLogin opens a cookie-based session, and returns the cookie and the CSRF token.
func mustLogin(t *testing.T, s *httptest.Server) (*http.Cookie, string) {
	t.Helper()
	r := send(t, s, request{method: "POST", path: "/session", body: `{"password":"` + secret + `"}`})
	var v loginView
	if err := json.Unmarshal(r.body, &v); err != nil || r.StatusCode != 200 || v.CSRF == nil || len(r.Cookies()) != 1 {
		t.Fatalf("log in: %d %s", r.StatusCode, r.body)
	}
	return r.Cookies()[0], *v.CSRF
}

func TestCookieSession(t *testing.T) {
	s, _ := newServer(t, newFakeOps(), secret)
	cookie, csrf := mustLogin(t, s)
	if !cookie.HttpOnly || cookie.SameSite != http.SameSiteStrictMode || cookie.Path != Prefix || cookie.MaxAge <= 0 {
		t.Errorf("the cookie is %s", cookie)
	}
	_, port, _ := strings.Cut(strings.TrimPrefix(s.URL, "http://"), ":")
	if cookie.Name != "codis_session_"+port {
		t.Errorf("the cookie of port %s is %s: nodes on one host would share it", port, cookie.Name)
	}
	with := []*http.Cookie{cookie}
	tests := []struct {
		name string
		q    request
		want int
	}{
		{"read", request{method: "GET", path: "/slots", cookies: with}, 200},
		{"read without", request{method: "GET", path: "/slots"}, 401},
		{"events without", request{method: "GET", path: "/events"}, 401},
		{"change", request{method: "POST", path: "/jobs/1/pause", cookies: with, header: map[string]string{headerCSRF: csrf}}, 200},
		{"change without CSRF token", request{method: "POST", path: "/jobs/1/pause", cookies: with}, 403},
		{"change with another CSRF token", request{method: "POST", path: "/jobs/1/pause", cookies: with, header: map[string]string{headerCSRF: newToken()}}, 403},
		{"change without cookie", request{method: "POST", path: "/jobs/1/pause", header: map[string]string{headerCSRF: csrf}}, 401},
		{"change from another origin", request{method: "POST", path: "/jobs/1/pause", cookies: with, header: map[string]string{"Origin": "http://evil.example"}}, 403},
		{"change behind a proxy with a Host of its own", request{method: "POST", path: "/jobs/1/pause", cookies: with,
			header: map[string]string{headerCSRF: csrf, "Origin": "http://dashboard.example", "X-Forwarded-For": "10.0.0.9"}}, 200},
		{"change from another site", request{method: "POST", path: "/jobs/1/pause", cookies: with,
			header: map[string]string{headerCSRF: csrf, "Sec-Fetch-Site": "cross-site"}}, 403},
		{"the cookie's token as bearer", request{method: "GET", path: "/slots", header: map[string]string{"Authorization": "Bearer " + cookie.Value}}, 401},
		{"a name that is not the cluster's", request{method: "GET", path: "/slots", cookies: with, host: "dashboard.example"}, 200},
		{"log out", request{method: "DELETE", path: "/session", cookies: with}, 204},
		{"read after that", request{method: "GET", path: "/slots", cookies: with}, 401},
	}
	for _, tt := range tests {
		if r := send(t, s, tt.q); r.StatusCode != tt.want {
			t.Errorf("%s: got %d, want %d: %s", tt.name, r.StatusCode, tt.want, r.body)
		}
	}
}

func TestBearerSession(t *testing.T) {
	s, _ := newServer(t, newFakeOps(), secret)
	r := send(t, s, request{method: "POST", path: "/session", body: `{"password":"` + secret + `","bearer":true}`})
	var v loginView
	if err := json.Unmarshal(r.body, &v); err != nil || v.Token == nil || len(r.Cookies()) != 0 {
		t.Fatalf("log in: %d %s, %d cookies", r.StatusCode, r.body, len(r.Cookies()))
	}
	bearer := map[string]string{"Authorization": "Bearer " + *v.Token}
	if r := send(t, s, request{method: "POST", path: "/jobs/1/pause", header: bearer}); r.StatusCode != 200 {
		t.Errorf("change: got %d: %s", r.StatusCode, r.body)
	}
	cookie := &http.Cookie{Name: "codis_session_" + s.URL[strings.LastIndexByte(s.URL, ':')+1:], Value: *v.Token}
	if r := send(t, s, request{method: "GET", path: "/slots", cookies: []*http.Cookie{cookie}}); r.StatusCode != 401 {
		t.Errorf("the bearer token as a cookie: got %d", r.StatusCode)
	}
	if r := send(t, s, request{method: "DELETE", path: "/session", header: bearer}); r.StatusCode != 204 {
		t.Errorf("log out: got %d", r.StatusCode)
	}
	if r := send(t, s, request{method: "GET", path: "/slots", header: bearer}); r.StatusCode != 401 {
		t.Errorf("after the log-out: got %d", r.StatusCode)
	}
}

func TestWrongPassword(t *testing.T) {
	s, _ := newServer(t, newFakeOps(), secret)
	for _, body := range []string{`{"password":"wrong"}`, `{"password":""}`, `{}`} {
		r := send(t, s, request{method: "POST", path: "/session", body: body})
		if p := r.problem(t); r.StatusCode != 401 || p.Code != codeLogin || len(r.Cookies()) != 0 {
			t.Errorf("%s: got %d %+v", body, r.StatusCode, p)
		}
	}
}

// TestOldPassword checks that sessions outlast a change of the password, until the one that they used is retired.
func TestOldPassword(t *testing.T) {
	s, a := newServer(t, newFakeOps(), "old")
	login := func(password string) (header map[string]string) {
		var v loginView
		if r := send(t, s, request{method: "POST", path: "/session", body: `{"bearer":true,"password":"` + password + `"}`}); json.Unmarshal([]byte(r.body), &v) != nil || v.Token == nil {
			return nil
		}
		return map[string]string{"Authorization": "Bearer " + *v.Token}
	}
	valid := func(header map[string]string) bool {
		return send(t, s, request{method: "GET", path: "/slots", header: header}).StatusCode == 200
	}
	early := login("old")
	a.SetPasswords("new", "old")
	late, current := login("old"), login("new")
	if usage := a.OldPasswordUsage(); !valid(early) || !valid(late) || !valid(current) || usage.Connections != 2 || usage.Logins != 1 {
		t.Errorf("got %+v, want three valid sessions, two of them and one login with the old password", usage)
	}
	a.SetPasswords("new", "")
	if valid(early) || valid(late) || !valid(current) || login("old") != nil || login("") != nil {
		t.Error("want only the session with the new password to remain")
	}
}

// TestGuessingIsSlow checks that failed logins are increasingly delayed, and that concurrent attempts are rejected.
func TestGuessingIsSlow(t *testing.T) {
	s, a := newServer(t, newFakeOps(), secret)
	for range 2 {
		send(t, s, request{method: "POST", path: "/session", body: `{"password":"wrong"}`})
	}
	begin := time.Now()
	send(t, s, request{method: "POST", path: "/session", body: `{"password":"wrong"}`})
	if took := time.Since(begin); took < 200*time.Millisecond {
		t.Errorf("the third wrong password cost %v", took)
	}
	if !a.attempts.begin("127.0.0.1:1") {
		t.Fatal("the previous attempt was never released")
	}
	r := send(t, s, request{method: "POST", path: "/session", body: `{"password":"` + secret + `"}`})
	if p := r.problem(t); r.StatusCode != 429 || p.Code != codeTooMany || r.Header.Get("Retry-After") == "" {
		t.Errorf("a second attempt at the same time: got %d %+v", r.StatusCode, p)
	}
	a.attempts.end("127.0.0.1:2")
	mustLogin(t, s)
	for i := range 2 * maxAttempts {
		a.attempts.begin(fmt.Sprintf("10.0.0.%d:1", i))
	}
	if n := len(a.attempts.hosts); n != maxAttempts {
		t.Errorf("%d hosts try at the same time", n)
	}
}

func TestWithoutAPassword(t *testing.T) {
	s, _ := newServer(t, newFakeOps(), "")
	tests := []struct {
		name string
		q    request
		want int
	}{
		{"read", request{method: "GET", path: "/slots"}, 200},
		{"change", request{method: "POST", path: "/jobs/1/pause"}, 200},
		{"localhost", request{method: "GET", path: "/slots", host: "localhost:80"}, 200},
		{"IPv6", request{method: "GET", path: "/slots", host: "[::1]"}, 200},
		{"a node's name", request{method: "GET", path: "/slots", host: "codis.example:39000"}, 200},
		{"another name, as in DNS rebinding", request{method: "GET", path: "/slots", host: "evil.example:39000"}, 403},
		{"the page of another origin", request{method: "POST", path: "/jobs/1/pause", header: map[string]string{"Origin": "http://evil.example"}}, 403},
		{"an origin of another port", request{method: "POST", path: "/jobs/1/pause", header: map[string]string{"Origin": "http://127.0.0.1:1"}}, 403},
		{"an opaque origin", request{method: "POST", path: "/jobs/1/pause", header: map[string]string{"Origin": "null"}}, 403},
		{"the same origin", request{method: "POST", path: "/jobs/1/pause", header: map[string]string{"Origin": s.URL}}, 200},
		{"a form", request{method: "POST", path: "/jobs/1/pause", header: map[string]string{"Content-Type": "application/x-www-form-urlencoded"}}, 415},
	}
	for _, tt := range tests {
		if r := send(t, s, tt.q); r.StatusCode != tt.want {
			t.Errorf("%s: got %d, want %d: %s", tt.name, r.StatusCode, tt.want, r.body)
		}
	}
}

// TestLocalProxyNeedsPassword checks that changes through a reverse proxy on loopback are rejected without a password, and accepted
// after a login.
func TestLocalProxyNeedsPassword(t *testing.T) {
	const public = "dashboard.example"
	proxies := map[string]func(*httputil.ProxyRequest){
		"keeps the Host":       func(r *httputil.ProxyRequest) { r.Out.Host = "10.0.0.1:8080" },
		"sets X-Forwarded-For": func(r *httputil.ProxyRequest) { r.SetXForwarded() },
		"sets X-Real-IP":       func(r *httputil.ProxyRequest) { r.Out.Header.Set("X-Real-IP", "10.0.0.9") },
		"sets Via":             func(r *httputil.ProxyRequest) { r.Out.Header.Set("Via", "1.1 cache") },
		"passes only Origin":   func(r *httputil.ProxyRequest) { r.Out.Header.Set("Origin", "https://"+public) },
		"passes Origin and Sec-Fetch-Site": func(r *httputil.ProxyRequest) {
			r.Out.Header.Set("Origin", "https://"+public)
			r.Out.Header.Set("Sec-Fetch-Site", "same-origin")
		},
	}
	for name, rewrite := range proxies {
		for password, want := range map[string]int{"": 403, secret: 200} {
			node, _ := newServer(t, newFakeOps(), password)
			to, err := url.Parse(node.URL)
			if err != nil {
				t.Fatal(err)
			}
			s := httptest.NewServer(&httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
				r.SetURL(to) // rewrites Host to the node's address, as nginx does
				rewrite(r)
			}})
			defer s.Close()
			q := request{method: "POST", path: "/jobs/1/pause"}
			if password != "" {
				cookie, csrf := mustLogin(t, s)
				q.cookies, q.header = []*http.Cookie{cookie}, map[string]string{headerCSRF: csrf}
			}
			if r := send(t, s, q); r.StatusCode != want {
				t.Errorf("a proxy that %s, password %q: got %d, want %d: %s", name, password, r.StatusCode, want, r.body)
			}
		}
	}
}

// TestHTTP10IsTreatedAsProxied checks that HTTP/1.0 does not count as local, because nginx uses it and may add no header.
func TestHTTP10IsTreatedAsProxied(t *testing.T) {
	s, _ := newServer(t, newFakeOps(), "")
	for version, want := range map[string]string{"1.0": "403", "1.1": "200"} {
		conn := resptest.Dial(t, "tcp", s.Listener.Addr().String())
		defer conn.Close()
		fmt.Fprintf(conn, "POST %s/jobs/1/pause HTTP/%s\r\nHost: %s\r\nContent-Type: application/json\r\nConnection: close\r\n\r\n", Prefix, version, s.Listener.Addr())
		result, err := io.ReadAll(conn)
		if fields := strings.Fields(string(result)); err != nil || len(fields) < 2 || fields[1] != want {
			t.Errorf("HTTP/%s: got %q, %v, want status %s", version, result, err, want)
		}
	}
}

func TestRemoteChangesNeedPassword(t *testing.T) {
	_, a := newServer(t, newFakeOps(), "")
	for method, want := range map[string]int{"GET": 200, "POST": 403} {
		r := httptest.NewRequest(method, Prefix+"/slots", nil)
		if method == "POST" {
			r = httptest.NewRequest(method, Prefix+"/jobs/1/pause", nil)
			r.Header.Set("Content-Type", "application/json")
		}
		r.Host, r.RemoteAddr = "10.0.0.1:39000", "10.0.0.9:5000"
		w := httptest.NewRecorder()
		a.ServeHTTP(w, r)
		if w.Code != want {
			t.Errorf("%s: got %d, want %d", method, w.Code, want)
		}
	}
}

func TestSessionsExpire(t *testing.T) {
	now := time.Unix(1e9, 0)
	l := newSessions(func() time.Time { return now })
	idle, _ := l.open(nil, "", false)
	busy, s := l.open(nil, "", false)
	for range int(maxAge/maxIdle) - 1 {
		now = now.Add(maxIdle - time.Minute)
		if l.find(busy) == nil {
			t.Fatal("an active session has expired")
		}
	}
	if l.find(idle) != nil {
		t.Error("the idle session has not expired")
	}
	now = s.expires
	if l.find(busy) != nil || l.keep(s) {
		t.Error("the session outlives maxAge")
	}
	select {
	case <-s.over:
	default:
		t.Error("the expired session was not closed")
	}
	var first string
	for i := range maxSessions + 1 {
		now = now.Add(time.Millisecond)
		if token, _ := l.open(nil, "", false); i == 0 {
			first = token
		}
	}
	if len(l.live) != maxSessions || l.find(first) != nil {
		t.Errorf("%d sessions live, the oldest too: %v", len(l.live), l.find(first) != nil)
	}
}
