package transfer_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp"
	"codis/router/resp/resptest"
	"codis/router/secure"
	"codis/router/secure/securetest"
	"codis/testdata/lab"
)

// protected is a cluster with passwords, whose nodes run servers.
type protected struct {
	t     *testing.T
	nodes []*nodetest.Process
}

// startProtected starts nodes that have the given certificate for their servers, unless files is empty.
func startProtected(t *testing.T, nodes int, files secure.Files) *protected {
	resptest.Needs(t, 6, 2)
	c := &protected{t: t}
	for i := range nodes {
		flags := []string{"--password", "client", "--admin-password", "root", "--servers", "2", "--server-port", strconv.Itoa(nodetest.FreeServerPorts(t))}
		if files.Cert != "" {
			flags = append(flags, "--tls-cert-file", files.Cert, "--tls-key-file", files.Key, "--tls-ca-cert-file", files.CA, "--tls-addr", nodetest.FreeAddr(t))
		}
		if i > 0 {
			flags = append(flags, "--join", c.nodes[0].Addr)
		}
		c.nodes = append(c.nodes, nodetest.StartProcess(t, fmt.Sprint("n", i+1), flags...))
		t.Cleanup(c.destroy)
		nodetest.WaitFor(t, "the node to report", func() error {
			if _, out := nodetest.RunBinary(t, c.args("servers", "--json")...); len(upMachine.FindAllString(out, -1)) <= i {
				return fmt.Errorf("got %s", out)
			}
			return nil
		})
	}
	return c
}

var upMachine = regexp.MustCompile(`"up": *true`)

func (c *protected) destroy() {
	for _, p := range c.nodes {
		nodetest.Must(c.t, lab.PowerOff(p.Node))
	}
	c.nodes = nil
}

func (c *protected) args(args ...string) []string {
	return append(args, "--addr", c.nodes[0].Addr, "--user", "admin", "--password", "root")
}

// run runs a codis command that must succeed, and returns its output.
func (c *protected) run(args ...string) string {
	c.t.Helper()
	code, out := nodetest.RunBinary(c.t, c.args(args...)...)
	if c.t.Logf("codis %s\n%s", args, out); code != 0 {
		c.t.FailNow()
	}
	return out
}

func (c *protected) dial(user, password string) *resp.Client {
	return nodetest.Connect(c.t, resp.ClientOptions{Addr: c.nodes[0].Addr, User: user, Password: password})
}

// wantRestored checks the data, a user's login, and whether the nodes require TLS from their servers.
func (c *protected) wantRestored(tls string) {
	c.t.Helper()
	wantKeys(c.t, c.dial("shop", "till"), 300, 0)
	nodetest.WantText(c.t, nodetest.Flat(nodetest.MustDo(c.t, c.dial("admin", "root"), "CODIS.CONFIG", "GET", "backend-tls")), tls)
}

