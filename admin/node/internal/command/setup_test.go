package command_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"codis/admin/internal/setup"
	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

// installation is a config file for codis init or codis join, without servers.
type installation struct {
	t          *testing.T
	path, addr string
}

func newInstallation(t *testing.T) *installation {
	in := &installation{t, filepath.Join(t.TempDir(), "my config", "codis.conf"), fmt.Sprint("127.0.0.1:", resptest.FreePort(t, 10000, 20000))}
	t.Cleanup(in.stop)
	return in
}

func (in *installation) file(name string) string { return filepath.Join(filepath.Dir(in.path), name) }

func (in *installation) stop() {
	text, _ := os.ReadFile(in.file("data/codis.pid"))
	if pid, err := strconv.Atoi(strings.TrimSpace(string(text))); err == nil {
		_ = syscall.Kill(pid, syscall.SIGKILL) // fails if it has exited
		nodetest.Must(in.t, os.Remove(in.file("data/codis.pid")))
		resptest.WaitFor(in.t, "the node to exit", func() bool {
			stat, err := os.ReadFile(fmt.Sprint("/proc/", pid, "/stat"))
			return err != nil || strings.Contains(string(stat), ") Z ")
		})
	}
}

// run returns the output of a command, which must fail if and only if refusal is not empty.
func (in *installation) run(refusal string, args ...string) string {
	in.t.Helper()
	cmd := exec.CommandContext(nodetest.Within(in.t, nodetest.Timeout), nodetest.Binary(in.t), args...)
	var stderr strings.Builder
	cmd.Env, cmd.Stderr = []string{"CODIS_CONFIG=" + in.path}, &stderr
	output, err := cmd.Output()
	if (err != nil) != (refusal != "") || !strings.Contains(stderr.String(), refusal) {
		in.t.Fatalf("%q: got %v, want %q\n%s%s", args, err, refusal, output, &stderr)
	}
	return string(output)
}

func (in *installation) setUp(refusal, id string, args ...string) (r setup.Result) {
	in.t.Helper()
	if output := in.run(refusal, append(args, "--json", "--addr", in.addr, "--id", id, "--servers", "0")...); refusal == "" {
		nodetest.Must(in.t, json.Unmarshal([]byte(output), &r))
	}
	return r
}

func TestInitAndJoin(t *testing.T) {
	t.Parallel()
	first, second, other := newInstallation(t), newInstallation(t), newInstallation(t)
	first.run("install Redis or Valkey", "init", "--addr", first.addr)
	made := first.setUp("", "a", "init", "--site", "east", "--password", "my #pass")
	files := nodetest.ReadFile(t, first.path) + nodetest.ReadFile(t, first.file("admin-password")) + nodetest.ReadFile(t, first.file("data/secret"))

	second.setUp("mistyped", "b", "join", made.Token[1:])
	second.setUp("grants no passwords", "b", "join", strings.TrimSpace(first.run("", "node", "token"))+"@"+first.addr)
	expiring := strings.TrimSpace(first.run("", "node", "token", "--reusable", "--valid", "1s"))
	expired := time.Now().Add(time.Second)
	second.setUp("already has a node a", "a", "join", made.Token)
	if _, err := os.Stat(second.path); err == nil {
		t.Error("a refused join has written the config file")
	}
	joined := second.setUp("", "b", "join", "codis join '"+made.Token+"'\r", "--site", "east")
	if joined.Cluster != made.Cluster || joined.Nodes != 2 || nodetest.ReadFile(t, second.file("admin-password")) != nodetest.ReadFile(t, first.file("admin-password")) {
		t.Errorf("got %+v after %+v", joined, made)
	}
	second.run("", "config", "set", "kept-copy-max-age", "7d", "kept-copy-max-bytes", "8GiB", "--timeout", "1d")
	nodetest.WantText(t, second.run("", "config", "get", "kept-*"), "168h", "8gb")
	other.run("NOPERM", "config", "set", "timeout", "1h", "--addr", nodetest.FreeAddr(t)+",redis://:my%20%23pass@"+second.addr)
	other.run("percent-encoded", "info", "--addr", "redis://:my/pass@"+second.addr)
	first.run("NOAUTH", "nodes", "--addr", second.addr) // the local password goes to no other address

	// Reruns start the node, and change nothing.
	second.stop()
	second.setUp("", "b", "join", made.Token)
	first.setUp("with another --site", "a", "init", "--site", "west")
	if again := first.setUp("", "a", "init"); again.Cluster != made.Cluster || again.Token == made.Token ||
		files != nodetest.ReadFile(t, first.path)+nodetest.ReadFile(t, first.file("admin-password"))+nodetest.ReadFile(t, first.file("data/secret")) {
		t.Errorf("got %+v after %+v, or changed files", again, made)
	}

	// A member keeps its cluster, even after it has lost its directory.
	nodetest.Must(t, errors.Join(os.MkdirAll(other.file("data-backups"), 0o700), os.Chmod(other.file("data-backups"), 0o755)))
	other.setUp("", "c", "init")
	if info, err := os.Stat(other.file("data-backups")); err != nil || info.Mode().Perm() != 0o755 {
		t.Errorf("init has taken over an existing directory: %v (%v)", info, err)
	}
	other.setUp("to move it, run kill ", "c", "join", made.Token) // its only node cannot be removed
	other.setUp("the token is for cluster "+made.Cluster, "c", "join", made.Token)
	other.stop()
	nodetest.Must(t, os.RemoveAll(other.file("data")))
	other.setUp("belongs to an existing cluster", "c", "init")
	time.Sleep(time.Until(expired)) // the token's lifetime is real time
	other.setUp("expired", "c", "join", expiring)
	other.setUp("", "c", "join", made.Token, "--site", "east")
	other.stop()
	nodetest.Must(t, os.RemoveAll(other.file("data")))
	other.setUp("belongs to an existing cluster", "c", "init")
	other.setUp("", "c", "join", made.Token, "--site", "east")

	// A removed node returns after the rotation that should follow its removal.
	first.run("", "node", "remove", "c")
	other.stop()
	first.run("", "secret", "rotate", "cluster")
	other.run("", "node", "reset", "--yes")
	other.setUp("revoked", "c", "join", made.Token)
	other.setUp("", "c", "join", second.setUp("", "b", "init").Token)

	own := newInstallation(t)
	nodetest.Must(t, os.MkdirAll(filepath.Dir(own.path), 0o700))
	nodetest.Must(t, os.WriteFile(own.path, []byte("\ufeffzone a\r\n"), 0o600))
	own.setUp("has your own options", "d", "init")
}

