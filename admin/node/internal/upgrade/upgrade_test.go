// The upgrade suite tests compatibility with released versions: interfaces, stored data and rolling upgrades.
package upgrade_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

func TestJoinProtectedOlderVersion(t *testing.T) {
	t.Parallel()
	old := nodetest.StartProcessOf(t, format4.binary(t), "n1", "--password", "client")
	old.WaitReady(t)
	nodetest.StartProcess(t, "n2", "--join", old.Addr).WaitLog(t, "lacks --password")
	nodetest.StartProcess(t, "n3", "--join", old.Addr, "--password", "client").WaitReady(t)
}

func TestNewCommandsUnderAnOldLeader(t *testing.T) {
	t.Parallel()
	old := nodetest.StartProcessOf(t, format6.binary(t), "n1")
	old.WaitReady(t)
	current := nodetest.StartProcess(t, "n2", "--join", old.Addr)
	current.WaitLease(t)
	nodetest.MakeLeader(t, old.Addr, "n1")
	nodetest.WantError(t, current.Addr, "finish the upgrade", "CODIS.SITE", "STANDBY", "none")
	nodetest.WantExit(t, 1, "finish the upgrade", "secret", "rotate", "cluster", "--addr", current.Addr)
	nodetest.WantText(t, nodetest.WaitExit(t, nodetest.StartProcess(t, "n3", "--join", old.Addr, "--site", "west").Process), "upgrade")
}

// release is a released version from which upgrades must work.
type release struct {
	commit string
	format topology.Format
	// newer lists commands that are rejected while a node of this release is a member.
	newer [][]string
	// stored lists substrings of the release's data in testdata/upgrade, in the format of waitReleasedData.
	stored []string
}

var (
	format4 = &release{
		commit: "84e05dd", format: 4,
		newer:  [][]string{{"CODIS.CONFIG", "SET", "busy-after", "20s"}, {"CODIS.NODE", "TOKEN"}},
		stored: []string{"job 131 running 4 ", "job 1875 paused 4 ", "job 1879 running 64 "},
	}
	format5 = &release{
		commit: "fbde6c0", format: 5,
		newer:  [][]string{{"CODIS.USER", "SET", "reader", "on", ">hush", "%R~cache:*"}},
		stored: []string{" running 64 ", " paused 4 ", " running 8 ", `"busy-after": "20s"`, "~shop:*"},
	}
	format6 = &release{
		commit: "96f7fd7", format: 6,
		newer:  [][]string{{"CODIS.CONFIG", "SET", "kept-copy-max-age", "1h"}},
		stored: []string{" running 64 ", " paused 4 ", " running 8 ", `"busy-after": "20s"`, "~shop:*", "bull:"},
	}
	format7 = &release{
		commit: "2f18d11", format: 7,
		newer:  [][]string{{"CODIS.CONFIG", "SET", "journal-max-age", "1h"}, {"CODIS.JOURNAL", "PURGE"}},
		stored: []string{" running 64 ", " paused 4 ", " running 8 ", `"busy-after": "20s"`, "~shop:*", "bull:", `"kept-copy-max-age": "48h"`},
	}
	format8 = &release{
		commit: "d6c327a", format: 8,
		newer:  [][]string{{"CODIS.CONFIG", "SET", "transactions", "batch"}, {"CODIS.COLOCATE", "ADD", "users", "PREFIX", "user:", "SEPARATOR", ":"}},
		stored: []string{" running 64 ", " paused 4 ", " running 8 ", `"busy-after": "20s"`, "~shop:*", "bull:", `"journal-max-age": "12h"`},
	}
	format9  = &release{commit: "32ab132", format: 9, stored: append([]string{`"split"`, "cache:"}, format8.stored...)}
	format10 = &release{commit: "cbe1c9e", format: 10, stored: append([]string{`"colocate-max-rules": "77"`}, format9.stored...)}
)

// forEachRelease runs a parallel subtest for each release.
func forEachRelease(t *testing.T, test func(*testing.T, *release)) {
	t.Parallel()
	for _, r := range []*release{format4, format5, format6, format7, format8, format9, format10} {
		t.Run(r.commit, func(t *testing.T) {
			t.Parallel()
			test(t, r)
		})
	}
}

func (r *release) binary(t *testing.T) string {
	t.Helper()
	return nodetest.ReleasedBinary(t, r.commit, fmt.Sprintf("v0.%d-old", r.format))
}

