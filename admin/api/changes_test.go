package api

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"codis/admin"
	"codis/raftstore/topology"
)

func TestRequestsBecomeCommands(t *testing.T) {
	tests := []struct{ request, body, want string }{
		{"GET /overview", "", "CODIS.INFO"},
		{"GET /slots", "", "CODIS.SLOTS"},
		{"GET /slots/lookup?key=a&key=%00b%20c", "", "CODIS.SLOT a \x00b c"},
		{"GET /groups", "", "CODIS.GROUPS"},
		{"GET /nodes", "", "CODIS.NODES"},
		{"GET /jobs", "", "CODIS.JOBS"},
		{"GET /jobs/7", "", "CODIS.JOB 7"},
		{"GET /settings", "", "CODIS.CONFIG GET *"},
		{"GET /history", "", "CODIS.HISTORY 100"},
		{"GET /history?count=5", "", "CODIS.HISTORY 5"},
		{"GET /requests", "", "CODIS.REQUESTS"},
		{"GET /keys/big?count=5", "", "CODIS.BIGKEYS 5"},
		{"GET /keys/prefixes?count=5", "", "CODIS.BIGKEYS PREFIXES COUNT 5"},
		{"GET /colocation/suggestions", "", "CODIS.COLOCATE SUGGEST"},
		{"DELETE /colocation/suggestions", "", "CODIS.COLOCATE FORGET"},
		{"GET /fsck", "", "CODIS.FSCK"},
		{"GET /export", "", "CODIS.EXPORT"},
		{"POST /groups", `{"id":2,"servers":["h:1","h:2"]}`, "CODIS.GROUP ADD 2 h:1 h:2"},
		{"POST /groups", `{"id":2,"servers":["h:1"],"force":true,"auth":{"password":"p"}}`, "CODIS.GROUP ADD 2 h:1 FORCE AUTH p"},
		{"POST /groups", `{"id":2,"servers":["h:1"],"auth":{"user":"u","password":"p"}}`, "CODIS.GROUP ADD 2 h:1 AUTH u p"},
		{"POST /groups", `{"servers":["h:1"]}`, "CODIS.GROUPS, CODIS.GROUP ADD 5 h:1"},
		{"DELETE /groups/2", "", "CODIS.GROUP DEL 2"},
		{"PUT /groups/2/auth", `{"password":""}`, "CODIS.GROUP AUTH 2 "},
		{"PUT /groups/2/auth", `{"user":"u","password":"p"}`, "CODIS.GROUP AUTH 2 u p"},
		{"POST /groups/2/servers", `{"addr":"h:1"}`, "CODIS.GROUP ATTACH 2 h:1"},
		{"POST /groups/2/servers", `{"addr":"h:1","force":true}`, "CODIS.GROUP ATTACH 2 h:1 FORCE"},
		{"DELETE /groups/2/servers/h:1", "", "CODIS.GROUP DETACH 2 h:1"},
		{"DELETE /groups/2/servers/h:1?force=true", "", "CODIS.GROUP DETACH 2 h:1 FORCE"},
		{"PUT /groups/2/servers/h:1/zone", `{"zone":"z 1"}`, "CODIS.GROUP ZONE 2 h:1 z 1"},
		{"POST /groups/2/promote", `{"addr":"h:1"}`, "CODIS.GROUP PROMOTE 2 h:1"},
		{"POST /groups/2/promote", `{"addr":"h:1","force":true,"dry_run":true}`, "CODIS.GROUP PROMOTE 2 h:1 FORCE DRYRUN"},
		{"POST /groups/2/servers/h:1/resync", `{"force":true}`, "CODIS.GROUP RESYNC 2 h:1 FORCE"},
		{"GET /top", "", "CODIS.TOP"},
		{"GET /backups", "", "CODIS.BACKUPS"},
		{"GET /kept", "", "CODIS.KEPT"},
		{"GET /journal", "", "CODIS.JOURNAL"},
		{"DELETE /journal", "", "CODIS.JOURNAL PURGE"},
		{"POST /backups/release", "", "CODIS.BACKUPS RELEASE"},
		{"DELETE /kept/c1", "", "CODIS.KEPT DEL c1"},
		{"POST /groups/2/ack", `{}`, "CODIS.GROUP ACK 2"},
		{"POST /groups/2/replace", `{"addr":"h:1","force":true}`, "CODIS.GROUP REPLACE 2 h:1 FORCE"},
		{"DELETE /nodes/n2", "", "CODIS.NODE REMOVE n2"},
		{"DELETE /nodes/n2?force=true", "", "CODIS.NODE REMOVE n2 FORCE"},
		{"POST /nodes/n2/transfer", "", "CODIS.NODE TRANSFER n2"},
		{"POST /nodes/n2/drain", `{"all":true}`, "CODIS.NODE DRAIN n2 ALL"},
		{"DELETE /nodes/n2/drain", "", "CODIS.NODE UNDRAIN n2"},
		{"POST /scale", `{"groups":3,"replicas":0,"dry_run":true}`, "CODIS.SCALE GROUPS 3 REPLICAS 0 DRYRUN"},
		{"GET /servers", "", "CODIS.SERVERS"},
		{"POST /servers/restart", "", "CODIS.SERVER RESTART"},
		{"POST /servers/cancel", "", "CODIS.SERVER CANCEL"},
		{"POST /groups/2/recreate", `{"force":true}`, "CODIS.SERVER RECREATE 2 FORCE"},
		{"GET /servers/settings", "", "CODIS.SERVER.CONFIG GET *"},
		{"POST /servers/settings", `{"name":"hz","value":"20"}`, "CODIS.SERVER.CONFIG SET hz 20"},
		{"GET /sites", "", "CODIS.SITES"},
		{"POST /sites/west/standby", "", "CODIS.SITE STANDBY west"},
		{"POST /sites/west/promote", `{"force":true,"dry_run":true}`, "CODIS.SITE PROMOTE west FORCE DRYRUN"},
		{"PUT /groups/2/servers/h:1/site", `{"site":"west"}`, "CODIS.GROUP SITE 2 h:1 west"},
		{"POST /jobs/7/skip-standby", "", "CODIS.JOB 7 SKIP-STANDBY"},
		{"GET /secrets", "", "CODIS.SECRETS"},
		{"POST /secrets/cluster/rotate", `{"force":true}`, "CODIS.SECRET ROTATE cluster FORCE"},
		{"POST /tokens", `{"valid":"15m"}`, "CODIS.NODE TOKEN VALID 15m"},
		{"POST /slots/assign", `{"start":0,"end":9,"group":1}`, "CODIS.ASSIGN 0 9 1"},
		{"POST /slots/assign", `{"auto":true}`, "CODIS.ASSIGN AUTO"},
		{"POST /migrations", `{"start":0,"end":9,"group":1}`, "CODIS.MIGRATE 0 9 1"},
		{"POST /migrations", `{"from":1,"to":2,"count":30,"dry_run":true}`, "CODIS.MIGRATE COUNT 30 1 2 DRYRUN"},
		{"POST /migrations", `{"start":0,"end":9,"group":1,"consent":true,"keys_per_second":5,"bytes_per_second":6}`, "CODIS.MIGRATE 0 9 1 CONSENT KEYS 5 BYTES 6"},
		{"POST /migrations", `{"start":0,"end":9,"group":1,"force":true}`, "CODIS.MIGRATE 0 9 1 FORCE"},
		{"POST /colocation/rules", `{"name":"r","db":0,"prefixes":["a","DRYRUN"]}`, "CODIS.COLOCATE ADD r DB 0 PREFIX a PREFIX DRYRUN"},
		{"DELETE /colocation/rules/r?dry_run=true", "", "CODIS.COLOCATE DEL r DRYRUN"},
		{"GET /colocation/rules", "", "CODIS.COLOCATE LIST"},
		{"GET /colocation/lookup?db=1&key=k", "", "CODIS.COLOCATE LOOKUP 1 k"},
		{"POST /rebalance", "", "CODIS.REBALANCE"},
		{"POST /rebalance", `{"force":true}`, "CODIS.REBALANCE FORCE"},
		{"POST /rebalance", `{"by":"keys","weights":{"2":0},"dry_run":true}`, "CODIS.REBALANCE DRYRUN BY keys WEIGHT 2 0"},
		{"POST /jobs/7/pause", "", "CODIS.JOB 7 PAUSE"},
		{"POST /jobs/7/resume", "{}", "CODIS.JOB 7 RESUME"},
		{"POST /jobs/7/cancel", " ", "CODIS.JOB 7 CANCEL"},
		{"POST /jobs/7/force", "", "CODIS.JOB 7 FORCE"},
		{"PATCH /jobs/7", `{"keys_per_second":0}`, "CODIS.JOB 7 LIMIT KEYS 0"},
		{"PATCH /jobs/7", `{"keys_per_second":1,"bytes_per_second":2}`, "CODIS.JOB 7 LIMIT KEYS 1 BYTES 2"},
		{"PATCH /settings", `{"timeout":"5s","lease":"6s"}`, "CODIS.CONFIG SET lease 6s timeout 5s"},
		{"POST /settings/reset", `{"names":["lease","timeout"]}`, "CODIS.CONFIG RESET lease timeout"},
		{"GET /users", "", "CODIS.USERS"},
		{"POST /users", `{"name":"ann","rules":["on","role:read"]}`, "CODIS.USER SET ann on role:read"},
		{"DELETE /users/ann", "", "CODIS.USER DELETE ann"},
		{"POST /import", `{"codis_export":1}`, `CODIS.IMPORT {"codis_export":1}`},
		{"POST /import?dry_run=true", `{"codis_export":1}`, `CODIS.IMPORT {"codis_export":1} DRYRUN`},
		{"POST /fsck/repair", `{}`, "CODIS.FSCK REPAIR"},
		{"POST /fsck/repair", `{"orphans":true}`, "CODIS.FSCK REPAIR ORPHANS"},
		{"POST /fsck/repair", `{"rescue":true}`, "CODIS.FSCK REPAIR RESCUE"},
	}
	ops := newFakeOps()
	s, _ := newServer(t, ops, "")
	commands := map[string]bool{}
	for _, tt := range tests {
		t.Run(tt.request+" "+tt.body, func(t *testing.T) {
			method, path, _ := strings.Cut(tt.request, " ")
			r := send(t, s, request{method: method, path: path, body: tt.body})
			if r.StatusCode/100 != 2 {
				t.Fatalf("got %d: %s", r.StatusCode, r.body)
			}
			if got := strings.Join(ops.take(), ", "); got != tt.want {
				t.Errorf("got %q, want %q", got, tt.want)
			}
		})
		path, _, _ := strings.Cut(tt.request, "?")
		commands[path] = true
	}
	for _, rt := range routes() {
		example := strings.NewReplacer("/jobs/{id}", "/jobs/7", "/groups/{id}", "/groups/2", "/kept/{id}", "/kept/c1", "/nodes/{id}", "/nodes/n2", "{addr}", "h:1", "/users/{name}", "/users/ann", "/rules/{name}", "/rules/r", "/secrets/{name}", "/secrets/cluster", "/sites/{name}", "/sites/west").Replace(rt.pattern)
		if rt.forms != nil && !commands[rt.method+" "+example] {
			t.Errorf("%s %s was not tried", rt.method, rt.pattern)
		}
	}
	if !slices.ContainsFunc(ops.callers, func(c string) bool { return strings.HasSuffix(c, " http") }) {
		t.Errorf("the caller name does not mention HTTP: %q", ops.callers[0])
	}
}

