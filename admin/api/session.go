package api

import (
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base64"
	"encoding/json"
	"net"
	"net/http"
	"sync"
	"time"

	"codis/raftstore/period"
	"codis/router/acl"
)

// Limits of sessions. Sessions are local to one node, and do not survive a restart.
const (
	maxSessions = 256
	// A session expires after maxIdle without use, and after maxAge in any case.
	maxIdle = time.Hour
	maxAge  = 12 * time.Hour
)

// session is one login.
type session struct {
	// user is the name of a cluster user, or "" for a login with the node's password.
	user string
	// credentials is acl.User.Credentials at the time of the login, or the acl.Hash of the node's password that was given.
	credentials string
	csrf        string
	// bearer is set if the token is sent in the Authorization header rather than in a cookie.
	bearer  bool
	expires time.Time
	// over is closed when the session ends. used is the time of the last use, guarded by sessions.mu.
	over chan struct{}
	used time.Time
}

// hasCSRF reports whether token is the session's CSRF token, in constant time.
func (s *session) hasCSRF(token string) bool {
	return subtle.ConstantTimeCompare([]byte(token), []byte(s.csrf)) == 1
}

// sessions indexes sessions by the hash of their token, so that neither memory contents nor lookup timing reveal a token.
type sessions struct {
	now func() time.Time

	mu   sync.Mutex
	live map[[sha256.Size]byte]*session
}

func newSessions(now func() time.Time) *sessions {
	return &sessions{now: now, live: map[[sha256.Size]byte]*session{}}
}

// open creates a session and returns its token. At maxSessions, it evicts the least recently used session.
func (l *sessions) open(user *acl.User, password string, bearer bool) (token string, s *session) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := l.now()
	l.sweepLocked(now)
	if len(l.live) >= maxSessions {
		l.endLocked(l.oldestLocked())
	}
	token = newToken()
	s = &session{credentials: acl.Hash(password), csrf: newToken(), bearer: bearer, expires: now.Add(maxAge), over: make(chan struct{}), used: now}
	if user != nil {
		s.user, s.credentials = user.Name, user.Credentials()
	}
	l.live[sha256.Sum256([]byte(token))] = s
	return token, s
}

func (l *sessions) endIf(match func(*session) bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for key, s := range l.live {
		if match(s) {
			l.endLocked(key)
		}
	}
}

// count returns the number of sessions that were opened with a node password, given its hash.
func (l *sessions) count(credentials string) (n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sweepLocked(l.now())
	for _, s := range l.live {
		if s.credentials == credentials {
			n++
		}
	}
	return n
}

// find returns the session of a token, or nil, and resets its idle timer.
func (l *sessions) find(token string) *session {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := l.now()
	key := sha256.Sum256([]byte(token))
	s := l.live[key]
	if s == nil {
		return nil
	}
	if s.endedAt(now) {
		l.endLocked(key)
		return nil
	}
	s.used = now
	return s
}

// keep reports whether a session is still valid, and resets its idle timer.
func (l *sessions) keep(s *session) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	select {
	case <-s.over:
		return false
	default:
	}
	now := l.now()
	if s.endedAt(now) {
		return false
	}
	s.used = now
	return true
}

func (l *sessions) end(s *session) { l.endIf(func(other *session) bool { return other == s }) }

func (s *session) endedAt(now time.Time) bool {
	return !now.Before(s.expires) || now.Sub(s.used) >= maxIdle
}

func (l *sessions) sweepLocked(now time.Time) {
	for key, s := range l.live {
		if s.endedAt(now) {
			l.endLocked(key)
		}
	}
}

func (l *sessions) oldestLocked() (oldest [sha256.Size]byte) {
	var used time.Time
	for key, s := range l.live {
		if used.IsZero() || s.used.Before(used) {
			oldest, used = key, s.used
		}
	}
	return oldest
}

func (l *sessions) endLocked(key [sha256.Size]byte) {
	if s := l.live[key]; s != nil {
		close(s.over)
		delete(l.live, key)
	}
}

// newToken returns 256 random bits as text.
func newToken() string {
	var bits [32]byte
	_, _ = rand.Read(bits[:]) // never fails
	return base64.RawURLEncoding.EncodeToString(bits[:])
}

// cookieName returns a cookie name that includes the port. Browsers share cookies across the ports of a host, which may run several
// nodes.
func cookieName(r *http.Request) string {
	_, port, err := net.SplitHostPort(localAddr(r))
	if err != nil {
		return "codis_session"
	}
	return "codis_session_" + port
}

type sessionView struct {
	LoginRequired bool     `json:"login_required"`
	LoggedIn      bool     `json:"logged_in"`
	User          string   `json:"user"`
	Role          string   `json:"role"`
	CSRF          *string  `json:"csrf"`
	ExpiresAt     *int64   `json:"expires_at"`
	Node          nodeView `json:"node"`
}

type nodeView struct {
	ID      string `json:"id"`
	Version string `json:"version"`
}