// TestRollingUpgrade replaces the nodes of a released cluster under load, one at a time. Every
// node accepts changes under every leader, and the storage format is raised only after the last
// upgrade. A downgrade is then refused.
func TestRollingUpgrade(t *testing.T) {
	resptest.Long(t)
	forEachRelease(t, testRollingUpgrade)
}

func testRollingUpgrade(t *testing.T, r *release) {
	old := r.binary(t)
	nodes := nodetest.StartProcessesOf(t, old)
	addrs := nodetest.AddrsOfProcesses(nodes)
	nodetest.RelaxTimeouts(t, addrs[0])
	load := nodetest.StartRollingLoad(t, addrs)
	load.AwaitWrites(300)
	for i, p := range nodes {
		upgrade(t, p)
		load.AwaitWrites(300)
		if i < len(nodes)-1 {
			eachLeads(t, nodes, func(string) { checkMixed(t, r, addrs) })
		}
		load.AwaitWrites(300)
	}
	waitNewestFormat(t, addrs[0])
	for _, command := range r.newer {
		nodetest.Do(t, addrs[0], command...)
	}
	load.VerifyRolling(addrs[2], len(nodes))
	checkNoDowngrade(t, nodes[2], old)
}

// TestUpgradeOfReleasedData opens the data directories in testdata/upgrade with the release that
// wrote them, and then upgrades one node at a time. The state must be the same at each step.
func TestUpgradeOfReleasedData(t *testing.T) {
	resptest.Long(t)
	forEachRelease(t, testUpgradeOfReleasedData)
}

func testUpgradeOfReleasedData(t *testing.T, r *release) {
	old := r.binary(t)
	dir := t.TempDir()
	if out, err := exec.Command("tar", "-xzf", fmt.Sprintf(nodetest.Root+"testdata/upgrade/format%d.tar.gz", r.format), "-C", dir).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	var nodes []*nodetest.Process
	for _, id := range []string{"n1", "n2", "n3"} {
		p := nodetest.NewProcess(t, old, id)
		p.Dir = filepath.Join(dir, id)
		nodes = append(nodes, p)
	}
	for _, p := range nodes { // every address has changed, so the nodes need --join to find each other
		p.Flags = append(p.Flags, "--join", strings.Join(nodetest.AddrsOfProcesses(nodes), ","))
		p.Start(t)
	}
	want := waitReleasedData(t, nodes[0].Addr)
	for _, part := range append([]string{"backend-password", `"timeout": "5m"`, "127.0.0.1:9702"}, r.stored...) {
		if !strings.Contains(want, part) {
			t.Errorf("the released version has no %s in %s", part, want)
		}
	}
	for _, p := range nodes {
		p.Stop(nodetest.Within(t, nodetest.Timeout))
		p.Path = nodetest.Binary(t)
		p.Start(t)
		for _, other := range nodes {
			if got := waitReleasedData(t, other.Addr); got != want {
				t.Errorf("%s is upgraded, %s has\n%s, want\n%s", p.Name(), other.Name(), got, want)
			}
		}
	}
	waitNewestFormat(t, nodes[0].Addr)
	if got := waitReleasedData(t, nodes[0].Addr); got != want {
		t.Errorf("all are upgraded: got\n%s, want\n%s", got, want)
	}
	for name, value := range keptSettings {
		nodetest.WaitText(t, nodes[0].Addr, "CODIS.CONFIG GET "+name, value)
	}
}

// keptSettings are the settings that an upgrade adds, because new clusters have other defaults.
var keptSettings = map[string]string{"colocate": "suggest", "transactions": "one-slot", "script-keys": "warn"}

