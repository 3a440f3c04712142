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

	"codis/router/acl"
	"codis/router/password"
)

// Bounds of sessions. They live in the memory of one node: other nodes do not know
// them, and a restart ends them.
const (
	maxSessions = 256
	// maxIdle ends a session that is not used. maxAge ends every session.
	maxIdle = time.Hour
	maxAge  = 12 * time.Hour
)

// session is one login.
type session struct {
	// user is one of the cluster's; empty for who has given the node's password.
	user string
	// credentials is acl.User.Credentials at the time of the login.
	credentials string
	csrf        string
	// bearer says that the session's token travels in the Authorization header, not in a
	// cookie.
	bearer  bool
	expires time.Time
	// over is closed when the session ends. used is when the session was last used; the
	// mutex of sessions guards it.
	over chan struct{}
	used time.Time
}

// hasCSRF compares in constant time.
func (s *session) hasCSRF(token string) bool {
	return subtle.ConstantTimeCompare([]byte(token), []byte(s.csrf)) == 1
}

// sessions keeps sessions by the hash of their tokens. So neither the keys in memory nor
// the time of a lookup tell anything about a token.
type sessions struct {
	now func() time.Time

	mu   sync.Mutex
	live map[[sha256.Size]byte]*session
}

func newSessions(now func() time.Time) *sessions {
	return &sessions{now: now, live: map[[sha256.Size]byte]*session{}}
}

// open makes a session and returns its token. If there are maxSessions already, it ends
// the one that has not been used for the longest time.
func (l *sessions) open(user *acl.User, bearer bool) (token string, s *session) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := l.now()
	l.sweepLocked(now)
	if len(l.live) >= maxSessions {
		l.endLocked(l.oldestLocked())
	}
	token = newToken()
	s = &session{csrf: newToken(), bearer: bearer, expires: now.Add(maxAge), over: make(chan struct{}), used: now}
	if user != nil {
		s.user, s.credentials = user.Name, user.Credentials()
	}
	l.live[sha256.Sum256([]byte(token))] = s
	return token, s
}

func (l *sessions) endAll() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for key := range l.live {
		l.endLocked(key)
	}
}

// find returns the session of a token, nil when there is none. The call counts as use of
// the session.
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

// keep says whether a session is still valid, and counts as use of it.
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

// end ends a session.
func (l *sessions) end(s *session) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for key, other := range l.live {
		if other == s {
			l.endLocked(key)
		}
	}
}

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
	_, _ = rand.Read(bits[:]) // it never returns an error
	return base64.RawURLEncoding.EncodeToString(bits[:])
}

// cookieName returns a name with the port in it: browsers share cookies among all ports
// of a host, and several nodes may run on one.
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

// showSession tells whether the caller is logged in, and which CSRF token changes need.
func (a *API) showSession(w http.ResponseWriter, r *http.Request) error {
	v := sessionView{LoginRequired: *a.password.Load() != "", Node: nodeView{ID: a.cfg.NodeID, Version: a.cfg.Version}}
	if s := sessionOf(r); s != nil {
		at := s.expires.UnixMilli()
		v.LoggedIn, v.ExpiresAt, v.User, v.Role = true, &at, cmp.Or(s.user, adminUser), a.roleOf(s).String()
		if !s.bearer {
			v.CSRF = &s.csrf
		}
	}
	return writeValue(w, http.StatusOK, v)
}

// adminUser is who gives the node's password. Naming it is as good as naming nobody.
const adminUser = "admin"

type loginBody struct {
	// User is one of the cluster's; empty for adminUser.
	User     string `json:"user"`
	Password string `json:"password"`
	// Bearer asks for a token instead of a cookie.
	Bearer bool `json:"bearer"`
}

type loginView struct {
	CSRF      *string `json:"csrf"`
	Token     *string `json:"token"`
	ExpiresAt int64   `json:"expires_at"`
	Role      string  `json:"role"`
}

// login opens a session.
func (a *API) login(w http.ResponseWriter, r *http.Request) error {
	var body loginBody
	if err := decode(r, &body); err != nil {
		return err
	}
	if *a.password.Load() == "" {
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
	token, s := a.sessions.open(user, body.Bearer)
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

// checkPassword returns the user who logs in, or nil for the node's password. It delays the answer to a wrong password,
// longer each time for the same host. Meanwhile it refuses other attempts of that host.
func (a *API) checkPassword(w http.ResponseWriter, r *http.Request, given loginBody) (*acl.User, error) {
	if !a.attempts.begin(r.RemoteAddr) {
		w.Header().Set("Retry-After", "5")
		return nil, problemf(http.StatusTooManyRequests, codeTooMany, "another login attempt is in progress").hinted("wait for it to finish")
	}
	defer a.attempts.end(r.RemoteAddr)
	if given.User == "" && password.Equal([]byte(given.Password), *a.password.Load()) {
		return nil, nil
	}
	if user := a.cfg.Ops.User(given.User); user != nil && user.Knows([]byte(given.Password)) {
		return user, nil
	}
	a.log.Warn("wrong user or password", "caller", r.RemoteAddr)
	select {
	case <-time.After(a.failures.Next(r.RemoteAddr, time.Now())):
	case <-r.Context().Done():
	}
	return nil, problemf(http.StatusUnauthorized, codeLogin, "wrong user or password")
}

// maxAttempts bounds the hosts that try to log in at the same time.
const maxAttempts = 64

// attempts lets each host try one password at a time.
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

// cookie returns a cookie for this node's API only. Scripts can't read it, and browsers
// don't send it with requests of other sites.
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
