package node_test

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/getkin/kin-openapi/openapi3"
	"github.com/getkin/kin-openapi/openapi3filter"
	"github.com/getkin/kin-openapi/routers"
	"github.com/getkin/kin-openapi/routers/legacy"

	"codis/admin/api"
	"codis/admin/node"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// apiClient sends HTTP requests to a node and validates every response against the OpenAPI document.
type apiClient struct {
	tb     testing.TB
	doc    *openapi3.T
	routes routers.Router
	node   *node.Node
	header http.Header
	// succeeded holds the IDs of the operations that have returned a 2xx status.
	succeeded map[string]bool
}

func newAPIClient(tb testing.TB, node *node.Node) *apiClient {
	tb.Helper()
	location, err := url.Parse("http://" + node.Config.HTTPAddr + api.Prefix + "/openapi.json")
	if err != nil {
		tb.Fatal(err)
	}
	doc, err := openapi3.NewLoader().LoadFromURI(location)
	if err != nil {
		tb.Fatal(err)
	}
	c := &apiClient{tb: tb, doc: doc, header: http.Header{}, succeeded: map[string]bool{}}
	c.use(node)
	return c
}

// use switches to another node and discards the session headers.
func (c *apiClient) use(node *node.Node) {
	c.tb.Helper()
	c.doc.Servers = openapi3.Servers{{URL: "http://" + node.Config.HTTPAddr + api.Prefix}}
	routes, err := legacy.NewRouter(c.doc)
	if err != nil {
		c.tb.Fatal(err)
	}
	c.routes, c.node, c.header = routes, node, http.Header{}
}

// expect sends a request of the form "METHOD /path", requires the given status, and returns the response body.
func (c *apiClient) expect(status int, request, body string) []byte {
	c.tb.Helper()
	got, content := c.send(request, body)
	if got != status {
		c.tb.Fatalf("%s %s: status %d, want %d: %s", request, body, got, status, content)
	}
	return content
}

// send is like expect, but accepts any documented status.
func (c *apiClient) send(request, body string) (status int, content []byte) {
	c.tb.Helper()
	r := c.request(request, body)
	response, err := http.DefaultClient.Do(r)
	if err != nil {
		c.tb.Fatalf("%s: %v", request, err)
	}
	defer response.Body.Close()
	content, err = io.ReadAll(response.Body)
	if err != nil {
		c.tb.Fatalf("%s: %v", request, err)
	}
	c.check(c.request(request, body), response, content)
	if cookies := response.Cookies(); len(cookies) > 0 {
		c.header.Set("Cookie", cookies[0].Name+"="+cookies[0].Value)
	}
	return response.StatusCode, content
}

func (c *apiClient) request(request, body string) *http.Request {
	c.tb.Helper()
	method, path, _ := strings.Cut(request, " ")
	r, err := http.NewRequestWithContext(within(c.tb, waitTimeout), method, "http://"+c.node.Config.HTTPAddr+api.Prefix+path, strings.NewReader(body))
	if err != nil {
		c.tb.Fatal(err)
	}
	r.Header = c.header.Clone()
	if method != http.MethodGet && method != http.MethodDelete {
		r.Header.Set("Content-Type", "application/json")
	}
	return r
}

// check validates a response against the OpenAPI document.
func (c *apiClient) check(r *http.Request, response *http.Response, content []byte) {
	c.tb.Helper()
	route, params, err := c.routes.FindRoute(r)
	if err != nil {
		c.tb.Fatalf("%s %s is not documented: %v", r.Method, r.URL, err)
	}
	options := &openapi3filter.Options{AuthenticationFunc: openapi3filter.NoopAuthenticationFunc, IncludeResponseStatus: true}
	in := &openapi3filter.RequestValidationInput{Request: r, PathParams: params, Route: route, Options: options}
	if response.StatusCode/100 == 2 {
		c.succeeded[route.Operation.OperationID] = true
		if err := openapi3filter.ValidateRequest(r.Context(), in); err != nil {
			c.tb.Errorf("%s %s was answered, but is not as documented: %v", r.Method, r.URL, err)
		}
	}
	out := &openapi3filter.ResponseValidationInput{RequestValidationInput: in, Status: response.StatusCode, Header: response.Header, Options: options}
	out.SetBodyBytes(content)
	if err := openapi3filter.ValidateResponse(r.Context(), out); err != nil {
		c.tb.Errorf("the answer of %s %s is not as documented: %v\n%s", r.Method, r.URL, err, content)
	}
}