// TestUpgradeKeepsAutomaticRules lets version 1.1.0 add a rule of each kind. The upgrade moves no key.
func TestUpgradeKeepsAutomaticRules(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	nodes := nodetest.StartProcessesOf(t, format10.binary(t))
	addr, lookup := nodes[0].Addr, []string{"CODIS.SLOT"}
	nodetest.RelaxTimeouts(t, addr)
	for i := range 4 {
		for _, names := range []string{"jobs active", "user:# user:#:cart", "page:# tags:#", "s:# s:9#"} {
			keys := strings.Fields(strings.ReplaceAll(names, "#", fmt.Sprint(i)))
			nodetest.Do(t, addr, "MSETNX", keys[0], "1", keys[1], "1")
			lookup = append(lookup, keys[0], keys[1], "x{"+keys[0]+"}", keys[1]+":more")
		}
	}
	nodetest.WaitFor(t, "the rule jobs", func() error {
		if list := nodetest.Flat(nodetest.Do(t, addr, "CODIS.COLOCATE", "LIST")); strings.Contains(list, "adding") {
			return fmt.Errorf("got rules %s", list)
		}
		return nil
	})
	want := nodetest.Flat(nodetest.Do(t, addr, lookup...))
	for _, p := range nodes {
		upgrade(t, p)
	}
	waitNewestFormat(t, addr)
	if got := nodetest.Flat(nodetest.Do(t, addr, lookup...)); got != want {
		t.Errorf("got the slots %s, want %s", got, want)
	}
	// A key that an exact rule of that version has separated from its hash tag is joined when a request needs that.
	for _, name := range []string{"jobs", "active"} {
		nodetest.Do(t, addr, "SET", "x{"+name+"}", "7")
		nodetest.Do(t, addr, "RENAME", "x{"+name+"}", name)
	}
	nodetest.WaitText(t, addr, "EVAL return(redis.call('incr',KEYS[1])+redis.call('incr',KEYS[2])) 2 jobs active", "16")
}

// TestManagedUpgrade upgrades a managed cluster without restarting its servers. Their directories then survive a power cut,
// after which one machine has a new address. Finally the cluster moves to a second site.
func TestManagedUpgrade(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	s := nodetest.NewSiteOf(t, format6.binary(t), 2, 2, 2)
	s.Run("scale --groups 2 --replicas 1")
	s.Fill()
	before := s.Settled()
	for _, p := range s.Nodes {
		upgrade(t, p)
	}
	waitNewestFormat(t, s.Nodes["n1"].Addr)
	s.VerifyNotRestarted(before)

	s.PowerOff("n1", "n2", "n3")
	s.Nodes["n2"].SetHost("127.0.0.2")
	for _, p := range s.Nodes {
		p.Start(t)
	}
	s.VerifyIntact(before)

	s.UseCurrentBinary()
	west := s.Add(2, "--site", "west")
	s.Run("scale --groups 2 --replicas 0")
	s.Run("site standby west")
	s.Run("site promote west")
	if f := s.VerifyIntact(s.Settled()); nodetest.MasterNode(f, "n1", "n2", "n3", west.ID) != west.ID {
		t.Errorf("got %+v, want all masters on %s", f, west.ID)
	}
}

// waitReleasedData waits until a node has a lease, and returns its groups, slots, settings, rules, jobs and users as text.
func waitReleasedData(t *testing.T, addr string) string {
	t.Helper()
	nodetest.WaitFor(t, "a lease", func() error {
		info, err := nodetest.Try(t, addr, "CODIS.INFO", "LOCAL")
		if text := info.Text(); err == nil && (!strings.Contains(text, "codis_lease_left_ms:") || strings.Contains(text, "codis_lease_left_ms:0\r")) {
			err = errors.New(text)
		}
		return err
	})
	var export map[string]json.RawMessage
	nodetest.Must(t, json.Unmarshal([]byte(nodetest.ExportTopology(t, addr)), &export))
	var values map[string]string
	nodetest.Must(t, json.Unmarshal(export["settings"], &values))
	maps.DeleteFunc(values, func(name, value string) bool { return keptSettings[name] == value })
	settings, _ := json.MarshalIndent(values, "", " ")
	text := fmt.Sprintf("%s\n%s\n%s\n%s\n%s\n", export["groups"], export["slots"], settings, export["secrets_left_out"], export["rules"])
	var jobs []struct {
		ID    uint64
		State string
		Total int `json:"slots_total"`
		Done  int `json:"slots_done"`
	}
	nodetest.Must(t, json.Unmarshal([]byte(nodetest.Do(t, addr, "CODIS.JSON", "CODIS.JOBS").Text()), &jobs))
	for _, j := range jobs {
		text += fmt.Sprintf("job %d %s %d %d\n", j.ID, j.State, j.Total, j.Done)
	}
	users, _ := nodetest.Try(t, addr, "CODIS.USERS") // format 4 does not have this command
	for _, user := range users.Array {
		text += nodetest.Flat(user) + "\n"
	}
	return text
}

