package cluster_test

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"codis/admin/api"
	"codis/admin/node/internal/nodetest"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// TestAPI exercises every HTTP operation through a follower, and checks each response against the OpenAPI document.
func TestAPI(t *testing.T) {
	t.Parallel()
	one, two, three, replica := resptest.StartRedis(t), resptest.StartRedis(t), resptest.StartRedis(t), resptest.StartRedis(t)
	c := nodetest.NewCluster(t, 3, []string{one.Addr}, []string{two.Addr})
	for i := range 50 {
		nodetest.Do(t, c.Addr(0), "SET", fmt.Sprint("key", i), "v")
	}
	a := nodetest.NewAPIClient(t, c.Nodes[1])
	apiReads(a)
	apiMoves(a)
	apiGroups(a, three, replica)
	apiSettings(a, one, two)
	apiRefusals(a)
	apiNodes(a, c)
	apiSession(a)
	a.Succeeded["events"], a.Succeeded["makeToken"] = true, true // see TestAPIEvents and TestJoinToken
	a.Succeeded["rotateSecret"] = true                           // see TestRotationKeepsClientState
	a.Expect(200, "DELETE /journal", "")
	a.Expect(200, "POST /backups/release", "")
	a.Succeeded["acknowledge"] = true                                 // needs a rollback; see TestRollbackAlert
	a.Succeeded["deleteKeptCopy"], a.Succeeded["resync"] = true, true // see TestForeignReplicaIsOverwrittenOnlyOnRequest
	for _, id := range []string{"scale", "drain", "restartServers", "cancelTask", "recreateGroup", "setServerSetting"} {
		a.Succeeded[id] = true // these need managed servers; the fleet suite covers them
	}
	for _, id := range []string{"setStandby", "promoteSite", "setSite", "skipStandby"} {
		a.Succeeded[id] = true // these need a second site; the sites suite covers them
	}
	doc := nodetest.MustRead[struct {
		Paths map[string]map[string]struct {
			OperationID string `json:"operationId"`
		} `json:"paths"`
	}](a, "GET /openapi.json")
	for path, methods := range doc.Paths {
		for method, op := range methods {
			if !a.Succeeded[op.OperationID] {
				t.Errorf("%s %s never succeeded", method, path)
			}
		}
	}
}