func TestInvalidRequestsAreRejected(t *testing.T) {
	tests := []struct {
		name, request, body string
		status              int
		detail              string
	}{
		{"no such path", "GET /slot", "", 404, "/api/v1/slot not found"},
		{"no such method", "PUT /slots", "{}", 405, "PUT is not allowed for"},
		{"unknown field", "POST /migrations", `{"start":0,"end":9,"group":1,"colour":"red"}`, 400, `unknown field "colour"`},
		{"unknown field inside", "POST /groups", `{"id":2,"servers":["h:1"],"auth":{"pass":"x"}}`, 400, `unknown field "pass"`},
		{"wrong kind", "POST /migrations", `{"start":"zero","end":9,"group":1}`, 400, `field "start": the value has the wrong type (string)`},
		{"no JSON", "POST /rebalance", `{`, 400, "request body"},
		{"no object", "POST /rebalance", `[1]`, 400, "wrong type (array)"},
		{"more than an object", "POST /rebalance", `{} {}`, 400, "after the JSON object"},
		{"too large", "POST /rebalance", `{"by":"` + strings.Repeat("x", maxBody) + `"}`, 413, "exceeds 1048576 bytes"},
		{"missing field", "POST /migrations", `{"start":0,"end":9}`, 400, "expected either start, end, group, or count, from, to"},
		{"both forms", "POST /migrations", `{"start":0,"end":9,"group":1,"count":4}`, 400, "either start, end, group"},
		{"neither form", "POST /migrations", `{}`, 400, "either start, end, group"},
		{"auto and a range", "POST /slots/assign", `{"auto":true,"start":1}`, 400, "expected either start, end, group, or auto"},
		{"a keyword as an address", "POST /groups", `{"id":2,"servers":["h:1","AUTH","x"]}`, 400, `"AUTH" is not host:port`},
		{"a keyword as a weight's group", "POST /rebalance", `{"weights":{"DRYRUN":1}}`, 400, `field "weights": the value has the wrong type (number DRYRUN)`},
		{"nothing to change", "PATCH /jobs/7", `{}`, 400, "expected KEYS n, BYTES n or both"},
		{"no settings", "PATCH /settings", `{}`, 400, "expected at least one setting"},
		{"bad force", "DELETE /nodes/n2?force=maybe", "", 400, "expected true or false"},
		{"unknown parameter", "DELETE /nodes/n2?froce=true", "", 400, `unknown parameter "froce"`},
		{"no keys", "GET /slots/lookup", "", 400, `field "key" is missing`},
		{"half a range", "GET /slots?start=1", "", 400, "wrong number of arguments"},
		{"bad since", "GET /series?since=x", "", 400, "expected Unix milliseconds"},
		{"log in to nothing", "POST /session", `{"password":"x"}`, 400, "no password is set"},
	}
	ops := newFakeOps()
	s, _ := newServer(t, ops, "")
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			method, path, _ := strings.Cut(tt.request, " ")
			r := send(t, s, request{method: method, path: path, body: tt.body})
			if p := r.problem(t); r.StatusCode != tt.status || !strings.Contains(p.Detail, tt.detail) {
				t.Errorf("got %d %q, want %d %q", r.StatusCode, p.Detail, tt.status, tt.detail)
			}
			if commands := ops.take(); len(commands) != 0 {
				t.Errorf("the rejected request still ran: %q", commands)
			}
		})
	}
	if got := send(t, s, request{method: "PUT", path: "/jobs/7"}).Header.Get("Allow"); got != "GET, PATCH" {
		t.Errorf("Allow is %q", got)
	}
	r := send(t, s, request{method: "POST", path: "/rebalance", header: map[string]string{"Content-Type": "text/plain"}})
	if r.problem(t); r.StatusCode != http.StatusUnsupportedMediaType {
		t.Errorf("text: got %d", r.StatusCode)
	}
}

