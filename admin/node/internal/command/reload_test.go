package command_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp"
	"codis/router/resp/resptest"
	"codis/router/secure/securetest"
)

// TestFailedReloadIsReported breaks each kind of file on a follower, and checks the command, the leader's health and the metric.
func TestFailedReloadIsReported(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	dir, err := os.MkdirTemp("", "reload") // t.TempDir may be too long for a socket
	nodetest.Must(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	conf, password, socket := filepath.Join(dir, "codis.conf"), filepath.Join(dir, "password"), filepath.Join(dir, "socket")
	write := func(path, text string) { nodetest.Must(t, os.WriteFile(path, []byte(text), 0o600)) }
	ca := securetest.NewAuthority(t)
	files := ca.Issue(t, nil, "127.0.0.1")
	repair := func(text string) {
		write(password, text)
		write(conf, fmt.Sprintf("admin-password-file %s\ntls-cert-file %s\ntls-key-file %s\n", password, files.Cert, files.Key))
		ca.Renew(t, files, nil, "127.0.0.1")
	}
	leader := nodetest.StartProcess(t, "n1", "--allow-unprotected")
	leader.WaitReady(t)
	nodetest.Form(t, []string{leader.Addr}, []string{resptest.StartRedis(t).Addr})
	current := "first"
	repair(current)
	p := nodetest.StartProcess(t, "n2", "--join", leader.Addr, "--config", conf, "--reload-socket", socket)
	p.WaitReady(t)
	p.Kill() // leaves the socket file behind
	p.Start(t)
	p.WaitReady(t)

	wantPassword := func() {
		t.Helper()
		client, err := resp.Dial(nodetest.Within(t, nodetest.Timeout), resp.ClientOptions{Addr: p.Addr, User: "admin", Password: current})
		nodetest.Must(t, err)
		client.Close()
	}
	awaitStatus := func(metric string, texts ...string) {
		t.Helper()
		nodetest.WaitFor(t, fmt.Sprintf("%q on the leader", texts), func() error {
			_, out := nodetest.RunBinary(t, "info", "--json", "--addr", leader.Addr)
			if !nodetest.ContainsAll(out, texts) || strings.Contains(out, "hunter2") || strings.Contains(out, "reload-failed") != (metric == "0") {
				return errors.New(out)
			}
			_, body := nodetest.Get(t, "http://"+p.HTTP+"/metrics")
			return nodetest.Lacks(body, "\ncodis_config_last_reload_successful "+metric)
		})
	}
	for i, tt := range []struct {
		damage func()
		cause  string
		signal bool
	}{
		{damage: func() { nodetest.Must(t, os.Remove(password)) }, cause: password},
		{damage: func() { nodetest.Must(t, os.Remove(password)) }, cause: password, signal: true},
		{damage: func() { write(files.Cert, "no certificate") }, cause: files.Cert},
		{damage: func() { write(conf, "password=hunter2\n") }, cause: "line 1: password"},
		{damage: func() { write(conf, "\nhunter2\n") }, cause: "line 2"},
	} {
		next := fmt.Sprint("next", i)
		write(password, next)
		tt.damage()
		if tt.signal {
			nodetest.Must(t, syscall.Kill(p.PID(), syscall.SIGHUP))
		} else if code, out := nodetest.RunBinary(t, "node", "reload", "--reload-socket", socket); code != 1 || !strings.Contains(out, tt.cause) {
			t.Errorf("got exit code %d, want 1 with %q: %s", code, tt.cause, out)
		}
		awaitStatus("0", `"health": "degraded"`, "node n2 failed to reload", tt.cause)
		wantPassword()

		current = next
		repair(current)
		if code, out := nodetest.RunBinary(t, "node", "reload", "--reload-socket", socket); code != 0 {
			t.Fatalf("exit code %d after the repair: %s", code, out)
		}
		wantPassword()
		awaitStatus("1", `"health": "ok"`)
	}
}

// TestReloadWithoutSocket covers the time after a package upgrade, when the new unit reloads a node of the previous version.
func TestReloadWithoutSocket(t *testing.T) {
	t.Parallel()
	p := nodetest.StartProcess(t, "n1")
	p.WaitReady(t)
	args := []string{"node", "reload", "--reload-socket", "/no/such/socket"}
	if code, out := nodetest.RunBinary(t, args...); code != 1 || !strings.Contains(out, "no node listens there") {
		t.Errorf("exit code %d: %s", code, out)
	}
	if code, out := nodetest.RunBinary(t, append(args, "--pid", fmt.Sprint(p.PID()))...); code != 0 || !strings.Contains(out, "its log shows the result") {
		t.Errorf("exit code %d: %s", code, out)
	}
	p.WaitLog(t, "reloaded the passwords")
}
