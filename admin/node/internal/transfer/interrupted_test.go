package transfer_test

import (
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

func startCommand(t *testing.T, args ...string) *nodetest.Command {
	return nodetest.StartCommand(t, nodetest.Binary(t), args...)
}

func interrupt(cmd *nodetest.Command, sig syscall.Signal) {
	if sig == syscall.SIGHUP && signal.Ignored(sig) { // the tests run under nohup
		sig = syscall.SIGTERM
	}
	cmd.Signal(sig)
}

func wantFailure(t *testing.T, cmd *nodetest.Command) {
	if t.Helper(); cmd.Succeeded() {
		t.Fatal("the command succeeded")
	}
}

func TestRestoreInterrupted(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 7, 0)
	master := resptest.StartRedis(t, "--rdbcompression", "no", "--loading-process-events-interval-bytes", "1024")
	master.Do(t, "EVAL", "for i = 1, 2000 do redis.call('SET', i, string.rep('x', 1024)) end", "0")
	old, dir := nodetest.NewCluster(t, 1, []string{master.Addr}), t.TempDir()
	nodetest.WantExit(t, 0, "", "backup", dir, "--addr", old.Addr(0))
	old.Stop(0)
	nodetest.WantExit(t, 0, "2000 keys", "backup", "--verify", dir)
	master.Do(t, "FLUSHALL")
	c := nodetest.NewCluster(t, 1)
	restore := []string{"restore", dir, "--addr", c.Addr(0)}
	for _, sig := range []syscall.Signal{syscall.SIGINT, syscall.SIGHUP, syscall.SIGKILL} {
		master.Do(t, "CONFIG", "SET", "key-load-delay", "20000")
		cmd := startCommand(t, restore...)
		resptest.WaitFor(t, "the load", func() bool { return strings.Contains(master.Do(t, "INFO", "persistence"), "\nloading:1") })
		cmd.Await("REPLICAOF NO ONE")
		nodetest.WantExit(t, 1, "another restore", restore...)
		if interrupt(cmd, sig); sig != syscall.SIGKILL {
			cmd.Await("Rolling back")
		}
		master.Do(t, "CONFIG", "SET", "key-load-delay", "0")
		wantFailure(t, cmd)
		if info := master.Do(t, "INFO"); sig != syscall.SIGKILL && (!strings.Contains(info, "role:master") || strings.Contains(info, "db0:")) {
			t.Fatalf("%v did not roll back:\n%s", sig, info)
		}
	}
	nodetest.WantExit(t, 0, "loaded all 2000 keys", restore...)
}

func TestBackupRefusesRestartedMaster(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 6, 2)
	master := resptest.StartRedis(t)
	master.Do(t, "SET", "a", "1")
	replica := master.StartReplica(t)
	c, dir := nodetest.NewCluster(t, 1, []string{master.Addr, replica.Addr}), t.TempDir()
	nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "SET", "failover", "no")
	resptest.WaitFor(t, "the restart guard", func() bool {
		return replica.Setting(t, "masteruser") != "" && strings.Contains(replica.Do(t, "INFO"), "master_link_status:up")
	})
	master.Restart(t)
	code, out := nodetest.RunBinary(t, "backup", dir, "--addr", c.Addr(0))
	if code != 1 || !strings.Contains(out, "has restarted") {
		t.Errorf("exit code %d: %s", code, out)
	}
}

func TestCopyInterruptedDuringSwitchover(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 7, 0)
	from, to := resptest.StartRedis(t, "--requirepass", "p@ss"), resptest.StartRedis(t)
	cmd := startCommand(t, "copy", "redis://:p%40ss@"+from.Addr, "redis://"+to.Addr, "--replace")
	cmd.Await("press Enter")
	// A new library is copied while the source is fenced, and blocks on the paused target.
	from.Do(t, "FUNCTION", "LOAD", "#!lua name=lib\nredis.register_function('f', function() return 1 end)")
	to.Do(t, "CLIENT", "PAUSE", "600000", "WRITE")
	fmt.Fprintln(cmd.Stdin)
	resptest.WaitFor(t, "the fence", func() bool { return from.Setting(t, "min-replicas-to-write") != "0" })
	cmd.Await("CONFIG SET min-slaves-to-write 0")
	interrupt(cmd, syscall.SIGHUP)
	wantFailure(t, cmd)
	from.Do(t, "SET", "still", "writable")
}