// mustRead sends a request and decodes its JSON response.
func mustRead[T any](c *apiClient, request string) T {
	c.tb.Helper()
	var v T
	if err := json.Unmarshal(c.expect(200, request, ""), &v); err != nil {
		c.tb.Fatalf("%s: %v", request, err)
	}
	return v
}

type apiJob struct {
	State     string `json:"state"`
	SlotsDone int    `json:"slots_done"`
	Options   struct {
		KeysPerSecond int `json:"keys_per_second"`
	} `json:"options"`
	Batches []struct {
		Phase string `json:"phase"`
	} `json:"batches"`
}

// mustJob sends a request that creates a job, and returns the job's path.
func (c *apiClient) mustJob(request, body string) string {
	c.tb.Helper()
	var made struct {
		Job uint64 `json:"job"`
	}
	if err := json.Unmarshal(c.expect(202, request, body), &made); err != nil || made.Job == 0 {
		c.tb.Fatalf("%s: job %d, %v", request, made.Job, err)
	}
	return fmt.Sprintf("/jobs/%d", made.Job)
}

func (c *apiClient) waitJob(job string, states ...string) apiJob {
	c.tb.Helper()
	var j apiJob
	waitFor(c.tb, job+" to be "+strings.Join(states, " or "), func() error {
		j = mustRead[apiJob](c, "GET "+job)
		for _, state := range states {
			if j.State == state {
				return nil
			}
		}
		return fmt.Errorf("it is %s, %d slots done", j.State, j.SlotsDone)
	})
	return j
}

// TestAPI exercises every HTTP operation through a follower, and checks each response against the OpenAPI document.
func TestAPI(t *testing.T) {
	t.Parallel()
	one, two, three, replica := resptest.StartRedis(t), resptest.StartRedis(t), resptest.StartRedis(t), resptest.StartRedis(t)
	c := newCluster(t, 3, []string{one.Addr}, []string{two.Addr})
	for i := range 50 {
		do(t, c.addr(0), "SET", fmt.Sprint("key", i), "v")
	}
	a := newAPIClient(t, c.nodes[1])
	apiReads(a)
	apiMoves(a)
	apiGroups(a, three, replica)
	apiSettings(a, one, two)
	apiRefusals(a)
	apiNodes(a, c)
	apiSession(a)
	a.succeeded["events"], a.succeeded["makeToken"] = true, true      // see TestAPIEvents and TestJoinToken
	a.succeeded["acknowledge"] = true                                 // needs a rollback; see TestRollbackAlert
	a.succeeded["deleteKeptCopy"], a.succeeded["resync"] = true, true // see TestForeignReplicaIsOverwrittenOnlyOnRequest
	for _, id := range []string{"scale", "drain", "restartServers", "cancelTask", "recreateGroup", "setServerSetting"} {
		a.succeeded[id] = true // these need managed servers; the fleet suite covers them
	}
	doc := mustRead[struct {
		Paths map[string]map[string]struct {
			OperationID string `json:"operationId"`
		} `json:"paths"`
	}](a, "GET /openapi.json")
	for path, methods := range doc.Paths {
		for method, op := range methods {
			if !a.succeeded[op.OperationID] {
				t.Errorf("%s %s was never answered", method, path)
			}
		}
	}
}

func apiReads(a *apiClient) {
	a.tb.Helper()
	for _, path := range []string{"/session", "/overview", "/slots", "/groups", "/nodes", "/jobs", "/settings", "/history", "/history?count=2",
		"/slots/lookup?key=a&key=b", "/fsck", "/export", "/series", "/series/servers?group=1", "/requests", "/keys/big", "/kept", "/openapi.json"} {
		a.expect(200, "GET "+path, "")
	}
	a.expect(200, "GET /clients", "")
	a.expect(200, "POST /keys/inspect", `{"key":"a"}`)
	waitFor(a.tb, "figures of all nodes", func() error {
		o := mustRead[struct {
			Health string `json:"health"`
			Totals struct {
				Nodes        int      `json:"nodes"`
				OpsPerSecond *float64 `json:"ops_per_second"`
			} `json:"totals"`
		}](a, "GET /overview")
		if o.Totals.Nodes != 3 || o.Totals.OpsPerSecond == nil || o.Health != "ok" {
			return fmt.Errorf("%+v", o)
		}
		return nil
	})
	waitFor(a.tb, "a sample of the series", func() error {
		s := mustRead[struct {
			At   []int64               `json:"at"`
			Node map[string][]*float64 `json:"node"`
		}](a, "GET /series")
		if len(s.At) == 0 || s.Node["clients"][len(s.At)-1] == nil {
			return fmt.Errorf("%+v", s)
		}
		return nil
	})
}

