package api

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"codis/router/acl"
)

// headerCSRF carries the CSRF token, which is required for changes in cookie-based sessions.
const headerCSRF = "X-CSRF-Token"

// sessionKey is the context key of a request's session.
type sessionKey struct{}

// sessionOf returns the session of a request, or nil.
func sessionOf(r *http.Request) *session {
	s, _ := r.Context().Value(sessionKey{}).(*session)
	return s
}

// admit authorizes a request, and attaches its session to its context.
//
// With a password, every route that is not marked open requires a session.
//
// Without a password, anyone who reaches the port may read, as with RESP, but only local requests may make changes. The Host header
// must then name this cluster, which prevents DNS rebinding.
//
// Changes that the browser marks as cross-site are always rejected. Old browsers and connections without TLS send no such mark, and
// are protected by the CSRF token instead.
func (a *API) admit(r *http.Request, rt *route) error {
	if isChange(r) {
		switch r.Header.Get("Sec-Fetch-Site") {
		case "", "same-origin", "none":
		default:
			return problemf(http.StatusForbidden, codeForbid, "cross-origin changes are not allowed")
		}
	}
	if a.password.Load().current == "" {
		return a.admitWithoutPassword(r)
	}
	s, bearer := a.find(r)
	switch {
	case s != nil && !a.confirmed(s.user):
		if s = nil; !rt.open {
			return errUnconfirmed()
		}
	case rt.open:
	case s == nil:
		return problemf(http.StatusUnauthorized, codeLogin, "authentication required").hinted("log in: POST " + Prefix + "/session")
	case isChange(r) && !bearer && !s.hasCSRF(r.Header.Get(headerCSRF)):
		return problemf(http.StatusForbidden, codeForbid, "the header %s is missing or wrong", headerCSRF).hinted("GET " + Prefix + "/session returns the token")
	}
	if s != nil {
		*r = *r.WithContext(context.WithValue(r.Context(), sessionKey{}, s))
	}
	return nil
}

// isChange reports whether the request's method can modify state.
func isChange(r *http.Request) bool { return r.Method != http.MethodGet && r.Method != http.MethodHead }

// find returns the session of a request, and whether it used a bearer token. Bearer tokens and cookies are not interchangeable,
// because only cookies require a CSRF token.
func (a *API) find(r *http.Request) (s *session, bearer bool) {
	token, bearer := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
	if !bearer {
		cookie, err := r.Cookie(cookieName(r))
		if err != nil {
			return nil, false
		}
		token = cookie.Value
	}
	if s = a.sessions.find(token); s == nil || s.bearer != bearer || a.roleOf(s) < acl.RoleRead {
		return nil, false
	}
	return s, bearer
}

// roleOf returns the current role of a session's user.
func (a *API) roleOf(s *session) acl.Role {
	if s.user == "" {
		return acl.RoleAdmin
	}
	if user := a.userOf(s); user != nil {
		return user.Role
	}
	return acl.RoleNone
}

// userOf returns the cluster user of a session, or nil if that user was deleted or its passwords have changed.
func (a *API) userOf(s *session) *acl.User {
	if user := a.cfg.Ops.User(s.user); user != nil && user.Credentials() == s.credentials {
		return user
	}
	return nil
}

// confirmed reports whether this node's user data is current enough to authenticate a user. The empty name stands for a login with
// the node's password.
func (a *API) confirmed(user string) bool {
	return user == "" || a.cfg.UsersConfirmed == nil || a.cfg.UsersConfirmed()
}

func errUnconfirmed() error {
	return problemf(http.StatusServiceUnavailable, codeNoLease, "this node cannot confirm the cluster's users: it has no lease").
		hinted("use another node, or log in as admin with the node's password")
}

// caller returns the identity under which a request's operations run.
func (a *API) caller(r *http.Request) acl.Caller {
	if s := sessionOf(r); s != nil && s.user != "" {
		who := acl.Caller{Name: s.user + "@" + r.RemoteAddr + " http", User: a.userOf(s)}
		if who.User != nil {
			who.Role = who.User.Role
		}
		return who
	}
	return acl.Caller{Name: r.RemoteAddr + " http", Role: acl.RoleAdmin}
}

// admitWithoutPassword implements admit for a node without a password.
func (a *API) admitWithoutPassword(r *http.Request) error {
	host := hostOf(r.Host)
	if !isLiteralHost(host) && !a.cfg.Ops.KnownHost(host) {
		return problemf(http.StatusForbidden, codeForbid, "%q is not a host name of this cluster", host).
			hinted("use an IP address, localhost or the host of --advertise-http-addr; with a password, any name is accepted")
	}
	if !isChange(r) {
		return nil
	}
	if why := notLocal(r); why != "" {
		return problemf(http.StatusForbidden, codeForbid, "without a password, only local requests can make changes, and %s", why).
			hinted("start the nodes with a password")
	}
	return nil
}

// notLocal returns the reason why a request may not be local, or "" if it is local. The peer address is not enough, because a
// reverse proxy on this machine connects from loopback. A proxy is detected by a forwarding header, a non-local Host, an Origin
// that differs from Host, or HTTP/1.0 (the default of nginx).
func notLocal(r *http.Request) string {
	origin := r.Header.Get("Origin")
	switch {
	case !loopback(r.RemoteAddr) || !loopback(localAddr(r)):
		return "this request comes from " + hostOf(r.RemoteAddr)
	case origin != "" && origin != "http://"+r.Host && origin != "https://"+r.Host:
		return fmt.Sprintf("this request has the origin %q", origin)
	case !loopback(r.Host) && hostOf(r.Host) != "localhost":
		return fmt.Sprintf("this request is for %q, not for a loopback address", r.Host)
	case !r.ProtoAtLeast(1, 1):
		return "this request came through a proxy (it uses HTTP/1.0)"
	}
	for name := range r.Header {
		if slices.Contains(proxyHeaders, name) || strings.HasPrefix(name, "X-Forwarded-") {
			return "this request came through a proxy: it has the header " + name
		}
	}
	return ""
}

// proxyHeaders lists the headers, other than X-Forwarded-*, that reveal a proxy.
var proxyHeaders = []string{"Forwarded", "Via", "X-Real-Ip", "X-Client-Ip", "X-Original-Host", "X-Envoy-External-Address"}

// hostOf returns a host without its port.
func hostOf(hostport string) string {
	if host, _, err := net.SplitHostPort(hostport); err == nil {
		return host
	}
	return strings.Trim(hostport, "[]")
}

// isLiteralHost reports whether host is an IP address or localhost, which are immune to DNS rebinding.
func isLiteralHost(host string) bool {
	_, err := netip.ParseAddr(host)
	return err == nil || host == "localhost"
}

func loopback(hostport string) bool {
	ip, err := netip.ParseAddr(hostOf(hostport))
	return err == nil && ip.Unmap().IsLoopback()
}

// localAddr returns the local address on which the request arrived.
func localAddr(r *http.Request) string {
	if addr, ok := r.Context().Value(http.LocalAddrContextKey).(net.Addr); ok {
		return addr.String()
	}
	return ""
}
