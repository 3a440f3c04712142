package api

import (
	"context"
	"net/http"

	"codis/admin"
	"codis/admin/inspect"
	"codis/router"
	"codis/router/acl"
)

// Clients are the client connections of all nodes.
type Clients struct {
	router.ClientList
	Missing admin.List[string] `json:"missing" doc:"Nodes that are unreachable or run an older version"`
}

// showClients lists client connections. As with CLIENT LIST, a user without the operate role sees only its own.
func (a *API) showClients(w http.ResponseWriter, r *http.Request) error {
	if a.cfg.Clients == nil {
		return problemf(http.StatusNotFound, codeNotFound, "this node has no client list")
	}
	filter := router.ClientFilter{Text: r.URL.Query().Get("filter")}
	if s := sessionOf(r); s != nil && a.roleOf(s) < acl.RoleOperate {
		filter.User = s.user
	}
	return writeValue(w, http.StatusOK, a.cfg.Clients(r.Context(), filter))
}

// inspectKey describes a key. Its route uses POST so that a node without a password shows values only to local requests.
func (a *API) inspectKey(w http.ResponseWriter, r *http.Request) error {
	if a.cfg.State == nil {
		return problemf(http.StatusNotFound, codeNotFound, "this node has no key inspector")
	}
	var request inspect.Request
	if err := decode(r, &request); err != nil {
		return err
	}
	var user *acl.User
	if s := sessionOf(r); s != nil && s.user != "" {
		if user = a.userOf(s); user == nil {
			return problemf(http.StatusUnauthorized, codeLogin, "user %s was deleted", s.user)
		}
	}
	ctx, cancel := context.WithTimeout(r.Context(), timeouts[admin.TakesNodes])
	defer cancel()
	key, err := inspect.Read(ctx, a.cfg.State, user, request)
	if err != nil {
		return err
	}
	return writeValue(w, http.StatusOK, key)
}
