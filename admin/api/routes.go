package api

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"codis/admin"
)

// route is an HTTP method and path pattern.
type route struct {
	method, pattern string
	// handle serves a route that is not an admin operation. An open route needs no session.
	handle func(a *API, w http.ResponseWriter, r *http.Request) error
	open   bool

	// id is the OpenAPI operation ID. forms lists the operations that share the route, distinguished by their request fields.
	// defaults supplies omitted parameters.
	id       string
	forms    []*admin.Operation
	defaults url.Values
}

// timeouts holds the HTTP request timeout for each kind of operation. The operations' own timeouts are shorter, so that clients get
// the operation's error instead of an HTTP timeout.
var timeouts = [...]time.Duration{admin.TakesNodes: 30 * time.Second, admin.TakesServers: 90 * time.Second, admin.TakesKeys: 11 * time.Minute}

// writeGrace is the extra time allowed for writing the response.
const writeGrace = 10 * time.Second

// addGroup is the ID of the route that creates a group.
const addGroup = "addGroup"

// routes returns the API's built-in routes and those derived from the operations.
func routes() []*route {
	list := []*route{
		{method: "GET", pattern: "/session", handle: (*API).showSession, open: true},
		{method: "POST", pattern: "/session", handle: (*API).login, open: true},
		{method: "DELETE", pattern: "/session", handle: (*API).logout, open: true},
		{method: "GET", pattern: "/events", handle: (*API).events},
		{method: "GET", pattern: "/openapi.json", handle: (*API).showDocument, open: true},
		{method: "GET", pattern: "/series", handle: (*API).showSeries},
		{method: "GET", pattern: "/series/servers", handle: (*API).showServers},
		{method: "GET", pattern: "/clients", handle: (*API).showClients},
		{method: "POST", pattern: "/keys/inspect", handle: (*API).inspectKey},
	}
	byID := map[string]*route{}
	for _, op := range admin.Operations() {
		fields := strings.Fields(op.HTTP)
		if len(fields) == 0 {
			continue
		}
		rt := byID[fields[0]]
		if rt == nil {
			path, query, _ := strings.Cut(fields[2], "?")
			rt = &route{id: fields[0], method: fields[1], pattern: path}
			rt.defaults, _ = url.ParseQuery(query) // TestRequestsBecomeCommands covers every default
			byID[rt.id] = rt
			list = append(list, rt)
		}
		rt.forms = append(rt.forms, op)
	}
	return list
}

// newMux returns a mux for the routes. Unknown paths and methods get problem responses.
func (a *API) newMux(list []*route) *http.ServeMux {
	methods := map[string]map[string]*route{}
	for _, rt := range list {
		if methods[rt.pattern] == nil {
			methods[rt.pattern] = map[string]*route{}
		}
		methods[rt.pattern][rt.method] = rt
	}
	mux := http.NewServeMux()
	for pattern, by := range methods {
		allow := strings.Join(slices.Sorted(maps.Keys(by)), ", ")
		mux.HandleFunc(Prefix+pattern, func(w http.ResponseWriter, r *http.Request) {
			method := r.Method
			if method == http.MethodHead {
				method = http.MethodGet // net/http omits the body
			}
			rt, ok := by[method]
			if !ok {
				w.Header().Set("Allow", allow)
				writeProblem(w, problemf(http.StatusMethodNotAllowed, codeMethod, "%s is not allowed for %s", r.Method, r.URL.Path).hinted("allowed: "+allow))
				return
			}
			if err := a.serve(w, r, rt); err != nil {
				writeProblem(w, err)
			}
		})
	}
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		writeProblem(w, problemf(http.StatusNotFound, codeNotFound, "%s not found", r.URL.Path).hinted(Prefix+"/openapi.json lists all routes"))
	})
	return mux
}

// serve handles a request for a route.
func (a *API) serve(w http.ResponseWriter, r *http.Request, rt *route) error {
	if err := a.admit(r, rt); err != nil {
		return err
	}
	if err := limitBody(w, r); err != nil {
		return err
	}
	timeout := timeouts[admin.TakesNodes]
	if rt.forms != nil {
		timeout = timeouts[rt.forms[0].Takes]
	}
	// The listener's write deadline is too short for some routes. The call fails only on test connections, which lack deadlines.
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(timeout + writeGrace))
	if rt.handle != nil {
		return rt.handle(a, w, r)
	}
	args, err := a.commandOf(r, rt)
	if err != nil {
		return err
	}
	ctx := r.Context()
	if isChange(r) {
		ctx = a.ctx // a client disconnect must not leave a change half applied
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	result, err := a.cfg.Ops.JSON(ctx, a.caller(r), args...)
	if err != nil {
		return err
	}
	status := http.StatusOK
	var made struct {
		Job *uint64 `json:"job"`
	}
	switch {
	case rt.id == addGroup:
		status = http.StatusCreated
		w.Header().Set("Location", Prefix+"/groups/"+args[2])
	case startsJob(rt.forms[0].Do.Answer) && json.Unmarshal(result, &made) == nil && made.Job != nil:
		status = http.StatusAccepted
		w.Header().Set("Location", fmt.Sprintf("%s/jobs/%d", Prefix, *made.Job))
	}
	writeJSON(w, status, result)
	return nil
}
