package node_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// release is a released version from which upgrades must work.
type release struct {
	commit string
	format topology.Format
	// newer lists commands that are rejected while a node of this release is a member.
	newer [][]string
	// stored lists substrings of the release's data in testdata/upgrade, in the format of waitReleasedData.
	stored []string

	build sync.Once
	err   error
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
)

// forEachRelease runs a parallel subtest for each release.
func forEachRelease(t *testing.T, test func(*testing.T, *release)) {
	t.Parallel()
	for _, r := range []*release{format4, format5, format6} {
		t.Run(r.commit, func(t *testing.T) {
			t.Parallel()
			test(t, r)
		})
	}
}

// binary builds the release from the Git history and returns its path.
func (r *release) binary(t *testing.T) string {
	t.Helper()
	if testing.Short() {
		t.Skip("builds an earlier version")
	}
	if out, err := exec.Command("git", "cat-file", "-e", r.commit).CombinedOutput(); err != nil {
		resptest.Unavailable(t, "commit %s is not in this clone; run git fetch --unshallow: %v: %s", r.commit, err, out)
	}
	dir := filepath.Join(buildDir, r.commit)
	r.build.Do(func() {
		for _, command := range [][]string{
			{"git", "-C", "../..", "archive", "--output", dir + ".tar", r.commit},
			{"mkdir", dir},
			{"tar", "-xf", dir + ".tar", "-C", dir},
			{"go", "build", "-C", dir, "-ldflags", fmt.Sprintf("-s -X main.version=v0.%d-old", r.format), "-o", "codis-old", "."},
		} {
			if out, err := exec.Command(command[0], command[1:]...).CombinedOutput(); err != nil {
				r.err = fmt.Errorf("%v: %w: %s", command, err, out)
				return
			}
		}
	})
	if r.err != nil {
		t.Fatal(r.err)
	}
	return filepath.Join(dir, "codis-old")
}

// TestRollingUpgrade replaces the nodes of a released cluster under load, one at a time. Every
// node accepts changes under every leader, and the storage format is raised only after the last
// upgrade. A downgrade is then refused.
func TestRollingUpgrade(t *testing.T) { forEachRelease(t, testRollingUpgrade) }

func testRollingUpgrade(t *testing.T, r *release) {
	old := r.binary(t)
	nodes := startProcessesOf(t, old)
	addrs := addrsOfProcesses(nodes)
	load := startRollingLoad(t, addrs)
	load.awaitProgress(t)
	for i, p := range nodes {
		upgrade(t, p)
		load.awaitProgress(t)
		if i < len(nodes)-1 {
			eachLeads(t, nodes, func(string) { checkMixed(t, r, addrs) })
		}
		load.awaitProgress(t)
	}
	waitNewestFormat(t, addrs[0])
	for _, command := range r.newer {
		do(t, addrs[0], command...)
	}
	load.end()
	load.check(t, addrs[2])
	// The old version may close connections as it likes.
	t.Logf("errors that clients met: %q", load.takeErrors())
	checkNoDowngrade(t, nodes[2], old)
}

// TestUpgradeOfReleasedData opens the data directories in testdata/upgrade with the release that
// wrote them, and then upgrades one node at a time. The state must be the same at each step.
func TestUpgradeOfReleasedData(t *testing.T) { forEachRelease(t, testUpgradeOfReleasedData) }

func testUpgradeOfReleasedData(t *testing.T, r *release) {
	old := r.binary(t)
	dir := t.TempDir()
	if out, err := exec.Command("tar", "-xzf", fmt.Sprintf("../../testdata/upgrade/format%d.tar.gz", r.format), "-C", dir).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	var nodes []*process
	for _, id := range []string{"n1", "n2", "n3"} {
		p := newProcess(t, old, id)
		p.spec.Args[4] = filepath.Join(dir, id)
		nodes = append(nodes, p)
	}
	for _, p := range nodes { // every address has changed, so the nodes need --join to find each other
		p.spec.Args = append(p.spec.Args, "--join", strings.Join(addrsOfProcesses(nodes), ","))
		p.start(t)
	}
	want := waitReleasedData(t, nodes[0].addr)
	for _, part := range append([]string{"backend-password", `"timeout": "5m"`, "127.0.0.1:9702"}, r.stored...) {
		if !strings.Contains(want, part) {
			t.Errorf("the released version has no %s in %s", part, want)
		}
	}
	for _, p := range nodes {
		p.Stop(within(t, waitTimeout))
		p.spec.Path = binary(t)
		p.start(t)
		for _, other := range nodes {
			if got := waitReleasedData(t, other.addr); got != want {
				t.Errorf("%s is upgraded, %s has\n%s, want\n%s", p.Name(), other.Name(), got, want)
			}
		}
	}
	waitNewestFormat(t, nodes[0].addr)
	if got := waitReleasedData(t, nodes[0].addr); got != want {
		t.Errorf("all are upgraded: got\n%s, want\n%s", got, want)
	}
}

