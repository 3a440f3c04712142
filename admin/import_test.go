package admin

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"codis/admin/admintest"
	"codis/admin/internal/importer"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// exported builds a cluster that uses every part of the export format, and returns its servers and its export.
func exported(t *testing.T) (servers *admintest.Servers, text string) {
	t.Helper()
	servers = admintest.NewServers()
	servers.List["127.0.0.1:7002"].Password = "own"
	for _, addr := range []string{"127.0.0.1:7000", "127.0.0.1:7001"} {
		servers.List[addr].Password = "common"
	}
	c := newCluster(t, servers)
	for _, command := range [][]string{
		{"CODIS.CONFIG", "SET", "backend-password", "common"}, {"CODIS.CONFIG", "SET", "timeout", "5m"},
		{"CODIS.CONFIG", "SET", "lease", "20s"}, {"CODIS.CONFIG", "SET", "lease-renew", "8s"},
		{"CODIS.GROUP", "ADD", "1", "127.0.0.1:7000", "127.0.0.1:7001"},
		{"CODIS.GROUP", "ADD", "2", "127.0.0.1:7002", "AUTH", "joe", "own"},
		{"CODIS.GROUP", "ZONE", "1", "127.0.0.1:7001", "east"},
		{"CODIS.ASSIGN", "0", "511", "1"}, {"CODIS.ASSIGN", "512", "600", "2"},
	} {
		c.mustSend(t, command...)
	}
	return servers, c.mustSend(t, "CODIS.EXPORT").Text()
}

// comparableExport returns an export with the cluster-specific epoch cleared.
func comparableExport(t *testing.T, text string) string {
	t.Helper()
	var e Export
	if err := json.Unmarshal([]byte(text), &e); err != nil {
		t.Fatal(err)
	}
	e.Epoch = 0
	same, err := json.Marshal(e)
	if err != nil {
		t.Fatal(err)
	}
	return string(same)
}

func TestExportImportRoundTrip(t *testing.T) {
	servers, text := exported(t)
	if strings.Contains(text, "own") || strings.Contains(text, `"common"`) {
		t.Fatalf("secrets in\n%s", text)
	}
	c := newCluster(t, servers)
	if err := c.send(t, "CODIS.IMPORT", text).Err(); err == nil || !strings.Contains(err.Error(), "wrong password") {
		t.Errorf("without the passwords: %v", err)
	}
	if got := c.mustSend(t, "CODIS.EXPORT").Text(); strings.Contains(got, "7000") {
		t.Errorf("a refused import has changed the table:\n%s", got)
	}
	// Supply the omitted passwords: one as a setting, the other in the input.
	c.mustSend(t, "CODIS.CONFIG", "SET", "backend-password", "common")
	whole := strings.Replace(text, `"user": "joe"`, `"user": "joe", "password": "own"`, 1)
	before := c.mustSend(t, "CODIS.EXPORT").Text()
	dry := strings.Join(c.mustSend(t, "CODIS.IMPORT", whole, "DRYRUN").Strings(), "\n")
	if !strings.Contains(dry, "would import 2 groups with 3 servers, 601 slots, 5 settings") || strings.Contains(dry, "password of group") {
		t.Errorf("dry run:\n%s", dry)
	}
	if got := c.mustSend(t, "CODIS.EXPORT").Text(); got != before {
		t.Errorf("a dry run has changed the table:\n%s", got)
	}
	c.mustSend(t, "CODIS.IMPORT", whole)
	if got, want := comparableExport(t, c.mustSend(t, "CODIS.EXPORT").Text()), comparableExport(t, text); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
	if err := c.send(t, "CODIS.IMPORT", whole).Err(); !isCode(err, string(topology.CodeBusy)) {
		t.Errorf("a second time: %v", err)
	}
}

func TestPartialImportIsReported(t *testing.T) {
	const text = `{"codis_export":1,"groups":[{"id":1,"master":"127.0.0.1:7000","servers":[{"addr":"127.0.0.1:7000"}]},
		{"id":2,"master":"127.0.0.1:7001","servers":[{"addr":"127.0.0.1:7001"}]}]}`
	c := newCluster(t, admintest.NewServers())
	proposals := 0
	c.nodes["n1"].Proposing = func() {
		if proposals++; proposals == 2 { // a concurrent command creates the group first
			c.Apply(topology.Command{Body: topology.GroupAdd{ID: 2, Servers: []topology.Server{{Addr: "127.0.0.1:7002"}}}})
		}
	}
	err := c.send(t, "CODIS.IMPORT", text).Err()
	if !isCode(err, string(topology.CodeExists)) || !strings.Contains(err.Error(), "EXISTS group 2: group 2 already exists (the import is incomplete") ||
		strings.Count(err.Error(), "EXISTS") != 1 || !strings.Contains(err.Error(), "CODIS.GROUP ATTACH 2") {
		t.Errorf("got %v", err)
	}
}

