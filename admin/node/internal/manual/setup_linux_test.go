package manual_test

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
	"codis/testdata/lab"
)

var joinLine = regexp.MustCompile(`codis join (\S+@\S+)`)

func TestSetupGuide(t *testing.T) {
	t.Parallel()
	g := followGuide(t, "setup", "7100", "19000")
	g.run(1, `until codis backups | grep " yes"; do sleep 0.2; done; codis backup --verify /var/lib/codis-backups/codis-*`)
	backup := func(name string) string { return unitSetting(t, "codis-backup.service", name) }
	g.run(1, fmt.Sprintf("set -a; %s; until %s; do sleep 1; done", backup("Environment"), backup("ExecStart")))

	for machine := 1; machine <= 3; machine++ { // each is replaced in turn
		member := machine%3 + 1
		g.run(machine, `kill -9 $(cat /var/lib/codis/codis.pid); codis server stop --dir /var/lib/codis; rm -r /var/lib/codis; ! codis start 2>error; grep "to rejoin" error`)
		g.token = joinLine.FindStringSubmatch(g.run(member, "until codis init; do sleep 0.2; done"))[1]
		g.run(machine, "codis join TOKEN; codis server wait; test $(codis nodes --json | grep -c '\"id\"') = 3")
		g.run(machine, `test "$(REDISCLI_AUTH=$(sed -n 's/^password //p' /etc/codis/codis.conf) redis-cli -h 10.0.0.`+fmt.Sprint(machine)+` -p 19000 GET greeting)" = hello`)
	}
	g.run(1, `codis backups | grep "backup to /var/lib/codis-backups"`)
	g.run(3, unitSetting(t, "codis-servers.service", "ExecStop")+"\n! redis-cli -h 10.0.0.3 -p 7100 PING")
	g.run(3, unitSetting(t, "codis-servers.service", "ExecStart")+"\nuntil redis-cli -h 10.0.0.3 -p 7100 PING; do sleep 0.2; done")
}

func TestExternalGuide(t *testing.T) {
	t.Parallel()
	followGuide(t, "external", "6379", "6380", "19000")
}

func TestCertificateRecipe(t *testing.T) {
	t.Parallel()
	g := newGuide(t)
	if output := g.follow("tls"); !strings.HasSuffix(output, "PONG\n") {
		t.Errorf("the last step printed %q, want PONG", output)
	}
	g.run(2, `codis join TOKEN 2>&1 | grep "accepts only TLS"`)
	g.run(2, "codis join TOKEN --tls-cert-file /etc/codis/node.crt --tls-key-file /etc/codis/node.key --tls-addr 19000 --tls-ca-cert-file /etc/codis/ca.crt; codis nodes")
	g.run(3, `codis join TOKEN --tls-cert-file /etc/codis/node.crt --tls-key-file /etc/codis/node.key --tls-addr 19000 2>&1 | grep "require client certificates"`)
}

// follow runs the shell blocks of a page, and returns the output of the last. Each machine is a directory and a loopback address.
func (g *guide) follow(page string) (output string) {
	for _, block := range regexp.MustCompile("(?s)```sh\n(.*?)\n(.*?)```").FindAllStringSubmatch(nodetest.ManualPage(g.T, page), -1) {
		machines := map[string][]int{"# On 10.0.0.1": {1}, "# On every machine": {1, 2, 3}, "# On each other machine": {2, 3}}[block[1]]
		if machines == nil {
			g.Fatalf("the block does not say where it runs: %s", block[0])
		}
		if strings.Contains(block[2], "greeting") {
			g.waitHealthy()
		}
		for _, machine := range machines {
			output = g.run(machine, block[2])
		}
		if token := joinLine.FindStringSubmatch(output); token != nil {
			g.token = token[1]
		}
	}
	return output
}

// followGuide follows a setup guide, and checks that the given ports need a password.
func followGuide(t *testing.T, page string, protectedPorts ...string) *guide {
	g := newGuide(t)
	output := g.follow(page)
	if output != "OK\nhello\n" {
		t.Errorf("the last step printed %q, want OK and hello", output)
	}
	for _, port := range protectedPorts {
		if got := g.run(1, "redis-cli -h 10.0.0.3 -p "+port+" GET greeting"); !strings.Contains(got, "NOAUTH") {
			t.Errorf("port %s without a password: got %q, want NOAUTH", port, got)
		}
	}
	return g
}