// upgrade restarts a node with the current binary.
func upgrade(t *testing.T, p *nodetest.Process) {
	t.Helper()
	p.Stop(nodetest.Within(t, nodetest.Timeout))
	p.Path = nodetest.Binary(t)
	p.Start(t)
	p.WaitServes(t)
}

// newestFormat appears in the history once the cluster has adopted the current storage format.
var newestFormat = fmt.Sprintf("format %d", topology.StateFormat)

func waitNewestFormat(t *testing.T, addr string) {
	t.Helper()
	nodetest.WaitText(t, addr, "CODIS.HISTORY", newestFormat)
}

// eachLeads makes each node the leader in turn.
func eachLeads(t *testing.T, nodes []*nodetest.Process, check func(leader string)) {
	t.Helper()
	for i := range nodes {
		id := fmt.Sprintf("n%d", i+1)
		nodetest.MakeLeader(t, nodes[0].Addr, id)
		check(id)
	}
}

// checkMixed checks that every node accepts changes, and that commands unknown to the old release are rejected.
func checkMixed(t *testing.T, r *release, addrs []string) {
	t.Helper()
	for i, addr := range addrs {
		value := fmt.Sprint(1000 + i)
		nodetest.Retry(t, addr, "CODIS.CONFIG", "SET", "migrate-batch-keys", value)
	}
	nodetest.WaitFor(t, "equal topologies", func() error { return nodetest.SameTopology(t, addrs) })
	if history := nodetest.Flat(nodetest.Do(t, addrs[0], "CODIS.HISTORY")); strings.Contains(history, newestFormat) {
		t.Errorf("the format was raised while an old node is a member: %s", history)
	}
	// An old leader cannot parse the command. A new one names the outdated version.
	refusal := regexp.MustCompile(string(topology.CodeUpgrade) + `|v0\.\d-old|no setting|unknown subcommand|%R~|"batch" is not`)
	for _, command := range r.newer {
		if _, err := nodetest.Try(t, addrs[0], command...); err == nil || !refusal.MatchString(err.Error()) {
			t.Errorf("%q in a mixed cluster: got %v, want a refusal", command, err)
		}
	}
}

// checkNoDowngrade checks that the old release refuses a directory in the newer format and leaves it usable.
func checkNoDowngrade(t *testing.T, p *nodetest.Process, old string) {
	t.Helper()
	p.Stop(nodetest.Within(t, nodetest.Timeout))
	out, err := exec.CommandContext(nodetest.Within(t, nodetest.Timeout), old, p.Args()...).CombinedOutput()
	var exit *exec.ExitError
	if !errors.As(err, &exit) || !strings.Contains(string(out), newestFormat) {
		t.Errorf("the old version: %v: %s", err, out)
	}
	p.Start(t)
	p.WaitServes(t)
	if _, err := os.Stat(p.Dir); err != nil {
		t.Error(err)
	}
}

// TestJournalStartsAfterUpgrade upgrades a managed cluster that has a kept copy. Without a restart of its servers, it can then restore
// keys from that copy and undo a flush.
func TestJournalStartsAfterUpgrade(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	resptest.Needs(t, 7, 0)
	s := nodetest.NewSiteOf(t, format7.binary(t), 1, 1)
	addr := s.Nodes["n1"].Addr
	s.Run("scale --groups 1 --replicas 1")
	s.Fill()
	c := s.LoseWrite("lost")
	before := s.Settled()
	upgrade(t, s.Nodes["n2"])
	s.Refuses("rewind --to 0s --addr "+s.Nodes["n2"].Addr, "upgrade")
	s.Run("rewind --dry-run --addr " + s.Nodes["n2"].Addr + " --from " + c.ID)
	upgrade(t, s.Nodes["n1"])
	waitNewestFormat(t, addr)
	s.VerifyNotRestarted(before)

	s.Run("rewind --yes --from " + c.ID)
	nodetest.WaitFor(t, "the journal", func() error { return nodetest.Lacks(s.Run("journal"), "can go back to") })
	nodetest.Do(t, addr, "FLUSHALL")
	nodetest.WaitText(t, addr, "CODIS.HISTORY", "FLUSHALL")
	s.Run(regexp.MustCompile(`rewind --to \S+ --missing`).FindString(s.Run("history")) + " --yes")
	if got := nodetest.Do(t, addr, "EXISTS", "key:0", "lost").Int; got != 2 {
		t.Errorf("%d of 2 keys were restored", got)
	}
}
