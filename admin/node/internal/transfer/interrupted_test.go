package transfer_test

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

// runningCommand is a codis command that a test interrupts.
type runningCommand struct {
	*exec.Cmd
	stdin io.Writer
	log   string
}

func startCommand(t *testing.T, args ...string) *runningCommand {
	t.Helper()
	c := &runningCommand{Cmd: exec.CommandContext(t.Context(), nodetest.Binary(t), args...), log: filepath.Join(t.TempDir(), "output")}
	log, err := os.Create(c.log)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	c.Stdout, c.Stderr = log, log
	if c.stdin, err = c.StdinPipe(); err == nil {
		err = c.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Wait() })
	return c
}

func (c *runningCommand) await(t *testing.T, text string) {
	t.Helper()
	nodetest.WaitFor(t, text, func() error {
		if out, _ := os.ReadFile(c.log); !strings.Contains(string(out), text) {
			return fmt.Errorf("output: %s", out)
		}
		return nil
	})
}

func (c *runningCommand) send(t *testing.T, sig syscall.Signal) {
	t.Helper()
	if sig == syscall.SIGHUP && signal.Ignored(sig) { // the tests run under nohup
		sig = syscall.SIGTERM
	}
	if err := c.Process.Signal(sig); err != nil {
		t.Fatal(err)
	}
}

func (c *runningCommand) wantFailure(t *testing.T) {
	t.Helper()
	if c.Wait() == nil {
		t.Fatal("the command succeeded")
	}
}

func TestRestoreInterrupted(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 7, 0)
	master := resptest.StartRedis(t, "--rdbcompression", "no", "--loading-process-events-interval-bytes", "1024")
	master.Do(t, "EVAL", "for i = 1, 2000 do redis.call('SET', i, string.rep('x', 1024)) end", "0")
	old, dir := nodetest.NewCluster(t, 1, []string{master.Addr}), t.TempDir()
	if code, out := nodetest.RunBinary(t, "backup", dir, "--addr", old.Addr(0)); code != 0 {
		t.Fatal(out)
	}
	old.Stop(0)
	if code, out := nodetest.RunBinary(t, "backup", "--verify", dir); code != 0 || !strings.Contains(out, "2000 keys") {
		t.Fatal(out)
	}
	master.Do(t, "FLUSHALL")
	c := nodetest.NewCluster(t, 1)
	restore := []string{"restore", dir, "--addr", c.Addr(0)}
	for _, sig := range []syscall.Signal{syscall.SIGINT, syscall.SIGHUP, syscall.SIGKILL} {
		master.Do(t, "CONFIG", "SET", "key-load-delay", "20000")
		cmd := startCommand(t, restore...)
		resptest.WaitFor(t, "the load", func() bool { return strings.Contains(master.Do(t, "INFO", "persistence"), "\nloading:1") })
		cmd.await(t, "REPLICAOF NO ONE")
		if code, out := nodetest.RunBinary(t, restore...); code != 1 || !strings.Contains(out, "another restore") {
			t.Fatalf("a concurrent restore: %s", out)
		}
		if cmd.send(t, sig); sig != syscall.SIGKILL {
			cmd.await(t, "Rolling back")
		}
		master.Do(t, "CONFIG", "SET", "key-load-delay", "0")
		cmd.wantFailure(t)
		if info := master.Do(t, "INFO"); sig != syscall.SIGKILL && (!strings.Contains(info, "role:master") || strings.Contains(info, "db0:")) {
			t.Fatalf("%v did not roll back:\n%s", sig, info)
		}
	}
	if code, out := nodetest.RunBinary(t, restore...); code != 0 || !strings.Contains(out, "loaded all 2000 keys") {
		t.Fatalf("the rerun after kill -9: %s", out)
	}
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
	cmd.await(t, "press Enter")
	// A new library is copied while the source is fenced, and blocks on the paused target.
	from.Do(t, "FUNCTION", "LOAD", "#!lua name=lib\nredis.register_function('f', function() return 1 end)")
	to.Do(t, "CLIENT", "PAUSE", "600000", "WRITE")
	fmt.Fprintln(cmd.stdin)
	resptest.WaitFor(t, "the fence", func() bool { return from.Setting(t, "min-replicas-to-write") != "0" })
	cmd.await(t, "CONFIG SET min-slaves-to-write 0")
	cmd.send(t, syscall.SIGHUP)
	cmd.wantFailure(t)
	from.Do(t, "SET", "still", "writable")
}

