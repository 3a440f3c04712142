package transfer_test

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"codis/admin"
	"codis/admin/backup"
	"codis/admin/node/internal/nodetest"
	"codis/migrate/fence"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

const library = "#!lua name=lib\nredis.register_function('f', function() return 7 end)"

// fill writes n keys of the given size, whose values start with their names.
func fill(t *testing.T, c *resp.Client, n, size int) {
	t.Helper()
	for first := 0; first < n; first += 500 {
		args := []string{"MSET"}
		for i := first; i < min(n, first+500); i++ {
			args = append(args, fmt.Sprint("key:", i), fmt.Sprintf("key:%-*d", size-4, i))
		}
		nodetest.MustDo(t, c, args...)
	}
}

// wantKeys checks the keys that fill wrote, and that the database has no more than extra others.
func wantKeys(t *testing.T, c *resp.Client, n, extra int) {
	t.Helper()
	const batch = 100 // a server counts a pending reply as used memory, so a large one would cause eviction
	for first := 0; first < n; first += batch {
		args := []string{"MGET"}
		for i := first; i < min(first+batch, n); i++ {
			args = append(args, fmt.Sprint("key:", i))
		}
		for i, value := range nodetest.MustDo(t, c, args...).Array {
			if strings.TrimSpace(value.Text()) != args[i+1] {
				t.Fatalf("%s is %.20q", args[i+1], value.Text())
			}
		}
	}
	if got := nodetest.MustDo(t, c, "DBSIZE").Int; got != int64(n+extra) {
		t.Errorf("got %d keys, want %d", got, n+extra)
	}
}

func dial(s *nodetest.Site) *resp.Client { return nodetest.DialNode(s.T, s.Nodes["n1"].Addr) }

func exportOf(t *testing.T, addr string) (e admin.Export) {
	nodetest.Must(t, json.Unmarshal(nodetest.Do(t, addr, "CODIS.JSON", "CODIS.EXPORT").Str, &e))
	return e
}

// externalBackup backs up n keys from external groups without replicas, and stops their servers.
func externalBackup(t *testing.T, groups, n, size int, args ...string) string {
	var servers []*resptest.Server
	var addrs [][]string
	for i := range groups {
		servers = append(servers, resptest.StartRedis(t, args...))
		addrs = append(addrs, []string{servers[i].Addr})
	}
	c, dir := nodetest.NewCluster(t, 1, addrs...), t.TempDir()
	fill(t, nodetest.DialNode(t, c.Addr(0)), n, size)
	nodetest.WantExit(t, 0, "", "backup", dir, "--addr", c.Addr(0))
	c.Stop(0)
	for _, s := range servers {
		s.Kill()
	}
	return dir
}

// wantLayout checks the numbers of groups and servers without waiting, because a restore returns only when all are in sync.
func wantLayout(s *nodetest.Site, groups, replicas int) admin.Fleet {
	s.T.Helper()
	f := s.Await("a leader", func(admin.Fleet) bool { return true })
	if servers := nodetest.Attached(f.Machines...); !f.Settled || f.Groups != groups || f.Replicas != replicas || len(servers) != groups*(replicas+1) {
		s.T.Fatalf("got %+v, want %d settled groups with %d replicas", f, groups, replicas)
	}
	return f
}

// wantUntouched waits until a cluster has no groups and no servers, not even on disk.
func wantUntouched(s *nodetest.Site) {
	s.T.Helper()
	s.Await("the servers to be removed", func(f admin.Fleet) bool {
		return f.Groups == 0 && !slices.ContainsFunc(f.Machines, func(m admin.Machine) bool { return len(m.Servers) > 0 })
	})
	for id := range s.Nodes {
		if left, _ := filepath.Glob(s.ServerDir(id, admin.ManagedServer{ID: "*-*"})); left != nil {
			s.T.Errorf("node %s has kept %s", id, left)
		}
	}
}