// TestCopyIntoClusterThatEvicts checks that copy detects evictions through the node when it lacks the servers' password.
func TestCopyIntoClusterThatEvicts(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	resptest.Needs(t, 7, 0)
	from, to := resptest.StartRedis(t), resptest.StartRedis(t, "--requirepass", "pass", "--maxmemory", "10mb", "--maxmemory-policy", "allkeys-lru")
	from.Do(t, "EVAL", "for i = 1, 4000 do redis.call('SET', i, string.rep('x', 5000)) end", "0")
	from.Do(t, "FUNCTION", "LOAD", "#!lua name=lib\nredis.register_function('f', function() return 7 end)")
	c := nodetest.NewCluster(t, 1)
	nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "SET", "backend-password", "pass")
	nodetest.Form(t, c.Addrs(), []string{to.Addr})
	if code, out := nodetest.RunBinary(t, "copy", from.Addr, c.Addr(0), "--switch-over"); code != 1 || !nodetest.ContainsAll(out, []string{"cannot monitor", "the target is incomplete"}) {
		t.Fatalf("exit code %d: %s", code, out)
	}
	from.Do(t, "SET", "still", "writable")
	to.Do(t, "CONFIG", "SET", "maxmemory", "0")
	nodetest.WantExit(t, 0, "verified 4001 keys", "copy", from.Addr, c.Addr(0), "--switch-over", "--replace")
	if got := nodetest.Do(t, c.Addr(0), "FCALL", "f", "1", "key").Int; got != 7 {
		t.Errorf("FCALL returned %d", got)
	}
}

func exportOfGroup(servers ...*resptest.Server) string {
	var list []string
	for _, s := range servers {
		list = append(list, fmt.Sprintf(`{"addr":%q}`, s.Addr))
	}
	return fmt.Sprintf(`{"codis_export":1,"groups":[{"id":1,"master":%q,"servers":[%s]}],"slots":[{"start":0,"end":1023,"group":1}]}`, servers[0].Addr, strings.Join(list, ","))
}

func TestImportCutOverInterrupted(t *testing.T) {
	t.Parallel()
	old := resptest.StartRedis(t, "--min-replicas-max-lag", "0")
	file, c := filepath.Join(t.TempDir(), "cluster.json"), nodetest.NewCluster(t, 1)
	nodetest.Must(t, os.WriteFile(file, []byte(exportOfGroup(old.StartReplica(t))), 0o600))
	proxy := old.Client(t)
	nodetest.MustDo(t, proxy, "SET", "a", "1")
	args := []string{"import", file, "--cut-over", "--addr", c.Addr(0)}
	for _, sig := range []syscall.Signal{syscall.SIGINT, syscall.SIGKILL} {
		cmd := startCommand(t, args...)
		cmd.Await("clients still use")
		interrupt(cmd, sig)
		wantFailure(t, cmd)
	}
	proxy.Close()
	time.Sleep(300 * time.Millisecond) // gives an abandoned cutover time to fire
	old.Do(t, "SET", "a", "2")
	nodetest.WantExit(t, 0, "CONFIG SET min-slaves-max-lag 0", args...)
	if _, err := old.Client(t).Do(t.Context(), "SET", "a", "3"); err == nil {
		t.Error("the old master accepts writes")
	}
	nodetest.WantGet(t, c.Addr(0), "a", "2")
}

func TestImportChecksReplicas(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 6, 2)
	master, c := resptest.StartRedis(t, "--min-replicas-max-lag", "0"), nodetest.NewCluster(t, 1)
	master.Do(t, "SETRANGE", "a", "8000000", "x")
	diverged := master.StartReplica(t, "--rename-command", "APPEND", "")
	master.Do(t, "APPEND", "a", "y") // the key count stays equal
	resptest.WaitFor(t, "the rejection", func() bool { return !strings.Contains(diverged.Do(t, "INFO", "stats"), "unexpected_error_replies:0") })
	stuck := master.StartReplica(t)
	stuck.Do(t, "ACL", "SETUSER", "default", "-replicaof")
	for want, replica := range map[string]*resptest.Server{
		"diverged replica": diverged,
		"would evict":      master.StartReplica(t, "--maxmemory", "4mb", "--maxmemory-policy", "allkeys-lru"),
		"replicaof":        stuck,
	} {
		if _, err := nodetest.Try(t, c.Addr(0), "CODIS.IMPORT", exportOfGroup(replica), "CUTOVER"); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "already masters") {
			t.Errorf("got %v, want %q", err, want)
		}
		master.Do(t, "SET", "still", "writable")
	}
	nodetest.WantText(t, nodetest.Flat(nodetest.Do(t, c.Addr(0), "CODIS.IMPORT", exportOfGroup(master, diverged), "DRYRUN")), "skipped a replica: diverged replica")
	t.Run("RDB version", func(t *testing.T) {
		nodetest.WantText(t, nodetest.Flat(nodetest.Do(t, c.Addr(0), "CODIS.IMPORT", exportOfGroup(resptest.StartNewer(t), resptest.StartRedis(t)))), "skipped a replica: unsupported RDB version")
	})
}