// TestManagedUpgrade upgrades a managed cluster without restarting its servers. Their directories then survive a power cut,
// after which one machine has a new address.
func TestManagedUpgrade(t *testing.T) {
	t.Parallel()
	s := newSiteOf(t, format6.binary(t), 2, 2, 2)
	s.run("scale --groups 2 --replicas 1")
	s.fill()
	before := s.settled()
	for _, p := range s.nodes {
		upgrade(t, p)
	}
	waitNewestFormat(t, s.nodes["n1"].addr)
	s.verifyNotRestarted(before)

	s.powerOff("n1", "n2", "n3")
	s.nodes["n2"].setHost("127.0.0.2")
	for _, p := range s.nodes {
		p.start(t)
	}
	s.verifyIntact(before)
}

// waitReleasedData waits until a node has a lease, and returns its groups, slots, settings, rules, jobs and users as text.
func waitReleasedData(t *testing.T, addr string) string {
	t.Helper()
	waitFor(t, "a lease", func() error {
		info, err := try(t, addr, "CODIS.INFO", "LOCAL")
		if text := info.Text(); err == nil && (!strings.Contains(text, "codis_lease_left_ms:") || strings.Contains(text, "codis_lease_left_ms:0\r")) {
			err = errors.New(text)
		}
		return err
	})
	var export map[string]json.RawMessage
	if err := json.Unmarshal([]byte(table(t, addr)), &export); err != nil {
		t.Fatal(err)
	}
	text := fmt.Sprintf("%s\n%s\n%s\n%s\n%s\n", export["groups"], export["slots"], export["settings"], export["secrets_left_out"], export["rules"])
	var jobs []struct {
		ID    uint64
		State string
		Total int `json:"slots_total"`
		Done  int `json:"slots_done"`
	}
	if err := json.Unmarshal([]byte(do(t, addr, "CODIS.JSON", "CODIS.JOBS").Text()), &jobs); err != nil {
		t.Fatal(err)
	}
	for _, j := range jobs {
		text += fmt.Sprintf("job %d %s %d %d\n", j.ID, j.State, j.Total, j.Done)
	}
	users, _ := try(t, addr, "CODIS.USERS") // format 4 does not have this command
	for _, user := range users.Array {
		text += flat(user) + "\n"
	}
	return text
}

// upgrade restarts a node with the current binary.
func upgrade(t *testing.T, p *process) {
	t.Helper()
	p.Stop(within(t, waitTimeout))
	p.spec.Path = binary(t)
	p.start(t)
	waitServes(t, p)
}

// newestFormat appears in the history once the cluster has adopted the current storage format.
var newestFormat = fmt.Sprintf("format %d", topology.StateFormat)

func waitNewestFormat(t *testing.T, addr string) {
	t.Helper()
	waitFor(t, "the cluster to go by the newest format", func() error {
		if history := flat(do(t, addr, "CODIS.HISTORY")); !strings.Contains(history, newestFormat) {
			return errors.New(history)
		}
		return nil
	})
}

// eachLeads makes each node the leader in turn.
func eachLeads(t *testing.T, nodes []*process, check func(leader string)) {
	t.Helper()
	for i := range nodes {
		id := fmt.Sprintf("n%d", i+1)
		waitFor(t, id+" to lead", func() error {
			if _, err := try(t, nodes[0].addr, "CODIS.NODE", "TRANSFER", id); err != nil {
				return err
			}
			if info := do(t, nodes[0].addr, "CODIS.INFO").Text(); !strings.Contains(info, "codis_leader_id:"+id+"\r") {
				return errors.New(info)
			}
			return nil
		})
		check(id)
	}
}

// checkMixed checks that every node accepts changes, and that commands unknown to the old release are rejected.
func checkMixed(t *testing.T, r *release, addrs []string) {
	t.Helper()
	for i, addr := range addrs {
		value := fmt.Sprint(1000 + i)
		waitFor(t, "a change through "+addr, func() error {
			_, err := try(t, addr, "CODIS.CONFIG", "SET", "migrate-batch-keys", value)
			return err
		})
	}
	waitFor(t, "all nodes to have the same table", func() error { return sameTopology(t, addrs) })
	if history := flat(do(t, addrs[0], "CODIS.HISTORY")); strings.Contains(history, newestFormat) {
		t.Errorf("the format was raised while an old node is a member: %s", history)
	}
	// An old leader cannot parse the command. A new one names the outdated version.
	refusal := regexp.MustCompile(string(topology.CodeUpgrade) + `|v0\.\d-old|no setting|unknown subcommand|%R~`)
	for _, command := range r.newer {
		if _, err := try(t, addrs[0], command...); err == nil || !refusal.MatchString(err.Error()) {
			t.Errorf("%q in a mixed cluster: got %v, want a refusal", command, err)
		}
	}
}

// checkNoDowngrade checks that the old release refuses a directory in the newer format and leaves it usable.
func checkNoDowngrade(t *testing.T, p *process, old string) {
	t.Helper()
	p.Stop(within(t, waitTimeout))
	out, err := exec.CommandContext(within(t, waitTimeout), old, p.spec.Args...).CombinedOutput()
	var exit *exec.ExitError
	if !errors.As(err, &exit) || !strings.Contains(string(out), newestFormat) {
		t.Errorf("the old version: %v: %s", err, out)
	}
	p.start(t)
	waitServes(t, p)
	if _, err := os.Stat(p.dir()); err != nil {
		t.Error(err)
	}
}

// releasedBinary returns the binary of the oldest release.
func releasedBinary(t *testing.T) string {
	t.Helper()
	return format4.binary(t)
}