func TestRestoreRebuildsManagedCluster(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	resptest.Needs(t, 7, 0)
	old, dir := nodetest.NewSite(t, 3, 3), t.TempDir()
	c := dial(old)
	old.Run("scale --groups 2 --replicas 1")
	old.Run("migrate 0 99 2")
	old.Run("server config set maxmemory-policy volatile-lru")
	old.Run("config set durability-replicas 1 slowlog-max-len 77")
	old.Run("user set shop on >till ~shop:* +@read")
	old.Run("colocate add jobs --prefix jobs:")
	old.Run("colocate add users --prefix user: --separator :")
	old.Run("colocate add cache --prefix cache: --split")
	for _, v := range nodetest.Attached(old.Settled().Machines...) {
		if v.Group == 1 && v.Role == "replica" { // leaves a promotion epoch in the data
			nodetest.Promote(t, old.Nodes["n1"].Addr, v.Addr)
		}
	}
	old.Settled()
	fill(t, c, 300, 10)
	for _, command := range [][]string{{"FUNCTION", "LOAD", library}, {"MSET", "jobs:a", "1", "jobs:b", "2"}, {"SELECT", "9"}, {"SET", "expiring", "soon", "EX", "10000"},
		{"MSET", "user:1:a", "1", "user:2:a", "2", "user:3:a", "3", "new", "4"}, {"RENAME", "new", "exact"}} {
		nodetest.MustDo(t, c, command...)
	}
	nodetest.AwaitWarning(t, old.Nodes["n1"].Addr, "no-backup")
	old.Run("backup " + dir)
	if info := old.Run("info --json"); strings.Contains(info, "no-backup") {
		t.Errorf("the notice remains after a backup: %s", info)
	}
	was, users, settings := exportOf(t, old.Nodes["n1"].Addr), old.Run("users"), old.Run("server config get")
	for _, name := range []string{"cluster.json", "manifest.json", "users.json"} {
		if strings.Contains(nodetest.ReadFile(t, filepath.Join(dir, name)), old.Password()) {
			t.Errorf("%s contains the servers' password", name)
		}
	}
	old.Refuses("restore "+dir, "the cluster has 2 groups", "nothing was changed")
	wantKeys(t, dial(old), 300, 2)
	old.PowerOff("n1", "n2")

	for flags, groups := range map[string]int{"": 2, " --groups 3 --replicas 1": 3} {
		t.Run(fmt.Sprint(groups, " groups"), func(t *testing.T) {
			t.Parallel()
			s := nodetest.NewSite(t, 2, 2, 2)
			s.Refuses("restore "+dir+" --replicas 0", "durability-replicas requires at least 1")
			s.Refuses("restore "+dir+" --groups 4", "no room", "--groups")
			out := s.Run("restore " + dir + flags + " --server-password unused")
			f := wantLayout(s, groups, 1)
			nodetest.WantText(t, out, "Loading", "Waiting for the replicas", "loaded all")
			if strings.Contains(out, "warning") || strings.Contains(out, s.Password()) {
				t.Errorf("the output has a warning or the password")
			}
			now := exportOf(t, s.Nodes["n1"].Addr)
			if !maps.Equal(now.Settings, was.Settings) || groups == 2 && !slices.Equal(now.Slots, was.Slots) || slices.Contains(now.SecretsLeftOut, "setting backend-password") {
				t.Errorf("got %+v, want the settings and slots of %+v", now, was)
			}
			if s.Run("users") != users || s.Run("server config get") != settings {
				t.Errorf("the users or the server settings differ from:\n%s%s", users, settings)
			}
			for _, v := range nodetest.Attached(f.Machines...) {
				nodetest.WantText(t, nodetest.Flat(s.Direct(v.Addr, "CONFIG", "GET", "maxmemory-policy")), "volatile-lru")
				nodetest.WantText(t, nodetest.Flat(s.Direct(v.Addr, "FUNCTION", "LIST")), "lib")
				nodetest.WantText(t, s.Direct(v.Addr, "INFO", "stats").Text(), "sync_full:0")
				if v.Role == "master" && s.Direct(v.Addr, "EXISTS", fence.GroupKey).Int != 0 {
					t.Errorf("server %s has the old cluster's promotion epoch, which can block a failover", v.Addr)
				}
			}
			c := dial(s)
			for _, p := range s.Nodes {
				wantKeys(t, nodetest.DialNode(t, p.Addr), 300, 2)
			}
			nodetest.MustDo(t, c, "RENAME", "jobs:a", "jobs:c") // needs the rule, and a replica's acknowledgement
			nodetest.MustDo(t, c, "SELECT", "9")
			for _, names := range [][2]string{{"user:1:a", "user:1"}, {"user:2:a", "user:2:b"}, {"user:3:a", "user:3:b"}, {"exact", "new"}} {
				nodetest.MustDo(t, c, "RENAME", names[0], names[1])
			}
			if rules := exportOf(t, s.Nodes["n1"].Addr).Rules; len(rules) != len(was.Rules) {
				t.Errorf("got the rules %+v, want %+v", rules, was.Rules)
			}
			if ttl := nodetest.MustDo(t, c, "TTL", "expiring").Int; ttl < 5000 {
				t.Errorf("the TTL is %d", ttl)
			}
			s.Refuses("restore "+dir, "completed restore")
			s.Run("secret rotate servers")
			for _, v := range nodetest.Attached(f.Machines...) {
				if v.Group == 1 && v.Role == "replica" {
					nodetest.Promote(t, s.Nodes["n1"].Addr, v.Addr)
				}
			}
			wantKeys(t, dial(s), 300, 2)
		})
	}
}