// TestImportSyncsGroupsConcurrently checks that all groups start their syncs in parallel, since a master delays each sync by
// several seconds.
func TestImportSyncsGroupsConcurrently(t *testing.T) {
	const text = `{"codis_export":1,"groups":[{"id":1,"master":"127.0.0.1:7000","servers":[{"addr":"127.0.0.1:7000"},{"addr":"127.0.0.1:7001"}]},
		{"id":2,"master":"127.0.0.1:7002","servers":[{"addr":"127.0.0.1:7002"},{"addr":"127.0.0.1:7003"}]}]}`
	servers := admintest.NewServers()
	var both sync.WaitGroup
	both.Add(2)
	servers.Following = func() { // blocks until both groups have started to sync
		both.Done()
		both.Wait()
	}
	newCluster(t, servers).mustSend(t, "CODIS.IMPORT", text)
}

func isCode(err error, code string) bool {
	var refused *resp.ServerError
	return errors.As(err, &refused) && refused.Code == code
}

// TestImportDryRunWarns checks that a dry run reports the same unreachable keys and slot conflicts as the import.
func TestImportDryRunWarns(t *testing.T) {
	servers, text := exported(t)
	whole := strings.Replace(text, `"user": "joe"`, `"user": "joe", "password": "own"`, 1)
	keys := &servers.List["127.0.0.1:7000"].Keys
	for i, want := 0, map[int]int{3: 1, 600: 2, 1000: 3}; len(*keys) < 6; i++ {
		if key := fmt.Sprint("key", i); want[topology.SlotOf([]byte(key))] > 0 {
			want[topology.SlotOf([]byte(key))]--
			*keys = append(*keys, key)
		}
	}
	c := newCluster(t, servers)
	c.mustSend(t, "CODIS.CONFIG", "SET", "backend-password", "common")
	warnings := func(lines []string) string {
		return strings.Join(slices.DeleteFunc(lines, func(line string) bool { return !strings.HasPrefix(line, "warning: ") }), "\n")
	}
	dry := warnings(c.mustSend(t, "CODIS.IMPORT", whole, "DRYRUN").Strings())
	for _, want := range []string{"2 keys in slots that other groups own", "3 keys in unassigned slots"} {
		if !strings.Contains(dry, want) {
			t.Errorf("the dry run says %q, without %q", dry, want)
		}
	}
	twice := strings.Replace(whole, `"slots": [`, `"slots": [{"start": 0, "end": 0, "group": 2},`, 1)
	if twice == whole {
		t.Fatal("the export has another form")
	}
	refused, dryRefused := c.send(t, "CODIS.IMPORT", twice).Err(), c.send(t, "CODIS.IMPORT", twice, "DRYRUN").Err()
	if refused == nil || dryRefused == nil || refused.Error() != dryRefused.Error() {
		t.Errorf("the import says %v, its dry run %v", refused, dryRefused)
	}
	if got := warnings(c.mustSend(t, "CODIS.IMPORT", whole).Strings()); got != dry {
		t.Errorf("the import warns\n%s\nthe dry run did\n%s", got, dry)
	}
}

