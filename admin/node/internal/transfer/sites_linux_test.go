package transfer_test

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"codis/admin"
	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
	"codis/testdata/lab/link"
)

// TestBackupsWithSites backs up at both sites, with the link slow and then stalled, and restores with and without sites. It
// also runs the commands that must cope with a lost site.
func TestBackupsWithSites(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	s, wan := nodetest.NewSite(t), link.New()
	t.Cleanup(wan.Close)
	add := func(site string, capacity int) *nodetest.Process {
		return s.AddWith(capacity, func(p *nodetest.Process) []string {
			nodetest.Must(t, wan.AddNode(site, p.Node, 10))
			return nil
		})
	}
	east := add("east", 3)
	s.Relax()
	west, proxy := add("west", 3), add("east", 0)
	run := func(at *nodetest.Process, code int, want string, args ...string) {
		t.Helper()
		nodetest.WantExit(t, code, want, append(args, "--addr", at.Addr)...)
	}
	run(east, 0, "", "scale", "--groups", "2", "--replicas", "0")
	nodetest.WaitText(t, west.Addr, "CODIS.JSON CODIS.GROUPS", `"id":2`)
	s.Settled()
	run(west, 1, "it has no replica there", "backup", t.TempDir())
	run(east, 0, "", "site", "standby", "west")
	s.Settled()
	_, metrics := nodetest.Get(t, "http://"+east.HTTP+"/metrics")
	nodetest.WantText(t, metrics, `codis_group_replicas_in_sync{group="1"} 0`, `codis_standby_lag_seconds{group="1",site="west"}`)

	var groups []admin.Group
	nodetest.Must(t, json.Unmarshal(nodetest.Do(t, east.Addr, "CODIS.JSON", "CODIS.GROUPS").Str, &groups))
	siteOf := map[string]string{}
	for _, g := range groups {
		for _, server := range g.Servers {
			siteOf[server.Addr] = server.Site
		}
	}
	backUp := func(at *nodetest.Process) string {
		t.Helper()
		dir := t.TempDir()
		run(at, 0, "", "backup", dir)
		sources := regexp.MustCompile(`"source": "(.*)"`).FindAllStringSubmatch(nodetest.ReadFile(t, filepath.Join(dir, "manifest.json")), -1)
		if site := at.Flag("--site"); len(sources) != 2 || siteOf[sources[0][1]] != site || siteOf[sources[1][1]] != site {
			t.Fatalf("got %q, want two servers at site %s of %v", sources, site, siteOf)
		}
		return dir
	}
	heal := wan.Delay(80 * time.Millisecond)
	fill(t, dial(s), 500, 20)
	dir := backUp(west)
	backUp(east)
	heal()

	wan.Stall()
	backUp(east)
	run(east, 0, "", "fsck")
	run(east, 0, "", "node", "ok-to-stop", east.ID)
	s.Direct(groups[0].Master, "SET", "orphan", "x") // its slot belongs to group 2
	nodetest.AwaitWarning(t, west.Addr, "site-unreachable", "primary site east")
	nodetest.WaitText(t, west.Addr, "CODIS.JSON CODIS.INFO LOCAL", `"lease_left_ms":0,`)
	run(west, 1, "needs the link to the primary site", "backup", t.TempDir())
	run(east, 0, "", "fsck", "--repair", "--rescue")
	nodetest.WantGet(t, east.Addr, "orphan", "x")

	// The keys of a switched batch are in two groups until the standby has them.
	job := nodetest.Do(t, east.Addr, "CODIS.MIGRATE", "0", "9", "2").Int
	nodetest.WaitText(t, east.Addr, fmt.Sprint("CODIS.JOB ", job), "SKIP-STANDBY")
	run(east, 1, "site west does not have", "backup", t.TempDir())
	run(east, 0, "", "job", fmt.Sprint(job), "skip-standby")
	nodetest.WaitDone(t, east.Addr, job)
	nodetest.WantExit(t, 0, "", "copy", east.Addr, resptest.StartRedis(t).Addr, "--switch-over", "--server-password", s.Password())

	plain := nodetest.NewSite(t, 2)
	plain.Run("restore " + dir)
	wantLayout(plain, 2, 0)
	wantKeys(t, dial(plain), 500, 0)
	twoSites := nodetest.NewSite(t, 2)
	twoSites.Add(2, "--site", "west")
	twoSites.Run("site standby west")
	twoSites.Run("restore " + dir)
	wantKeys(t, dial(twoSites), 500, 0)
	if got := nodetest.Attached(nodetest.MachineOf(twoSites.Settled(), "n2")); len(got) != 2 || got[0].Role != "replica" || got[1].Role != "replica" {
		t.Errorf("got %+v at the standby site, want two replicas", got)
	}

	// The old site needs the secret to learn that it must stop serving.
	s.PowerOff(east.ID, proxy.ID)
	run(west, 0, "", "site", "promote", "west", "--force")
	backUp(west)
	nodetest.Do(t, west.Addr, "CODIS.SECRET", "ROTATE", "cluster")
	nodetest.WaitText(t, west.Addr, "CODIS.JSON CODIS.SECRETS", "node n1 (unreachable)", "node n3 (unreachable)")
}

func TestImportKeepsRemoteReplicaRemote(t *testing.T) {
	t.Parallel()
	master, remote := resptest.StartRedis(t), resptest.StartRedis(t)
	file := filepath.Join(t.TempDir(), "cluster.json")
	nodetest.Must(t, os.WriteFile(file, []byte(`{"codis_export": 1, "groups": [{"id": 1, "master": "`+master.Addr+`", "servers": [
		{"addr": "`+master.Addr+`", "site": "east"}, {"addr": "`+remote.Addr+`", "site": "west"}]}]}`), 0o600))
	s := nodetest.NewSite(t, 0)
	nodetest.WantText(t, s.Run("import --dry-run "+file), "skipped replica "+remote.Addr, "with 1 servers")
	s.Add(0, "--site", "west")
	s.Run("import " + file)
	if servers := exportOf(t, s.Nodes["n1"].Addr).Groups[0].Servers; len(servers) != 2 || servers[0].Site != "default" || servers[1].Site != "west" {
		t.Errorf("got %+v, want the master at the primary site and the replica at site west", servers)
	}
}