// slowAOF makes servers take seconds to rewrite their append-only files, and slowLoad to load a backup.
const (
	slowAOF  = `exec redis-server "$@" --rdb-key-save-delay 1000`
	slowLoad = `exec redis-server "$@" --key-load-delay 1000 --loading-process-events-interval-bytes 1024`
)

func TestRestoredDataSurvivesImmediatePowerLoss(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	resptest.Needs(t, 7, 0)
	dir, s := externalBackup(t, 1, 2000, 10), nodetest.NewSite(t, 1, 1)
	s.Install(slowAOF)
	nodetest.WantText(t, s.Run("restore "+dir+" --replicas 1"), "the backup has no server settings")
	s.PowerOff("n1", "n2")
	for _, p := range s.Nodes {
		p.Start(t)
	}
	nodetest.Retry(t, s.Nodes["n1"].Addr, "GET", "key:0")
	wantKeys(t, dial(s), 2000, 0)
}

// TestRestoreNeedsRoomForOneGroupOnly grows and shrinks a cluster of 24 MB, whose largest group has half of the data either way.
func TestRestoreNeedsRoomForOneGroupOnly(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	const keys, size = 6000, 4000
	for from, to := range map[int]int{2: 4, 4: 2} {
		t.Run(fmt.Sprint(from, " to ", to), func(t *testing.T) {
			t.Parallel()
			dir, s := externalBackup(t, from, keys, size), nodetest.NewSite(t, 4)
			s.Run("server config set repl-backlog-size 1mb")
			s.Run("server config set maxmemory-policy allkeys-lru")
			if to == 2 {
				s.Run("server config set maxmemory 10mb")
				s.Refuses("restore "+dir+" --groups 2", "would evict keys", "codis server config set maxmemory", "rolled back")
				wantUntouched(s)
			}
			s.Run("server config set maxmemory 18mb")
			s.Run(fmt.Sprint("restore ", dir, " --groups ", to))
			for _, v := range nodetest.Attached(wantLayout(s, to, 0).Machines...) {
				if peak := resp.ParseInfo(s.Direct(v.Addr, "INFO", "memory").Text()).Int("used_memory_peak"); peak > 16<<20 {
					t.Errorf("server %s used %d bytes", v.Addr, peak)
				}
			}
			wantKeys(t, dial(s), keys, 0)
		})
	}
}

// startSlowRestore starts a restore, and returns when a server is loading. That takes seconds, until the returned function is called.
func startSlowRestore(s *nodetest.Site, args ...string) (cmd *nodetest.Command, hurry func()) {
	s.Install(slowLoad)
	cmd = startCommand(s.T, slices.Concat([]string{"restore", "--addr", s.Addrs()}, args)...)
	cmd.Await("Loading")
	s.Install(`exec redis-server "$@"`)
	var addrs []string
	s.Await("the load", func(f admin.Fleet) (loading bool) {
		addrs = nil
		for _, m := range f.Machines {
			for _, v := range m.Servers {
				addrs = append(addrs, v.Addr)
				loading = loading || strings.Contains(s.Direct(v.Addr, "INFO", "persistence").Text(), "\nloading:1")
			}
		}
		return loading
	})
	return cmd, func() {
		for _, addr := range addrs {
			s.Direct(addr, "CONFIG", "SET", "key-load-delay", "0")
		}
	}
}

// slowKeys is enough keys to keep a slowLoad server busy for 20 seconds.
const slowKeys = 20000