// TestImportCodis3 checks that a Codis 3 cluster is adopted without moving its keys.
func TestImportCodis3(t *testing.T) {
	const config = `{
		"slots": [{"id":0,"group_id":3,"action":{}},{"id":1,"group_id":3,"action":{}},{"id":2,"group_id":4,"action":{}},{"id":3,"group_id":0,"action":{}}],
		"group": [
			{"id":3,"servers":[{"server":"127.0.0.1:7000","datacenter":"east","action":{},"replica_group":false},{"server":"127.0.0.1:7001","datacenter":"","action":{}}],"promoting":{},"out_of_sync":false},
			{"id":4,"servers":[{"server":"127.0.0.1:7002","datacenter":"","action":{}}],"promoting":{},"out_of_sync":false},
			{"id":5,"servers":[],"promoting":{},"out_of_sync":false}],
		"proxy": [{"id":1,"token":"t"}]}`
	servers := admintest.NewServers()
	servers.List["127.0.0.1:7000"].Keys = []string{"a", "b"}
	servers.List["127.0.0.1:7001"].Keys = []string{"a", "b"}
	servers.List["127.0.0.1:7001"].Follows = "127.0.0.1:7000"
	c := newCluster(t, servers)
	c.mustSend(t, "CODIS.IMPORT", config)
	state := c.nodes["n1"].State()
	if got := state.Groups[3]; len(got.Servers) != 2 || got.Master != "127.0.0.1:7000" || got.Servers[0].Zone != "east" || len(state.Groups) != 2 {
		t.Errorf("groups %+v", state.Groups)
	}
	if state.Slots[1].Group != 3 || state.Slots[2].Group != 4 || state.Slots[3].Group != 0 {
		t.Errorf("slots %v", state.Slots[:4])
	}
	for name, text := range map[string]string{
		"a slot that is moved": `{"slots":[{"id":0,"group_id":1,"action":{"state":"migrating","target_id":2}}],"group":[]}`,
		"a promotion":          `{"slots":[],"group":[{"id":1,"servers":[],"promoting":{"state":"preparing"}}]}`,
	} {
		if _, err := importer.Parse([]byte(text)); err == nil || !strings.Contains(err.Error(), "when that has finished") {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// TestImportReportsSkippedItems checks that a replica that is down or has become a master does not fail the import, and that
// everything skipped is reported.
func TestImportReportsSkippedItems(t *testing.T) {
	const config = `{
		"slots": [{"id":0,"group_id":1,"action":{}}],
		"group": [
			{"id":1,"servers":[{"server":"127.0.0.1:7000","replica_group":true},{"server":"127.0.0.1:7001","replica_group":true},
				{"server":"127.0.0.1:9"},{"server":"127.0.0.1:7002"}],"promoting":{}},
			{"id":5,"servers":[],"promoting":{}}],
		"proxy": [{"id":1,"proxy_addr":"10.0.0.9:19000","product_name":"shop"}]}`
	servers := admintest.NewServers()
	servers.List["127.0.0.1:7001"].Follows = "127.0.0.1:7000"
	servers.List["127.0.0.1:7002"].Keys = []string{"of before"}
	c := newCluster(t, servers)
	notes := strings.Join(c.mustSend(t, "CODIS.IMPORT", config).Strings(), "\n")
	for _, want := range []string{
		"skipped a replica: server 127.0.0.1:9: connection refused", "CODIS.GROUP ATTACH 1 127.0.0.1:9",
		"skipped server 127.0.0.1:7002: it is a master with 1 keys", "groups without servers: 5",
		"read-from nearest", "the proxy 10.0.0.9:19000", `name "shop"`, "backend-timeout",
	} {
		if !strings.Contains(notes, want) {
			t.Errorf("no %q in\n%s", want, notes)
		}
	}
	state := c.nodes["n1"].State()
	if g := state.Groups[1]; len(g.Servers) != 2 || g.Master != "127.0.0.1:7000" || state.Settings.Text("read-from") != "nearest" {
		t.Errorf("group %+v, settings %v", g, state.Settings)
	}
}

// TestImportCutOver checks that a replica replaces its external master only with CUTOVER, and once that master has no clients.
func TestImportCutOver(t *testing.T) {
	const text = `{"codis_export":1,"groups":[{"id":1,"master":"127.0.0.1:7000","servers":[{"addr":"127.0.0.1:7000"},{"addr":"127.0.0.1:7001"},{"addr":"127.0.0.1:7002"}]}]}`
	servers := admintest.NewServers()
	for _, addr := range []string{"127.0.0.1:7000", "127.0.0.1:7001", "127.0.0.1:7002"} {
		servers.List[addr].Follows = "127.0.0.1:7005"
	}
	servers.List["127.0.0.1:7002"].FollowErr = errors.New("127.0.0.1:7002 is out of memory")
	servers.List["127.0.0.1:7005"].Standing.Users = []string{"10.0.0.9:4711 (get)"}
	c := newCluster(t, servers)
	if err := c.send(t, "CODIS.IMPORT", text).Err(); !isCode(err, string(topology.CodeBusy)) || !strings.Contains(err.Error(), "CUTOVER") {
		t.Errorf("without CUTOVER: %v", err)
	}
	dry := strings.Join(c.mustSend(t, "CODIS.IMPORT", text, "DRYRUN").Strings(), "\n")
	if !strings.Contains(dry, "127.0.0.1:7000 replaces 127.0.0.1:7005") || !strings.Contains(dry, "10.0.0.9:4711 (get)") {
		t.Errorf("dry run:\n%s", dry)
	}
	if got := servers.List["127.0.0.1:7000"].Follows; got != "127.0.0.1:7005" {
		t.Errorf("a dry run has changed the candidate's master: %q", got)
	}
	servers.List["127.0.0.1:7005"].Standing.Users = nil
	notes := strings.Join(c.mustSend(t, "CODIS.IMPORT", text, "CUTOVER").Strings(), "\n")
	if !strings.Contains(notes, "7002 is out of memory") || !strings.Contains(notes, "CODIS.GROUP ATTACH 1 127.0.0.1:7002") {
		t.Errorf("a replica that cannot replicate from the new master:\n%s", notes)
	}
	if g := c.nodes["n1"].State().Groups[1]; len(g.Servers) != 2 || servers.List["127.0.0.1:7000"].Follows != "" || servers.List["127.0.0.1:7001"].Follows != "127.0.0.1:7000" {
		t.Errorf("group %+v, follows %q", g, servers.List["127.0.0.1:7001"].Follows)
	}
}

func TestImportRejectsInvalidInput(t *testing.T) {
	const group = `{"id":1,"master":"127.0.0.1:7000","servers":[{"addr":"127.0.0.1:7000"}]}`
	for name, c := range map[string]struct{ text, want string }{
		"no JSON":            {`codis`, "not JSON"},
		"another thing":      {`{"a":1}`, "neither"},
		"a newer format":     {`{"codis_export":9}`, "format 9"},
		"a misspelt field":   {`{"codis_export":1,"group_s":[]}`, "group_s"},
		"a group twice":      {`{"codis_export":1,"groups":[` + group + `,` + group + `]}`, "group 1 is listed twice"},
		"no master":          {`{"codis_export":1,"groups":[{"id":1,"master":"","servers":[{"addr":"127.0.0.1:7000"}]}]}`, "not among its servers"},
		"a server twice":     {`{"codis_export":1,"groups":[` + group + `,{"id":2,"master":"127.0.0.1:7000","servers":[{"addr":"127.0.0.1:7000"}]}]}`, "is listed twice"},
		"slots of no group":  {`{"codis_export":1,"groups":[` + group + `],"slots":[{"start":0,"end":9,"group":2}]}`, "is not listed"},
		"a slot twice":       {`{"codis_export":1,"groups":[` + group + `],"slots":[{"start":0,"end":9,"group":1},{"start":9,"end":10,"group":1}]}`, "slot 9"},
		"slots beyond":       {`{"codis_export":1,"groups":[` + group + `],"slots":[{"start":0,"end":1024,"group":1}]}`, "1023"},
		"no setting":         {`{"codis_export":1,"settings":{"speed":"11"}}`, "no setting"},
		"unreachable server": {`{"codis_export":1,"groups":[{"id":1,"master":"127.0.0.1:9","servers":[{"addr":"127.0.0.1:9"}]}]}`, "is it running"},
	} {
		cluster := newCluster(t, admintest.NewServers())
		if err := cluster.send(t, "CODIS.IMPORT", c.text).Err(); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v, want %q", name, err, c.want)
		}
		if len(cluster.nodes["n1"].State().Groups) > 0 {
			t.Errorf("%s: the table has changed", name)
		}
	}
}

// TestImportAcceptsEditorEncodings checks input with a byte order mark, UTF-16 and CRLF line endings.
func TestImportAcceptsEditorEncodings(t *testing.T) {
	t.Parallel()
	const text = `{"codis_export":1,"groups":[{"id":7,"master":"a:1","servers":[{"addr":"a:1"}]}]}`
	var wide []byte
	for _, r := range "\ufeff" + text {
		wide = append(wide, byte(r), byte(r>>8))
	}
	for name, data := range map[string]string{"BOM": "\ufeff" + text, "UTF-16": string(wide), "CRLF": strings.ReplaceAll(text, ",", ",\r\n")} {
		if got, err := importer.Parse([]byte(data)); err != nil || len(got.Groups) != 1 || got.Groups[0].ID != 7 {
			t.Errorf("%s: %+v, %v", name, got, err)
		}
	}
}