func TestInitLeavesOtherFilesAlone(t *testing.T) {
	t.Parallel()
	in, dir := newInstallation(t), t.TempDir()
	own := filepath.Join(dir, "rewind", "video")
	nodetest.Must(t, errors.Join(os.Chmod(dir, 0o755), os.Mkdir(filepath.Dir(own), 0o755), os.WriteFile(own, nil, 0o600)))
	in.setUp("has other content, such as rewind", "a", "init", "--dir", dir)
	if info, err := os.Stat(dir); err != nil || info.Mode().Perm() != 0o755 {
		t.Errorf("the directory is now %v (%v)", info.Mode(), err)
	}
	diary := filepath.Join(dir, "journal", "2019", "diary")
	nodetest.Must(t, errors.Join(os.MkdirAll(filepath.Dir(diary), 0o755), os.WriteFile(diary, nil, 0o600)))
	p := nodetest.NewProcess(t, nodetest.Binary(t), "n1")
	p.Dir = dir
	p.Start(t)
	p.WaitLease(t)
	nodetest.Retry(t, p.Addr, "CODIS.JOURNAL", "PURGE")
	p.Stop(nodetest.Within(t, nodetest.Timeout))
	nodetest.ReadFile(t, own)
	nodetest.ReadFile(t, diary)
}

// TestFormerMemberNeverBootstraps wipes the directory of nodes whose config files have no join line.
func TestFormerMemberNeverBootstraps(t *testing.T) {
	t.Parallel()
	generated, own := newInstallation(t), newInstallation(t)
	generated.setUp("", "a", "init")
	generated.stop()
	nodetest.Must(t, os.RemoveAll(generated.file("data")))
	generated.run("codis join line", "start")

	text := fmt.Sprintf("id b\naddr %s\ndir %q\n", own.addr, own.file("data"))
	nodetest.Must(t, errors.Join(os.MkdirAll(filepath.Dir(own.path), 0o700), os.WriteFile(own.path, []byte(text), 0o600)))
	start := func() {
		node := nodetest.StartCommand(t, nodetest.Binary(t), "start", "--config", own.path)
		node.Await("acquired a lease")
		node.Signal(syscall.SIGTERM)
		node.Succeeded()
	}
	start()
	nodetest.Must(t, os.RemoveAll(own.file("data")))
	own.run("to create another cluster, delete "+own.path+".member", "start")
	nodetest.Must(t, os.Remove(own.path+".member"))
	start()
}