func TestManagedRestoreRollsBack(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	resptest.Needs(t, 7, 0)
	dir, s := externalBackup(t, 1, slowKeys, 10), nodetest.NewSite(t, 2)

	damaged := t.TempDir()
	nodetest.Must(t, os.CopyFS(damaged, os.DirFS(dir)))
	nodetest.Must(t, os.Truncate(filepath.Join(damaged, "group-1.rdb"), 1000))
	s.Refuses("restore "+damaged, "group-1.rdb")
	nodetest.Must(t, os.Remove(filepath.Join(damaged, "manifest.json")))
	nodetest.Must(t, os.WriteFile(filepath.Join(damaged, "group-1.rdb"), []byte(nodetest.ReadFile(t, filepath.Join(dir, "group-1.rdb"))), 0o600))
	nodetest.Must(t, os.WriteFile(filepath.Join(damaged, "users.json"), []byte(`[{"name":"shop","rules":"on #short"}]`), 0o600))
	s.Refuses("restore "+damaged, "invalid rules")
	nodetest.Must(t, os.Remove(filepath.Join(damaged, "cluster.json")))
	s.Refuses("restore "+damaged, "incomplete")
	s.Refuses("restore "+dir+" --groups 0", "at least 1")
	s.Refuses("restore "+dir+" --groups 1 --group 127.0.0.1:1", "cannot be combined")
	if history := s.Run("history"); strings.Contains(history, "restore") {
		t.Errorf("a refused restore has changed the cluster:\n%s", history)
	}

	cmd, _ := startSlowRestore(s, dir)
	for _, command := range [][]string{{"GET", "key:0"}, {"SET", "key:0", "lost"}, {"DBSIZE"}, {"SCAN", "0"}, {"KEYS", "*"}, {"RANDOMKEY"}, {"FLUSHALL"}, {"FUNCTION", "LOAD", library}} {
		nodetest.WantError(t, s.Addrs(), "CLUSTERDOWN", command...)
	}
	nodetest.AwaitWarning(t, s.Addrs(), "slots-unassigned", "the running restore")
	s.Refuses("scale --groups 1 --replicas 0", "a restore is in progress")
	s.Refuses("secret rotate servers", "a restore is in progress")
	s.Refuses("restore "+dir, "another restore is in progress")
	cmd.Await("loading the servers: ")
	interrupt(cmd, syscall.SIGINT)
	wantFailure(t, cmd)
	cmd.Await("rolled back")
	wantUntouched(s)

	// A scale that follows a cancellation immediately must not adopt the loaded server.
	cmd, hurry := startSlowRestore(s, dir)
	cmd.Signal(syscall.SIGKILL)
	hurry()
	s.Run("config set server-automation no")
	s.Run("server cancel")
	if state := s.Await("the server", func(admin.Fleet) bool { return true }).Machines[0].Servers[0].State; state != "removing" {
		t.Errorf("after the cancellation, the server is %s", state)
	}
	s.Run("config set server-automation yes")
	s.Run("scale --groups 1 --replicas 0")
	if got := nodetest.Do(t, s.Addrs(), "DBSIZE").Int; got != 0 {
		t.Errorf("the new group has %d keys of the cancelled restore", got)
	}
}

func TestManagedRestoreCanBeRerunAfterKill(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	resptest.Needs(t, 7, 0)
	dir := externalBackup(t, 1, 2000, 10)
	for _, step := range []string{"Restoring onto", "Loading", "Waiting for the replicas", "Creating the groups"} {
		t.Run(step, func(t *testing.T) {
			t.Parallel()
			s := nodetest.NewSite(t, 2)
			s.Install(slowAOF)
			cmd := startCommand(t, "restore", dir, "--groups", "2", "--addr", s.Addrs())
			cmd.Await(step)
			_ = syscall.Kill(cmd.PID(), syscall.SIGKILL) // it may have completed the last step
			<-cmd.Done()
			s.Install(`exec redis-server "$@"`)
			out, err := s.Exec("restore " + dir + " --groups 2")
			hadCompleted := strings.Contains(cmd.Output(), "Creating the groups") && strings.Contains(out, "completed restore")
			if err != nil && !hadCompleted {
				t.Fatalf("%v: %s", err, out)
			}
			s.Settled()
			wantKeys(t, dial(s), 2000, 0)
		})
	}
}

