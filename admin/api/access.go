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

// headerCSRF is the header that a change must have when its session came with a cookie.
const headerCSRF = "X-CSRF-Token"

// sessionKey is the key of the session in a request's context.
type sessionKey struct{}

// sessionOf returns the session of a request, nil when there is none.
func sessionOf(r *http.Request) *session {
	s, _ := r.Context().Value(sessionKey{}).(*session)
	return s
}

// admit says whether a request may be answered.
//
// With a password, every route needs a session, except those that are marked open.
//
// Without a password, everyone who reaches the port may read, as with RESP, but only this
// machine may change. The Host header must then be a name of this cluster. Otherwise
// another site could point a name of its own at this node, and a browser would let that
// site's scripts talk to it (DNS rebinding).
//
// Changes for pages of other sites are refused in any case, as far as the browser marks
// them. Where it does not (old ones, and all without TLS), the token of the session is
// what such a page lacks.
func (a *API) admit(r *http.Request, rt *route) error {
	if change(r) {
		switch r.Header.Get("Sec-Fetch-Site") {
		case "", "same-origin", "none":
		default:
			return problemf(http.StatusForbidden, codeForbid, "cross-origin changes are not allowed")
		}
	}
	if *a.password.Load() == "" {
		return a.admitAll(r)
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
	case change(r) && !bearer && !s.hasCSRF(r.Header.Get(headerCSRF)):
		return problemf(http.StatusForbidden, codeForbid, "the header %s is missing or wrong", headerCSRF).hinted("GET " + Prefix + "/session returns the token")
	}
	if s != nil {
		*r = *r.WithContext(context.WithValue(r.Context(), sessionKey{}, s))
	}
	return nil
}

// change says whether a request could change something.
func change(r *http.Request) bool { return r.Method != http.MethodGet && r.Method != http.MethodHead }

// find returns the session of a request, and whether its token came as a bearer token. A
// token is only valid in the way for which it was made, since changes need a CSRF token
// only with a cookie.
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

// roleOf returns what the user of a session may do at present.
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

// confirmed reports whether the node can authenticate a user now. The empty name stands for the node's password.
func (a *API) confirmed(user string) bool {
	return user == "" || a.cfg.UsersConfirmed == nil || a.cfg.UsersConfirmed()
}

func errUnconfirmed() error {
	return problemf(http.StatusServiceUnavailable, codeNoLease, "this node cannot confirm the cluster's users: it has no lease").
		hinted("use another node, or log in as admin with the node's password")
}

// caller is who asks, for the operations and their history.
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

// admitAll is admit for a node without a password.
func (a *API) admitAll(r *http.Request) error {
	host := hostOf(r.Host)
	if !literal(host) && !a.cfg.Ops.KnownHost(host) {
		return problemf(http.StatusForbidden, codeForbid, "%q is not a host name of this cluster", host).
			hinted("use an IP address, localhost or the host of --advertise-http-addr; with a password, any name is accepted")
	}
	if !change(r) {
		return nil
	}
	if why := notLocal(r); why != "" {
		return problemf(http.StatusForbidden, codeForbid, "without a password, only local requests can make changes, and %s", why).
			hinted("start the nodes with a password")
	}
	return nil
}

// notLocal says why a request does not come from this machine, or may not; empty if it
// does. The connection does not tell: a proxy on this machine connects from here for
// everybody. What gives it away is a header that it adds, the Host that its client asked
// for, the Origin of the page where it sends a Host of its own, or HTTP/1.0, which only
// proxies speak (nginx by default).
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
		if slices.Contains(forwarding, name) || strings.HasPrefix(name, "X-Forwarded-") {
			return "this request came through a proxy: it has the header " + name
		}
	}
	return ""
}

// forwarding are the headers, beside X-Forwarded-*, by which proxies tell that they are
// there.
var forwarding = []string{"Forwarded", "Via", "X-Real-Ip", "X-Client-Ip", "X-Original-Host", "X-Envoy-External-Address"}

// hostOf returns a host without its port.
func hostOf(hostport string) string {
	if host, _, err := net.SplitHostPort(hostport); err == nil {
		return host
	}
	return strings.Trim(hostport, "[]")
}

// literal says whether a host name is an address or localhost, which no other site can
// point at this node.
func literal(host string) bool {
	_, err := netip.ParseAddr(host)
	return err == nil || host == "localhost"
}

func loopback(hostport string) bool {
	ip, err := netip.ParseAddr(hostOf(hostport))
	return err == nil && ip.Unmap().IsLoopback()
}

// localAddr returns the address at which the request came in.
func localAddr(r *http.Request) string {
	if addr, ok := r.Context().Value(http.LocalAddrContextKey).(net.Addr); ok {
		return addr.String()
	}
	return ""
}