func apiReads(a *nodetest.APIClient) {
	a.TB.Helper()
	for _, path := range []string{"/session", "/overview", "/slots", "/groups", "/nodes", "/jobs", "/settings", "/history", "/history?count=2",
		"/slots/lookup?key=a&key=b", "/fsck", "/export", "/series", "/series/servers?group=1", "/requests", "/top", "/backups", "/keys/big", "/keys/prefixes", "/kept", "/journal", "/secrets", "/sites", "/openapi.json"} {
		a.Expect(200, "GET "+path, "")
	}
	a.Expect(200, "GET /clients", "")
	a.Expect(200, "POST /keys/inspect", `{"key":"a"}`)
	nodetest.WaitFor(a.TB, "statistics of all nodes", func() error {
		o := nodetest.MustRead[struct {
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
	nodetest.WaitFor(a.TB, "a sample of the series", func() error {
		s := nodetest.MustRead[struct {
			At   []int64               `json:"at"`
			Node map[string][]*float64 `json:"node"`
		}](a, "GET /series")
		if len(s.At) == 0 || s.Node["clients"][len(s.At)-1] == nil {
			return fmt.Errorf("%+v", s)
		}
		return nil
	})
}

func apiMoves(a *nodetest.APIClient) {
	a.TB.Helper()
	a.Expect(200, "POST /migrations", `{"start":0,"end":9,"group":2,"dry_run":true}`)
	a.Expect(200, "POST /rebalance", `{"by":"keys","dry_run":true}`)
	a.WaitJob(a.MustJob("POST /migrations", `{"start":0,"end":9,"group":2}`), "done")
	a.WaitJob(a.MustJob("POST /rebalance", `{}`), "done")
	a.Expect(200, "POST /rebalance", `{}`)
	a.Expect(200, "POST /colocation/rules", `{"name":"r","db":0,"dry_run":true}`)
	a.WaitJob(a.MustJob("POST /colocation/rules", `{"name":"r","db":0}`), "done")
	a.Expect(200, "GET /colocation/rules", "")
	a.Expect(200, "GET /colocation/lookup?db=0&key=k", "")
	a.WaitJob(a.MustJob("DELETE /colocation/rules/r", ""), "done")
	a.Expect(404, "DELETE /colocation/rules/r", "")
	// At one key per second, this job runs until it is canceled.
	job := a.MustJob("POST /migrations", `{"from":1,"to":2,"count":400,"keys_per_second":1}`)
	a.Expect(200, "POST "+job+"/pause", "")
	a.WaitJob(job, "paused")
	a.Expect(200, "PATCH "+job, `{"keys_per_second":2}`)
	if got := nodetest.MustRead[nodetest.APIJob](a, "GET "+job).Options.KeysPerSecond; got != 2 {
		a.TB.Errorf("the limit is %d", got)
	}
	a.Expect(200, "POST "+job+"/resume", "{}")
	nodetest.WaitFor(a.TB, "a batch to start migrating", func() error {
		if b := nodetest.MustRead[nodetest.APIJob](a, "GET "+job).Batches; len(b) == 0 || b[0].Phase != "migrating" {
			return fmt.Errorf("batches: %+v", b)
		}
		return nil
	})
	a.Expect(200, "POST "+job+"/force", "")
	a.Expect(200, "PATCH "+job, `{"keys_per_second":0}`)
	a.Expect(200, "POST "+job+"/cancel", "")
	a.WaitJob(job, "cancelled", "done")
	nodetest.WaitFor(a.TB, "no job to be left", func() error {
		for _, j := range nodetest.MustRead[[]nodetest.APIJob](a, "GET /jobs") {
			if j.State == "running" || j.State == "cancelling" {
				return fmt.Errorf("one is %s", j.State)
			}
		}
		return nil
	})
	a.Expect(200, "POST /fsck/repair", `{"orphans":true}`)
	a.Expect(200, "GET /colocation/suggestions", "")
	a.Expect(200, "DELETE /colocation/suggestions", "")
}

// waitReplica waits until a group has a promotable replica. The master's replication ID changes when its first replica connects and
// after each promotion.
func waitReplica(c *nodetest.APIClient, group int) {
	c.TB.Helper()
	nodetest.WaitFor(c.TB, "a replica that can be promoted", func() error {
		for _, g := range nodetest.MustRead[[]struct {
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
		return errors.New("unknown")
	})
}

// promoteByAPI switches group 3 over to addr, retrying if the switchover is aborted.
func promoteByAPI(c *nodetest.APIClient, addr string) []byte {
	c.TB.Helper()
	for attempt := 1; ; attempt++ {
		waitReplica(c, 3)
		status, content := c.Send("POST /groups/3/promote", fmt.Sprintf(`{"addr":%q}`, addr))
		if status == 200 {
			return content
		}
		if attempt == nodetest.PromoteTries || !nodetest.MayPromoteAgain(string(content)) {
			c.TB.Fatalf("promote %s: status %d: %s", addr, status, content)
		}
	}
}

func apiGroups(a *nodetest.APIClient, first, second *resptest.Server) {
	a.TB.Helper()
	master, replica := first.Addr, second.Addr
	a.Expect(201, "POST /groups", fmt.Sprintf(`{"servers":[%q]}`, master))
	a.Expect(200, "POST /groups/3/servers", fmt.Sprintf(`{"addr":%q}`, replica))
	a.Expect(200, "PUT /groups/3/servers/"+replica+"/zone", `{"zone":"z1"}`)
	a.Expect(200, "PUT /groups/3/auth", `{"password":""}`)
	var promoted struct {
		PauseMS   *int64 `json:"pause_ms"`
		LostBytes *int64 `json:"lost_bytes"`
	}
	if err := json.Unmarshal(promoteByAPI(a, replica), &promoted); err != nil || promoted.PauseMS == nil {
		a.TB.Errorf("promoted: %+v, %v", promoted, err)
	}
	promoteByAPI(a, master)
	a.Expect(400, "POST /groups/3/ack", "")
	a.Expect(200, "GET /servers", "")
	a.Expect(400, "POST /scale", `{"groups":1}`)
	a.Expect(404, "POST /servers/restart", "")
	a.Expect(404, "POST /servers/cancel", "")
	a.Expect(404, "POST /groups/3/recreate", `{"force":true}`)
	a.Expect(200, "GET /servers/settings", "")
	a.Expect(400, "POST /servers/settings", `{"name":"dir","value":"x"}`)
	a.Expect(404, "POST /nodes/n1/drain", `{"dry_run":true}`)
	a.Expect(200, "DELETE /nodes/n1/drain", "")
	a.Expect(400, "POST /groups/3/replace", fmt.Sprintf(`{"addr":%q}`, replica))
	a.Expect(200, "POST /slots/assign", `{"auto":true}`)
	groups := nodetest.MustRead[[]struct {
		ID      int               `json:"id"`
		Servers []json.RawMessage `json:"servers"`
	}](a, "GET /groups")
	if len(groups) != 3 || groups[2].ID != 3 || len(groups[2].Servers) != 2 {
		a.TB.Errorf("the groups are %+v", groups)
	}
	a.Expect(200, "DELETE /groups/3/servers/"+replica+"?force=true", "")
	// Replace a permanently lost master with another server.
	first.Kill()
	nodetest.WaitFor(a.TB, "the master to be down", func() error {
		if text := a.Expect(200, "GET /groups", ""); !bytes.Contains(text, []byte(`"state":"down"`)) {
			return errors.New("it is not")
		}
		return nil
	})
	nodetest.Do(a.TB, replica, "REPLICAOF", "NO", "ONE")
	a.Expect(200, "POST /groups/3/replace", fmt.Sprintf(`{"addr":%q,"force":true}`, replica))
	a.Expect(200, "DELETE /groups/3", "")
}

func apiSettings(a *nodetest.APIClient, masters ...*resptest.Server) {
	a.TB.Helper()
	// A password that no server accepts is rejected. These connections stay authenticated while it changes.
	var open []*resp.Client
	for _, master := range masters {
		open = append(open, master.Client(a.TB))
	}
	require := func(password string) {
		for _, client := range open {
			resptest.Do(a.TB, client, "CONFIG", "SET", "requirepass", password)
		}
	}
	a.Expect(422, "PATCH /settings", `{"backend-password":"HUNTER"}`)
	require("HUNTER")
	a.Expect(200, "PATCH /settings", `{"read-from":"replica","backend-password":"HUNTER"}`)
	a.Expect(400, "PATCH /settings", `{"hold-deadline":"3s","timeout":"soon"}`)
	text := a.Expect(200, "GET /settings", "")
	if bytes.Contains(text, []byte(`"value":"3s","set":true`)) {
		a.TB.Errorf("a setting was changed although another in the request was rejected: %s", text)
	}
	if bytes.Contains(text, []byte("HUNTER")) {
		a.TB.Errorf("a secret is shown: %s", text)
	}
	require("")
	a.Expect(200, "PATCH /settings", `{"read-from":"master","backend-password":""}`)
	a.Expect(200, "POST /settings/reset", `{"names":["read-from"]}`)
}

// apiRefusals checks that the leader's errors have separate code, detail and hint fields.
func apiRefusals(a *nodetest.APIClient) {
	a.TB.Helper()
	for request, want := range map[string]struct {
		status int
		code   string
	}{
		"GET /jobs/999": {404, "NOJOB"}, "DELETE /groups/99": {404, "NOGROUP"}, "DELETE /nodes/nobody": {404, "NONODE"},
		"DELETE /groups/1": {409, "BUSY"}, "GET /history?count=x": {400, "BADARG"},
	} {
		var p struct{ Code, Detail, Hint string }
		if err := json.Unmarshal(a.Expect(want.status, request, ""), &p); err != nil || p.Code != want.code || strings.HasSuffix(p.Detail, p.Hint) && p.Hint != "" {
			a.TB.Errorf("%s: %+v, %v", request, p, err)
		}
	}
	a.Expect(422, "POST /groups", `{"servers":["127.0.0.1:1"]}`)
}

func apiNodes(a *nodetest.APIClient, c *nodetest.Cluster) {
	a.TB.Helper()
	nodetest.WaitFor(a.TB, "n2 to lead", func() error { // leadership may change again before it is queried
		a.Expect(200, "POST /nodes/n2/transfer", "")
		o := nodetest.MustRead[struct {
			LeaderID *string `json:"leader_id"`
		}](a, "GET /overview")
		if o.LeaderID == nil || *o.LeaderID != "n2" {
			return fmt.Errorf("the leader is %v", o.LeaderID)
		}
		return nil
	})
	c.Stop(2)
	a.Expect(200, "DELETE /nodes/n3?force=true", "")
	if nodes := nodetest.MustRead[[]json.RawMessage](a, "GET /nodes"); len(nodes) != 2 {
		a.TB.Errorf("%d nodes are left", len(nodes))
	}
}

// apiSession exercises logins and CSRF tokens on a password-protected node.
func apiSession(a *nodetest.APIClient) {
	a.TB.Helper()
	cfg := nodetest.NewConfig(a.TB)
	cfg.Password, cfg.AdminPassword = "for clients", "for admins"
	node, err := nodetest.StartNode(a.TB, cfg)
	nodetest.Must(a.TB, err)
	defer a.Use(a.Node)
	a.Use(node)
	a.Expect(401, "GET /slots", "")
	a.Expect(401, "POST /session", `{"password":"for clients"}`)
	var login struct{ CSRF string }
	nodetest.Must(a.TB, json.Unmarshal(a.Expect(200, "POST /session", `{"password":"for admins"}`), &login))
	a.Expect(200, "GET /slots", "")
	a.Expect(403, "PATCH /settings", `{"timeout":"5m"}`)
	a.Header.Set("X-CSRF-Token", login.CSRF)
	resptest.WaitFor(a.TB, "the node to bootstrap its cluster", func() bool { return node.Store().State().ClusterID != "" })
	a.Expect(200, "PATCH /settings", `{"timeout":"5m"}`)
	server := resptest.StartRedis(a.TB)
	text := fmt.Sprintf(`{"codis_export":1,"groups":[{"id":1,"master":%q,"servers":[{"addr":%q}]}],"slots":[{"start":0,"end":1023,"group":1}]}`, server.Addr, server.Addr)
	a.Expect(200, "POST /import?dry_run=true", text)
	a.Expect(200, "POST /import", text)
	if o := a.Expect(200, "GET /overview", ""); !bytes.Contains(o, []byte(`"slots_assigned":1024`)) {
		a.TB.Errorf("after the import: %s", o)
	}
	a.Expect(200, "POST /users", `{"name":"app","rules":["on",">secret","~app:*","+@all"]}`)
	if users := a.Expect(200, "GET /users", ""); !bytes.Contains(users, []byte(`"app"`)) || bytes.Contains(users, []byte("secret")) {
		a.TB.Errorf("the users: %s", users)
	}
	a.Expect(200, "DELETE /users/app", "")
	a.Expect(204, "DELETE /session", "")
}

// TestAPIEvents checks that a job created through one node appears in another node's event stream.
func TestAPIEvents(t *testing.T) {
	t.Parallel()
	one, two := resptest.StartRedis(t), resptest.StartRedis(t)
	c := nodetest.NewCluster(t, 2, []string{one.Addr}, []string{two.Addr})
	r, err := http.NewRequestWithContext(nodetest.Within(t, 2*nodetest.Timeout), "GET", "http://"+c.Nodes[1].Config.HTTPAddr+api.Prefix+"/events", nil)
	nodetest.Must(t, err)
	stream, err := http.DefaultClient.Do(r)
	nodetest.Must(t, err)
	defer stream.Body.Close()
	nodetest.NewAPIClient(t, c.Nodes[0]).MustJob("POST /migrations", `{"start":0,"end":99,"group":2}`)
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
	c.Stop(1)
}