// unitSetting returns a value from a systemd unit, with commands looked up in PATH.
func unitSetting(t *testing.T, unit, name string) string {
	return regexp.MustCompile(`(?m)^` + name + `=-?(?:/usr/bin/)?(.*)`).FindStringSubmatch(nodetest.PackageFile(t, unit))[1]
}

// guide runs commands on three simulated machines.
type guide struct {
	*testing.T
	dir string
	// token is the last one that codis init has printed.
	token string
	// ports holds pairs of a documented port and its free replacement.
	ports []string
}

func newGuide(t *testing.T) *guide {
	g := &guide{T: t, dir: t.TempDir(), ports: []string{"7100", fmt.Sprint(nodetest.FreeServerPorts(t))}}
	for _, port := range []string{"6379", "6380", "19000"} {
		g.ports = append(g.ports, port, fmt.Sprint(resptest.FreePort(t, 10000, 20000)))
	}
	for machine := 1; machine <= 3; machine++ {
		g.run(machine, "mkdir -p /etc/codis") // as the package does
		t.Cleanup(func() { nodetest.Must(t, lab.StopServers(g.root(machine)+"/var/lib/codis")) })
	}
	return g
}

func (g *guide) root(machine int) string { return filepath.Join(g.dir, fmt.Sprint(machine)) }

// localize replaces addresses, paths, and the commands that need root, SSH or systemd.
func (g *guide) localize(machine int, script string) string {
	root := g.root(machine)
	own := fmt.Sprintf(" --id m%d --addr 10.0.0.%[1]d:19000 --dir /var/lib/codis --server-port 7100", machine)
	script = strings.NewReplacer("codis init", "codis init"+own, "codis join", "codis join"+own).Replace(script)
	return strings.NewReplacer(append([]string{
		"IP=10.0.0.1", fmt.Sprint("IP=127.0.0.1", machine),
		"scp ", "cp ", "10.0.0.2:/", g.root(2) + "/", "10.0.0.3:/", g.root(3) + "/",
		"10.0.0.", "127.0.0.1", // 127.0.0.11 to 13, so that the CLI's default address does not work
		"/etc/", root + "/etc/", "/var/", root + "/var/",
		"TOKEN", g.token, "-g codis", fmt.Sprint("-g ", os.Getgid()), "chgrp codis", fmt.Sprint("chgrp ", os.Getgid()),
		"--daemonize yes", "&",
		"systemctl enable --now --no-block codis", "codis start --config " + root + "/etc/codis/codis.conf &",
	}, g.ports...)...).Replace(script)
}

// run runs a script and returns its output. Its background processes are killed when the test ends.
func (g *guide) run(machine int, script string) string {
	g.Helper()
	log, err := os.CreateTemp(g.dir, "output")
	nodetest.Must(g, err)
	defer log.Close()
	// Every descendant inherits this pipe, so EOF means that all of them have exited.
	exited, inherited, err := os.Pipe()
	nodetest.Must(g, err)
	defer inherited.Close()
	path := filepath.Dir(nodetest.Binary(g)) + ":" + os.Getenv("PATH")
	cmd := exec.CommandContext(nodetest.Within(g, 3*nodetest.Timeout), "sh", "-euc", g.localize(machine, script))
	cmd.Env = []string{"PATH=" + path, "CODIS_CONFIG=" + g.root(machine) + "/etc/codis/codis.conf"}
	cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = g.dir, log, log, []*os.File{inherited}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	nodetest.Must(g, cmd.Start())
	g.Cleanup(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // fails if the processes have already exited
		pidFile := g.root(machine) + "/var/lib/codis/codis.pid"
		if text, err := os.ReadFile(pidFile); err == nil { // the node has left the process group
			pid, _ := strconv.Atoi(strings.TrimSpace(string(text)))
			nodetest.Must(g, errors.Join(syscall.Kill(pid, syscall.SIGKILL), os.Remove(pidFile)))
		}
		_, _ = io.Copy(io.Discard, exited)
		exited.Close()
	})
	err = cmd.Wait()
	output, readErr := os.ReadFile(log.Name())
	if err := errors.Join(err, readErr); err != nil {
		g.Fatalf("machine %d: %v\n%s\n%s", machine, err, script, output)
	}
	return string(output)
}

// waitHealthy waits until every node reports a cluster without warnings.
func (g *guide) waitHealthy() {
	g.Helper()
	for machine := 1; machine <= 3; machine++ {
		g.run(machine, `until codis info --json | grep -q '"health": "ok"'; do codis info; sleep 1; done`)
	}
}