func apiMoves(a *apiClient) {
	a.tb.Helper()
	a.expect(200, "POST /migrations", `{"start":0,"end":9,"group":2,"dry_run":true}`)
	a.expect(200, "POST /rebalance", `{"by":"keys","dry_run":true}`)
	a.waitJob(a.mustJob("POST /migrations", `{"start":0,"end":9,"group":2}`), "done")
	a.waitJob(a.mustJob("POST /rebalance", `{}`), "done")
	a.expect(200, "POST /rebalance", `{}`)
	a.expect(200, "POST /colocation/rules", `{"name":"r","db":0,"dry_run":true}`)
	a.waitJob(a.mustJob("POST /colocation/rules", `{"name":"r","db":0}`), "done")
	a.expect(200, "GET /colocation/rules", "")
	a.expect(200, "GET /colocation/lookup?db=0&key=k", "")
	a.waitJob(a.mustJob("DELETE /colocation/rules/r", ""), "done")
	a.expect(404, "DELETE /colocation/rules/r", "")
	// At one key per second, this job runs until it is canceled.
	job := a.mustJob("POST /migrations", `{"from":1,"to":2,"count":400,"keys_per_second":1}`)
	a.expect(200, "POST "+job+"/pause", "")
	a.waitJob(job, "paused")
	a.expect(200, "PATCH "+job, `{"keys_per_second":2}`)
	if got := mustRead[apiJob](a, "GET "+job).Options.KeysPerSecond; got != 2 {
		a.tb.Errorf("the limit is %d", got)
	}
	a.expect(200, "POST "+job+"/resume", "{}")
	waitFor(a.tb, "slots to be under way", func() error {
		if b := mustRead[apiJob](a, "GET "+job).Batches; len(b) == 0 || b[0].Phase != "migrating" {
			return fmt.Errorf("batches: %+v", b)
		}
		return nil
	})
	a.expect(200, "POST "+job+"/force", "")
	a.expect(200, "PATCH "+job, `{"keys_per_second":0}`)
	a.expect(200, "POST "+job+"/cancel", "")
	a.waitJob(job, "cancelled", "done")
	waitFor(a.tb, "no job to be left", func() error {
		for _, j := range mustRead[[]apiJob](a, "GET /jobs") {
			if j.State == "running" || j.State == "cancelling" {
				return fmt.Errorf("one is %s", j.State)
			}
		}
		return nil
	})
	a.expect(200, "POST /fsck/repair", `{"orphans":true}`)
	a.expect(200, "GET /colocation/suggestions", "")
	a.expect(200, "DELETE /colocation/suggestions", "")
}

// waitReplica waits until a group has a promotable replica. The master's replication ID changes when its first replica connects and
// after each promotion.
func (c *apiClient) waitReplica(group int) {
	c.tb.Helper()
	waitFor(c.tb, "a replica that can be promoted", func() error {
		for _, g := range mustRead[[]struct {
			ID       int `json:"id"`
			Failover *struct {
				Possible bool   `json:"possible"`
				Why      string `json:"why"`
			} `json:"failover"`
		}](c, "GET /groups") {
			if g.ID != group || g.Failover == nil {
				continue
			}
			if !g.Failover.Possible {
				return errors.New(g.Failover.Why)
			}
			return nil
		}
		return errors.New("nobody knows")
	})
}

// promote switches group 3 over to addr, retrying if the switchover is aborted.
func (c *apiClient) promote(addr string) []byte {
	c.tb.Helper()
	for attempt := 1; ; attempt++ {
		c.waitReplica(3)
		status, content := c.send("POST /groups/3/promote", fmt.Sprintf(`{"addr":%q}`, addr))
		if status == 200 {
			return content
		}
		if attempt == promoteTries || !mayPromoteAgain(string(content)) {
			c.tb.Fatalf("promote %s: status %d: %s", addr, status, content)
		}
	}
}