func TestRestoreWithTLSAndPasswords(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	lost, files := securetest.NewAuthority(t).Issue(t, nil), securetest.NewAuthority(t).Issue(t, nil)
	old, secured, plain := startProtected(t, 2, lost), t.TempDir(), t.TempDir()
	old.run("config", "set", "backend-tls", "yes", "backend-tls-ca-cert-file", lost.CA, "backend-tls-cert-file", lost.Cert, "backend-tls-key-file", lost.Key)
	old.run("scale", "--groups", "1", "--replicas", "1")
	old.run("user", "set", "shop", "on", ">till", "~*", "+@all")
	fill(t, old.dial("", "client"), 300, 10)
	old.run("backup", secured)
	old.destroy()
	same := startProtected(t, 1, secure.Files{Cert: lost.Cert, Key: lost.Key}) // only the backup's settings name the CA
	same.run("restore", secured, "--replicas", "0")
	same.wantRestored("yes")
	same.destroy()
	for _, path := range []string{lost.CA, lost.Cert, lost.Key} {
		nodetest.Must(t, os.Remove(path))
	}

	c := startProtected(t, 1, secure.Files{Cert: files.Cert, Key: files.Key})
	nodetest.WantExit(t, 2, "first set backend-tls and backend-tls-ca-cert-file", c.args("restore", secured, "--replicas", "0")...)
	c.run("config", "set", "backend-tls", "yes", "backend-tls-ca-cert-file", files.CA)
	c.run("restore", secured, "--replicas", "0")
	c.wantRestored("yes")
	c.destroy()

	c = startProtected(t, 2, files)
	nodetest.WantExit(t, 1, "NOPERM", "restore", secured, "--addr", c.nodes[0].Addr, "--password", "client")
	if out := c.run("restore", secured, "--groups", "2"); strings.Contains(out, "warning") {
		t.Error("the restore onto nodes with new certificates has a warning")
	}
	c.wantRestored("yes")
	c.destroy()

	c = startProtected(t, 1, secure.Files{})
	nodetest.WantText(t, c.run("restore", secured, "--replicas", "0"), "their servers run without TLS")
	c.wantRestored("no")
	c.run("backup", plain)
	c.destroy()

	// The nodes' relative paths name no files for a command in another directory, as if it ran on another machine.
	wd, err := os.Getwd()
	nodetest.Must(t, err)
	relative := func(path string) string {
		path, err := filepath.Rel(wd, path)
		nodetest.Must(t, err)
		return path
	}
	elsewhere := filepath.Join(t.TempDir(), strings.Repeat("d/", strings.Count(wd, "/")+1))
	nodetest.Must(t, os.MkdirAll(elsewhere, 0o700))
	for _, flags := range [][]string{{"--cacert", files.CA}, {"--cacert", files.CA, "--cert", files.Cert, "--key", files.Key}} {
		c = startProtected(t, 1, secure.Files{Cert: relative(files.Cert), Key: relative(files.Key), CA: relative(files.CA)})
		c.run("config", "set", "backend-tls", "yes", "backend-tls-ca-cert-file", relative(files.CA))
		restore := func(flags ...string) (string, error) {
			cmd := exec.CommandContext(t.Context(), nodetest.Binary(t), slices.Concat(c.args("restore", plain), flags)...)
			cmd.Dir = elsewhere
			out, err := cmd.CombinedOutput()
			return string(out), err
		}
		if out, err := restore(); err == nil || !strings.Contains(out, "with --cacert; rolled back") {
			t.Errorf("without a CA certificate: %v: %s", err, out)
		}
		if out, err := restore(flags...); err != nil || strings.Contains(out, "without TLS") == slices.Contains(flags, "--cert") {
			t.Fatalf("with %s: %v: %s", flags, err, out)
		}
		c.wantRestored("yes")
		c.destroy()
	}
}

// TestRestoreOntoExternalServersBesideManagedNodes checks that the released forms do not create managed servers.
func TestRestoreOntoExternalServersBesideManagedNodes(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	dir := externalBackup(t, 1, 300, 10)
	table := filepath.Join(dir, "cluster.json")
	original, address := nodetest.ReadFile(t, table), regexp.MustCompile(`127\.0\.0\.1:\d+`)
	for _, named := range []bool{false, true} {
		s, server := nodetest.NewSite(t, 1), resptest.StartRedis(t)
		line, text := "restore "+dir+" --group "+server.Addr, original
		if !named {
			line, text = "restore "+dir, address.ReplaceAllString(original, server.Addr)
		} else {
			nodetest.Must(t, os.WriteFile(table, []byte(strings.Replace(text, `"settings": {`, `"settings": {"backend-tls": "yes",`, 1)), 0o600))
			s.Refuses(line, "edit the backend-tls settings in "+table)
		}
		nodetest.Must(t, os.WriteFile(table, []byte(text), 0o600))
		s.Run(line)
		if got := nodetest.ClientKeys(t, server); got != 300 {
			t.Errorf("%s: the external server has %d keys", line, got)
		}
	}
}