// TestCopyIntoClusterThatEvicts checks that copy detects evictions through the node when it lacks the servers' password.
func TestCopyIntoClusterThatEvicts(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 7, 0)
	from, to := resptest.StartRedis(t), resptest.StartRedis(t, "--requirepass", "pass", "--maxmemory", "10mb", "--maxmemory-policy", "allkeys-lru")
	from.Do(t, "EVAL", "for i = 1, 4000 do redis.call('SET', i, string.rep('x', 5000)) end", "0")
	from.Do(t, "FUNCTION", "LOAD", "#!lua name=lib\nredis.register_function('f', function() return 7 end)")
	c := nodetest.NewCluster(t, 1)
	nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "SET", "backend-password", "pass")
	nodetest.Form(t, c, []string{to.Addr})
	if code, out := nodetest.RunBinary(t, "copy", from.Addr, c.Addr(0), "--switch-over"); code != 1 || !nodetest.ContainsAll(out, []string{"cannot monitor", "the target is incomplete"}) {
		t.Fatalf("exit code %d: %s", code, out)
	}
	from.Do(t, "SET", "still", "writable")
	to.Do(t, "CONFIG", "SET", "maxmemory", "0")
	if code, out := nodetest.RunBinary(t, "copy", from.Addr, c.Addr(0), "--switch-over", "--replace"); code != 0 || !strings.Contains(out, "verified 4001 keys") {
		t.Fatalf("exit code %d: %s", code, out)
	}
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
	if err := os.WriteFile(file, []byte(exportOfGroup(old.StartReplica(t))), 0o600); err != nil {
		t.Fatal(err)
	}
	proxy := old.Client(t)
	nodetest.MustDo(t, proxy, "SET", "a", "1")
	args := []string{"import", file, "--cut-over", "--addr", c.Addr(0)}
	for _, sig := range []syscall.Signal{syscall.SIGINT, syscall.SIGKILL} {
		cmd := startCommand(t, args...)
		cmd.await(t, "clients still use")
		cmd.send(t, sig)
		cmd.wantFailure(t)
	}
	proxy.Close()
	time.Sleep(300 * time.Millisecond) // gives an abandoned cutover time to fire
	old.Do(t, "SET", "a", "2")
	if code, out := nodetest.RunBinary(t, args...); code != 0 || !strings.Contains(out, "CONFIG SET min-slaves-max-lag 0") {
		t.Fatalf("exit code %d: %s", code, out)
	}
	if _, err := old.Client(t).Do(t.Context(), "SET", "a", "3"); err == nil {
		t.Error("the old master accepts writes")
	}
	if got := nodetest.Do(t, c.Addr(0), "GET", "a").Text(); got != "2" {
		t.Errorf("a is %q", got)
	}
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
	if notes := nodetest.Flat(nodetest.Do(t, c.Addr(0), "CODIS.IMPORT", exportOfGroup(master, diverged), "DRYRUN")); !strings.Contains(notes, "skipped a replica: diverged replica") {
		t.Errorf("got %s", notes)
	}
	t.Run("RDB version", func(t *testing.T) {
		if notes := nodetest.Flat(nodetest.Do(t, c.Addr(0), "CODIS.IMPORT", exportOfGroup(resptest.StartNewer(t), resptest.StartRedis(t)))); !strings.Contains(notes, "skipped a replica: unsupported RDB version") {
			t.Errorf("got %s", notes)
		}
	})
}