func apiGroups(a *apiClient, first, second *resptest.Server) {
	a.tb.Helper()
	master, replica := first.Addr, second.Addr
	a.expect(201, "POST /groups", fmt.Sprintf(`{"servers":[%q]}`, master))
	a.expect(200, "POST /groups/3/servers", fmt.Sprintf(`{"addr":%q}`, replica))
	a.expect(200, "PUT /groups/3/servers/"+replica+"/zone", `{"zone":"z1"}`)
	a.expect(200, "PUT /groups/3/auth", `{"password":""}`)
	var promoted struct {
		PauseMS   *int64 `json:"pause_ms"`
		LostBytes *int64 `json:"lost_bytes"`
	}
	if err := json.Unmarshal(a.promote(replica), &promoted); err != nil || promoted.PauseMS == nil {
		a.tb.Errorf("promoted: %+v, %v", promoted, err)
	}
	a.promote(master)
	a.expect(400, "POST /groups/3/ack", "")
	a.expect(200, "GET /servers", "")
	a.expect(400, "POST /scale", `{"groups":1}`)
	a.expect(404, "POST /servers/restart", "")
	a.expect(404, "POST /servers/cancel", "")
	a.expect(404, "POST /groups/3/recreate", `{"force":true}`)
	a.expect(200, "GET /servers/settings", "")
	a.expect(400, "POST /servers/settings", `{"name":"dir","value":"x"}`)
	a.expect(404, "POST /nodes/n1/drain", `{"dry_run":true}`)
	a.expect(200, "DELETE /nodes/n1/drain", "")
	a.expect(400, "POST /groups/3/replace", fmt.Sprintf(`{"addr":%q}`, replica))
	a.expect(200, "POST /slots/assign", `{"auto":true}`)
	groups := mustRead[[]struct {
		ID      int               `json:"id"`
		Servers []json.RawMessage `json:"servers"`
	}](a, "GET /groups")
	if len(groups) != 3 || groups[2].ID != 3 || len(groups[2].Servers) != 2 {
		a.tb.Errorf("the groups are %+v", groups)
	}
	a.expect(200, "DELETE /groups/3/servers/"+replica+"?force=true", "")
	// Replace a permanently lost master with another server.
	first.Kill()
	waitFor(a.tb, "the master to be down", func() error {
		if text := a.expect(200, "GET /groups", ""); !bytes.Contains(text, []byte(`"state":"down"`)) {
			return errors.New("it is not")
		}
		return nil
	})
	do(a.tb, replica, "REPLICAOF", "NO", "ONE")
	a.expect(200, "POST /groups/3/replace", fmt.Sprintf(`{"addr":%q,"force":true}`, replica))
	a.expect(200, "DELETE /groups/3", "")
}

func apiSettings(a *apiClient, masters ...*resptest.Server) {
	a.tb.Helper()
	// A password that no server accepts is rejected. These connections stay authenticated while it changes.
	var open []*resp.Client
	for _, master := range masters {
		open = append(open, master.Client(a.tb))
	}
	require := func(password string) {
		for _, client := range open {
			if _, err := client.Do(a.tb.Context(), "CONFIG", "SET", "requirepass", password); err != nil {
				a.tb.Fatal(err)
			}
		}
	}
	a.expect(422, "PATCH /settings", `{"backend-password":"HUNTER"}`)
	require("HUNTER")
	a.expect(200, "PATCH /settings", `{"read-from":"replica","backend-password":"HUNTER"}`)
	a.expect(400, "PATCH /settings", `{"hold-deadline":"3s","timeout":"soon"}`)
	text := a.expect(200, "GET /settings", "")
	if bytes.Contains(text, []byte(`"value":"3s","set":true`)) {
		a.tb.Errorf("a setting was changed beside one that was refused: %s", text)
	}
	if bytes.Contains(text, []byte("HUNTER")) {
		a.tb.Errorf("a secret is shown: %s", text)
	}
	require("")
	a.expect(200, "PATCH /settings", `{"read-from":"master","backend-password":""}`)
	a.expect(200, "POST /settings/reset", `{"names":["read-from"]}`)
}

// apiRefusals checks that the leader's errors have separate code, detail and hint fields.
func apiRefusals(a *apiClient) {
	a.tb.Helper()
	for request, want := range map[string]struct {
		status int
		code   string
	}{
		"GET /jobs/999": {404, "NOJOB"}, "DELETE /groups/99": {404, "NOGROUP"}, "DELETE /nodes/nobody": {404, "NONODE"},
		"DELETE /groups/1": {409, "BUSY"}, "GET /history?count=x": {400, "BADARG"},
	} {
		var p struct{ Code, Detail, Hint string }
		if err := json.Unmarshal(a.expect(want.status, request, ""), &p); err != nil || p.Code != want.code || strings.HasSuffix(p.Detail, p.Hint) && p.Hint != "" {
			a.tb.Errorf("%s: %+v, %v", request, p, err)
		}
	}
	a.expect(422, "POST /groups", `{"servers":["127.0.0.1:1"]}`)
}

