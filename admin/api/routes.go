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

// route is one method of one path.
type route struct {
	method, pattern string
	// handle answers requests that are not an operation. open needs no session.
	handle func(a *API, w http.ResponseWriter, r *http.Request) error
	open   bool

	// id names a route of an operation in the document. forms are the operations of which a
	// request is one, told apart by its fields. defaults are for parameters that are left out.
	id       string
	forms    []*admin.Operation
	defaults url.Values
}

// How long requests may take. The operations have shorter limits of their own, so that
// the client sees their errors and not a timeout of HTTP.
var takes = [...]time.Duration{admin.TakesNodes: 30 * time.Second, admin.TakesServers: 90 * time.Second, admin.TakesKeys: 11 * time.Minute}

// writeGrace is the time for writing the answer.
const writeGrace = 10 * time.Second

// addGroup is the route that makes a group.
const addGroup = "addGroup"

// routes returns all routes of the API: its own, and those of the operations.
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
		words := strings.Fields(op.HTTP)
		if len(words) == 0 {
			continue
		}
		rt := byID[words[0]]
		if rt == nil {
			path, query, _ := strings.Cut(words[2], "?")
			rt = &route{id: words[0], method: words[1], pattern: path}
			rt.defaults, _ = url.ParseQuery(query) // TestRequestsBecomeCommands has them all
			byID[rt.id] = rt
			list = append(list, rt)
		}
		rt.forms = append(rt.forms, op)
	}
	return list
}

// newMux returns a mux for the routes. It answers unknown paths and wrong methods with
// problems.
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
				method = http.MethodGet // the server leaves the body out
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

// serve runs one request of a route.
func (a *API) serve(w http.ResponseWriter, r *http.Request, rt *route) error {
	if err := a.admit(r, rt); err != nil {
		return err
	}
	if err := takeBody(w, r); err != nil {
		return err
	}
	lasts := takes[admin.TakesNodes]
	if rt.forms != nil {
		lasts = takes[rt.forms[0].Takes]
	}
	// The listener's write deadline is too short for some routes. Only connections of tests
	// have no deadlines.
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(lasts + writeGrace))
	if rt.handle != nil {
		return rt.handle(a, w, r)
	}
	words, err := a.wordsOf(r, rt)
	if err != nil {
		return err
	}
	ctx := r.Context()
	if change(r) {
		ctx = a.ctx // a change must not stop half done when the client goes
	}
	ctx, cancel := context.WithTimeout(ctx, lasts)
	defer cancel()
	answer, err := a.cfg.Ops.JSON(ctx, a.caller(r), words...)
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
		w.Header().Set("Location", Prefix+"/groups/"+words[2])
	case startsJob(rt.forms[0].Do.Answer) && json.Unmarshal(answer, &made) == nil && made.Job != nil:
		status = http.StatusAccepted
		w.Header().Set("Location", fmt.Sprintf("%s/jobs/%d", Prefix, *made.Job))
	}
	writeJSON(w, status, answer)
	return nil
}