func TestRefusalsBecomeProblems(t *testing.T) {
	tests := []struct {
		err  error
		want int
	}{
		{&topology.Error{Code: topology.CodeBadArg, Message: "m", Hint: "do it"}, 400},
		{&topology.Error{Code: topology.CodeNoGroup, Message: "m"}, 404},
		{&topology.Error{Code: topology.CodeBusy, Message: "m"}, 409},
		{&topology.Error{Code: topology.CodeUpgrade, Message: "m"}, 409},
		{&topology.Error{Code: admin.CodeServer, Message: "m"}, 422},
		{&topology.Error{Code: admin.CodeNoLeader, Message: "m"}, 503},
		{&topology.Error{Code: admin.CodeUnknown, Message: "m"}, 504},
		{&topology.Error{Code: "ERR", Message: "m"}, 500},
		{fmt.Errorf("wrapped: %w", &topology.Error{Code: topology.CodeStale, Message: "m"}), 409},
		{errors.New("m"), 500},
	}
	ops := newFakeOps()
	s, _ := newServer(t, ops, "")
	for _, tt := range tests {
		ops.err = tt.err
		r := send(t, s, request{method: "POST", path: "/jobs/7/pause"})
		p := r.problem(t)
		var refusal *topology.Error
		if errors.As(tt.err, &refusal) && (p.Code != string(refusal.Code) || p.Hint != refusal.Hint) {
			t.Errorf("%v: got %+v", tt.err, p)
		}
		if r.StatusCode != tt.want || p.Detail != "m" {
			t.Errorf("%v: got %d %q, want %d", tt.err, r.StatusCode, p.Detail, tt.want)
		}
	}
}

func TestJobsAreAccepted(t *testing.T) {
	ops := newFakeOps()
	s, _ := newServer(t, ops, "")
	ops.set("CODIS.REBALANCE", `{"job":9}`)
	r := send(t, s, request{method: "POST", path: "/rebalance"})
	if r.StatusCode != http.StatusAccepted || r.Header.Get("Location") != "/api/v1/jobs/9" {
		t.Errorf("got %d, Location %q", r.StatusCode, r.Header.Get("Location"))
	}
	ops.set("CODIS.REBALANCE", `{"job":null}`)
	r = send(t, s, request{method: "POST", path: "/rebalance"})
	if r.StatusCode != http.StatusOK || r.Header.Get("Location") != "" {
		t.Errorf("nothing to do: got %d, Location %q", r.StatusCode, r.Header.Get("Location"))
	}
}