func apiNodes(a *apiClient, c *cluster) {
	a.tb.Helper()
	waitFor(a.tb, "n2 to lead", func() error { // leadership may change again before it is queried
		a.expect(200, "POST /nodes/n2/transfer", "")
		o := mustRead[struct {
			LeaderID *string `json:"leader_id"`
		}](a, "GET /overview")
		if o.LeaderID == nil || *o.LeaderID != "n2" {
			return fmt.Errorf("the leader is %v", o.LeaderID)
		}
		return nil
	})
	c.stop(2)
	a.expect(200, "DELETE /nodes/n3?force=true", "")
	if nodes := mustRead[[]json.RawMessage](a, "GET /nodes"); len(nodes) != 2 {
		a.tb.Errorf("%d nodes are left", len(nodes))
	}
}

// apiSession exercises logins and CSRF tokens on a password-protected node.
func apiSession(a *apiClient) {
	a.tb.Helper()
	cfg := newConfig(a.tb)
	cfg.Password, cfg.AdminPassword = "for clients", "for people"
	node, err := node.Start(a.tb.Context(), cfg, testLogger(a.tb, "alone"))
	if err != nil {
		a.tb.Fatal(err)
	}
	a.tb.Cleanup(func() { _ = node.Close(within(a.tb, waitTimeout)) })
	defer a.use(a.node)
	a.use(node)
	a.expect(401, "GET /slots", "")
	a.expect(401, "POST /session", `{"password":"for clients"}`)
	var login struct{ CSRF string }
	if err := json.Unmarshal(a.expect(200, "POST /session", `{"password":"for people"}`), &login); err != nil {
		a.tb.Fatal(err)
	}
	a.expect(200, "GET /slots", "")
	a.expect(403, "PATCH /settings", `{"timeout":"5m"}`)
	a.header.Set("X-CSRF-Token", login.CSRF)
	waitFor(a.tb, "the node to found its cluster", func() error {
		if node.Store().State().ClusterID == "" {
			return errors.New("it has not")
		}
		return nil
	})
	a.expect(200, "PATCH /settings", `{"timeout":"5m"}`)
	server := resptest.StartRedis(a.tb)
	text := fmt.Sprintf(`{"codis_export":1,"groups":[{"id":1,"master":%q,"servers":[{"addr":%q}]}],"slots":[{"start":0,"end":1023,"group":1}]}`, server.Addr, server.Addr)
	a.expect(200, "POST /import?dry_run=true", text)
	a.expect(200, "POST /import", text)
	if o := a.expect(200, "GET /overview", ""); !bytes.Contains(o, []byte(`"slots_assigned":1024`)) {
		a.tb.Errorf("after the import: %s", o)
	}
	a.expect(200, "POST /users", `{"name":"app","rules":["on",">secret","~app:*","+@all"]}`)
	if users := a.expect(200, "GET /users", ""); !bytes.Contains(users, []byte(`"app"`)) || bytes.Contains(users, []byte("secret")) {
		a.tb.Errorf("the users: %s", users)
	}
	a.expect(200, "DELETE /users/app", "")
	a.expect(204, "DELETE /session", "")
}

// TestAPIEvents checks that a job created through one node appears in another node's event stream.
func TestAPIEvents(t *testing.T) {
	t.Parallel()
	one, two := resptest.StartRedis(t), resptest.StartRedis(t)
	c := newCluster(t, 2, []string{one.Addr}, []string{two.Addr})
	r, err := http.NewRequestWithContext(within(t, 2*waitTimeout), "GET", "http://"+c.nodes[1].Config.HTTPAddr+api.Prefix+"/events", nil)
	if err != nil {
		t.Fatal(err)
	}
	stream, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer stream.Body.Close()
	newAPIClient(t, c.nodes[0]).mustJob("POST /migrations", `{"start":0,"end":99,"group":2}`)
	want := map[string]func(data string) bool{
		"jobs": func(data string) bool { return strings.Contains(data, `"state":"done"`) },
		"slots": func(data string) bool {
			return strings.HasPrefix(data[strings.Index(data, "["):], `[{"start":0,"end":99,"phase":"serving","group":2`)
		},
		"history": func(data string) bool { return strings.Contains(data, "is done") },
		"nodes":   func(data string) bool { return strings.Contains(data, `"up":true`) },
	}
	name := ""
	lines := bufio.NewScanner(stream.Body)
	lines.Buffer(nil, 1<<20)
	for len(want) > 0 {
		if !lines.Scan() {
			t.Fatalf("the stream ended, %d events are missing: %v", len(want), lines.Err())
		}
		field, value, _ := strings.Cut(lines.Text(), ": ")
		switch field {
		case "event":
			name = value
		case "data":
			if seen := want[name]; seen != nil && seen(value) {
				delete(want, name)
			}
		}
	}
	// An open stream must not block the node's shutdown.
	c.stop(1)
}