// TestSupersededRestoreChangesNothing resumes a suspended restore after a second one has reused its servers' addresses.
func TestSupersededRestoreChangesNothing(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	resptest.Needs(t, 7, 0)
	dir, s := externalBackup(t, 2, slowKeys, 10), nodetest.NewSite(t, 1)
	cmd, hurry := startSlowRestore(s, dir, "--groups", "1")
	resptest.Freeze(t, cmd.PID())
	hurry()
	s.Run("restore " + dir + " --groups 1")
	nodetest.Do(t, s.Addrs(), "SET", "new", "write")
	cmd.Signal(syscall.SIGCONT)
	wantFailure(t, cmd)
	wantKeys(t, dial(s), slowKeys, 1)
}

func TestManagedRestoreSurvivesLossOfLeader(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	resptest.Needs(t, 7, 0)
	dir, s := externalBackup(t, 1, slowKeys, 10), nodetest.NewSite(t, 1, 1, 1)
	nodetest.WaitFor(t, "three voters", func() error {
		if voters := len(regexp.MustCompile(`"voter": *true`).FindAllString(nodetest.ExportTopology(t, s.Nodes["n1"].Addr), -1)); voters != 3 {
			return fmt.Errorf("got %d", voters)
		}
		return nil
	})
	first := strings.Split(s.Addrs(), ",")[0] // the node that the command connects to
	var leader *nodetest.Process
	for _, p := range s.Nodes {
		if p.Addr == first {
			leader = p
		}
	}
	nodetest.MakeLeader(t, first, leader.ID)
	cmd, hurry := startSlowRestore(s, dir, "--replicas", "2")
	leader.Kill()
	hurry()
	cmd.Await("Creating the groups")
	s.Await("the groups", func(f admin.Fleet) bool { return f.Groups == 1 })
	leader.Start(t)
	if !cmd.Succeeded() {
		t.Fatal(cmd.Output())
	}
	s.Settled()
	wantKeys(t, dial(s), slowKeys, 0)
}

// TestRestoreOfManyDatabases also checks that the cause of a server's exit is reported, since the rollback deletes its log.
func TestRestoreOfManyDatabases(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	server := resptest.StartRedis(t, "--databases", "32")
	old, dir := nodetest.NewCluster(t, 1, []string{server.Addr}), t.TempDir()
	nodetest.Do(t, old.Addr(0), "SET", "a", "1")
	nodetest.Do(t, old.Addr(0), "MOVE", "a", "20")
	nodetest.WantExit(t, 0, "", "backup", dir, "--addr", old.Addr(0))
	for _, flags := range []string{"", " --databases 32"} {
		s := nodetest.NewSite(t, 1)
		if flags != "" {
			nodetest.Must(t, os.Remove(filepath.Join(dir, "manifest.json")))
			s.Refuses("restore "+dir, "more than 16 databases", "rolled back")
		}
		s.Run("restore " + dir + flags)
		c := dial(s)
		nodetest.MustDo(t, c, "SELECT", "31")
		nodetest.MustDo(t, c, "SELECT", "20")
		nodetest.WantText(t, nodetest.MustDo(t, c, "GET", "a").Text(), "1")
	}
}

// TestManagedRestoreReportsOutcomeOfCommit injects faults around the command that creates the groups.
func TestManagedRestoreReportsOutcomeOfCommit(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	dir := externalBackup(t, 1, 300, 10)
	for name, reply := range map[string]error{"lost reply": io.EOF, "wrong reply": &resp.ServerError{Code: "ERR"}, "other process": nil} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, injected := nodetest.NewSite(t, 1), false
			_, err := backup.Restore(t.Context(), backup.Config{Dir: dir, Ask: func(_ context.Context, command ...string) ([]byte, error) {
				inject := slices.Contains(command, "COMMIT") && !injected
				if inject && reply == nil {
					command[3] = regexp.MustCompile(`[0-9a-f]{40}`).ReplaceAllString(command[3], "other")
				}
				result, err := nodetest.Try(t, s.Addrs(), append([]string{"CODIS.JSON"}, command...)...)
				if inject {
					injected, err = true, cmp.Or(reply, err)
				}
				return result.Str, err
			}})
			if reply != nil {
				nodetest.Must(t, err)
				wantKeys(t, dial(s), 300, 0)
				return
			}
			nodetest.WantText(t, fmt.Sprint(err), "has restarted", "rolled back")
			wantUntouched(s)
		})
	}
}