// showSession returns the caller's login status and CSRF token.
func (a *API) showSession(w http.ResponseWriter, r *http.Request) error {
	v := sessionView{LoginRequired: a.password.Load().current != "", Node: nodeView{ID: a.cfg.NodeID, Version: a.cfg.Version}}
	if s := sessionOf(r); s != nil {
		at := s.expires.UnixMilli()
		v.LoggedIn, v.ExpiresAt, v.User, v.Role = true, &at, cmp.Or(s.user, adminUser), a.roleOf(s).String()
		if !s.bearer {
			v.CSRF = &s.csrf
		}
	}
	return writeValue(w, http.StatusOK, v)
}

// adminUser is the user name for the node's password. It is equivalent to an empty name.
const adminUser = "admin"

type loginBody struct {
	// User is the name of a cluster user. Empty means adminUser.
	User     string `json:"user"`
	Password string `json:"password"`
	// Bearer requests a token instead of a cookie.
	Bearer bool `json:"bearer"`
}

type loginView struct {
	CSRF      *string `json:"csrf"`
	Token     *string `json:"token"`
	ExpiresAt int64   `json:"expires_at"`
	Role      string  `json:"role"`
}

// login authenticates the caller and opens a session.
func (a *API) login(w http.ResponseWriter, r *http.Request) error {
	var body loginBody
	if err := decode(r, &body); err != nil {
		return err
	}
	if a.password.Load().current == "" {
		return badRequest("login is disabled because no password is set")
	}
	if body.User == adminUser {
		body.User = ""
	}
	if !a.confirmed(body.User) {
		return errUnconfirmed()
	}
	user, err := a.checkPassword(w, r, body)
	if err != nil {
		return err
	}
	token, s := a.sessions.open(user, body.Password, body.Bearer)
	if a.roleOf(s) < acl.RoleRead {
		a.sessions.end(s)
		return problemf(http.StatusForbidden, codeForbid, "user %s has no role in the cluster", body.User).hinted("an admin can grant one: codis user set " + body.User + " role:read")
	}
	a.log.Info("logged in", "caller", r.RemoteAddr, "user", cmp.Or(body.User, adminUser), "bearer", body.Bearer)
	v := loginView{ExpiresAt: s.expires.UnixMilli(), Role: a.roleOf(s).String()}
	if body.Bearer {
		v.Token = &token
		return writeValue(w, http.StatusOK, v)
	}
	v.CSRF = &s.csrf
	http.SetCookie(w, a.cookie(r, token, int(maxAge/time.Second)))
	return writeValue(w, http.StatusOK, v)
}

// checkPassword returns the authenticated user, or nil for the node's password. It delays the response to a wrong password,
// increasingly so for repeated failures from one host, and rejects that host's other attempts during the delay.
func (a *API) checkPassword(w http.ResponseWriter, r *http.Request, given loginBody) (*acl.User, error) {
	if !a.attempts.begin(r.RemoteAddr) {
		w.Header().Set("Retry-After", "5")
		return nil, problemf(http.StatusTooManyRequests, codeTooMany, "another login attempt is in progress").hinted("wait for it to finish")
	}
	defer a.attempts.end(r.RemoteAddr)
	if known := a.password.Load(); given.User == "" && a.checker.Check([]byte(given.Password), known.current, known.old, r.RemoteAddr) {
		return nil, nil
	}
	if user := a.cfg.Ops.User(given.User); user != nil && user.Knows([]byte(given.Password)) {
		return user, nil
	}
	a.log.Warn("wrong user or password", "caller", r.RemoteAddr)
	_ = period.Sleep(r.Context(), a.failures.Next(r.RemoteAddr, time.Now()))
	return nil, problemf(http.StatusUnauthorized, codeLogin, "wrong user or password")
}

// maxAttempts is the maximum number of hosts with a login attempt in progress.
const maxAttempts = 64

// attempts limits each host to one login attempt at a time.
type attempts struct {
	mu    sync.Mutex
	hosts map[string]bool
}

func (l *attempts) begin(addr string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if host := hostOf(addr); !l.hosts[host] && len(l.hosts) < maxAttempts {
		l.hosts[host] = true
		return true
	}
	return false
}

func (l *attempts) end(addr string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.hosts, hostOf(addr))
}

// logout ends the caller's session, if there is one.
func (a *API) logout(w http.ResponseWriter, r *http.Request) error {
	if s := sessionOf(r); s != nil {
		a.sessions.end(s)
	}
	http.SetCookie(w, a.cookie(r, "", -1))
	w.WriteHeader(http.StatusNoContent)
	return nil
}

// cookie returns a session cookie that is scoped to the API, hidden from scripts and omitted from cross-site requests.
func (a *API) cookie(r *http.Request, token string, maxAge int) *http.Cookie {
	return &http.Cookie{Name: cookieName(r), Value: token, Path: Prefix, MaxAge: maxAge,
		HttpOnly: true, SameSite: http.SameSiteStrictMode, Secure: r.TLS != nil}
}

func writeValue(w http.ResponseWriter, status int, v any) error {
	body, err := json.Marshal(v)
	if err != nil {
		return err
	}
	writeJSON(w, status, body)
	return nil
}
