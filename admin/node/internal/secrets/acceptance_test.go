package secrets_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"codis/admin"
	"codis/admin/node/internal/nodetest"
	"codis/router/resp"
	"codis/router/resp/resptest"
	"codis/router/secure"
	"codis/router/secure/securetest"
	"codis/testdata/lab"
	"codis/testdata/lab/ledger"
)

// machine is a node with managed servers, its own config file and its own certificate.
type machine struct {
	*nodetest.Process
	// etc is the directory of its config and secret files.
	etc     string
	tls     secure.Files
	tlsAddr string
}

// deployment is a cluster with TLS and passwords, operated only through files and the command line.
type deployment struct {
	t             *testing.T
	machines      []*machine
	adminPassword string
}

func (d *deployment) write(path, text string) {
	nodetest.Must(d.t, errors.Join(os.WriteFile(path+".new", []byte(text), 0o600), os.Rename(path+".new", path)))
}

// deploy starts machines with the passwords client-one and admin-one. backendCA is the backend-tls-ca-cert-file.
func deploy(t *testing.T, count int, ca *securetest.Authority, backendCA string) *deployment {
	d := &deployment{t: t, adminPassword: "admin-one"}
	for i := range count {
		m := &machine{etc: t.TempDir(), tlsAddr: nodetest.FreeAddr(t), tls: ca.Issue(t, nil)}
		m.tls.CA = filepath.Join(m.etc, "ca.crt")
		d.write(m.tls.CA, nodetest.ReadFile(t, ca.File))
		d.write(filepath.Join(m.etc, "secret"), "secret-one\n")
		m.Process = nodetest.NewProcess(t, nodetest.Binary(t), fmt.Sprint("n", i+1), "--config", filepath.Join(m.etc, "codis.conf"),
			"--secret-file", filepath.Join(m.etc, "secret"), "--reload-socket", filepath.Join(nodetest.NewLab(t).Dir, "reload"),
			"--servers", "3", "--server-port", fmt.Sprint(nodetest.FreeServerPorts(t)), "--log-level", "debug", "--tls-addr", m.tlsAddr,
			"--tls-cert-file", m.tls.Cert, "--tls-key-file", m.tls.Key, "--tls-ca-cert-file", m.tls.CA, "--tls-auth-clients", "no")
		if m.DeleteFlag("--secret"); i > 0 {
			m.SetFlag("--join", d.machines[0].Addr)
		}
		d.write(m.Flag("--config"), "password client-one\nadmin-password admin-one\n")
		m.Start(t)
		t.Cleanup(func() { nodetest.Must(t, lab.PowerOff(m.Node)) })
		m.WaitReady(t)
		d.machines = append(d.machines, m)
	}
	d.write(backendCA, nodetest.ReadFile(t, ca.File))
	d.run("config set backend-tls yes backend-tls-ca-cert-file " + backendCA + " lease 15s hold-deadline 30s durability-timeout 30s backend-timeout 40s backend-dial-timeout 10s")
	nodetest.WaitFor(t, "all nodes to report", func() error {
		if f := query[admin.Fleet](d, "servers"); len(f.Machines) < count || slices.ContainsFunc(f.Machines, func(m admin.Machine) bool { return !m.Up }) {
			return fmt.Errorf("%+v", f)
		}
		return nil
	})
	return d
}

func (d *deployment) addrs() (addrs []string) {
	for _, m := range d.machines {
		addrs = append(addrs, m.Addr)
	}
	return addrs
}

// run runs a command line as admin, and retries it while there is no leader.
func (d *deployment) run(line string) string {
	d.t.Helper()
	ctx, cancel := context.WithTimeout(d.t.Context(), 3*nodetest.Timeout)
	defer cancel()
	for {
		command := exec.CommandContext(ctx, nodetest.Binary(d.t), strings.Split(line, " ")...)
		command.Env = append(os.Environ(), "CODIS_USER=admin", "CODIS_PASSWORD="+d.adminPassword, "CODIS_ADDR="+strings.Join(d.addrs(), ","))
		out, err := command.CombinedOutput()
		if err == nil {
			return string(out)
		}
		if !strings.Contains(string(out), string(admin.CodeNoLeader)) {
			d.t.Fatalf("codis %s: %v\n%s", line, err, out)
		}
	}
}

func query[T any](d *deployment, line string) (result T) {
	d.t.Helper()
	nodetest.Must(d.t, json.Unmarshal([]byte(d.run(line+" --json")), &result))
	return result
}

// configure replaces every node's config file, and reloads the node.
func (d *deployment) configure(lines ...string) {
	for _, m := range d.machines {
		d.write(m.Flag("--config"), strings.Join(lines, "\n"))
		nodetest.WantExit(d.t, 0, "", "node", "reload", "--reload-socket", m.Flag("--reload-socket"))
	}
}

// load starts clients that reconnect every few writes, and so keep logging in.
func (d *deployment) load(password string) *nodetest.Load {
	l := nodetest.StartLoad(d.t, ledger.Load{Password: password, Clients: 3, Depth: 3, Interval: 10 * time.Millisecond, Rotate: 20, Command: func(client, i int) []string {
		return []string{"INCR", fmt.Sprintf("count:%d:%d:%d", len(password), client, i%50)}
	}}, d.addrs()...)
	l.AwaitWrites(10)
	return l
}

func (d *deployment) verify(password string, loads ...*nodetest.Load) {
	d.t.Helper()
	c := nodetest.Connect(d.t, resp.ClientOptions{Addr: d.machines[0].Addr, Password: password})
	for _, l := range loads {
		nodetest.Must(d.t, l.Check(func(keys []string) []resp.Reply {
			return nodetest.MustDo(d.t, c, append([]string{"MGET"}, keys...)...).Array
		}))
	}
}

// oldLogins sums the use of a user's old password over all nodes.
func (d *deployment) oldLogins(user string) (sum admin.OldPassword) {
	for _, n := range query[admin.Secrets](d, "secrets").Nodes {
		for _, p := range n.OldPasswords {
			if p.User == user {
				sum.Connections, sum.Logins = sum.Connections+p.Connections, sum.Logins+p.Logins
			}
		}
	}
	return sum
}

// awaitCertificates waits until every node and server presents a certificate with the given CA and expiry.
func (d *deployment) awaitCertificates(ca *securetest.Authority, expiry time.Time) {
	d.t.Helper()
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(nodetest.ReadFile(d.t, ca.File)))
	var addrs []string
	for _, v := range nodetest.Attached(query[admin.Fleet](d, "servers").Machines...) {
		addrs = append(addrs, v.Addr)
	}
	for _, m := range d.machines {
		addrs = append(addrs, m.tlsAddr)
	}
	for _, addr := range addrs {
		nodetest.WaitFor(d.t, "the new certificate at "+addr, func() error {
			c, err := tls.Dial("tcp", addr, &tls.Config{RootCAs: roots})
			if err != nil {
				return err
			}
			defer c.Close()
			if got := c.ConnectionState().PeerCertificates[0].NotAfter; got.Unix() != expiry.Unix() {
				return fmt.Errorf("it expires at %v", got)
			}
			return nil
		})
	}
}

// TestSecondYear follows rotation.md for every secret under load, lets the first certificates expire, and restarts everything. It
// then destroys all machines, and restores a backup onto four new ones.
func TestSecondYear(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	resptest.Needs(t, 6, 2)
	oldCA, newCA, backendCA := securetest.NewAuthority(t), securetest.NewAuthority(t), filepath.Join(t.TempDir(), "ca.crt")
	d := deploy(t, 3, oldCA, backendCA)
	d.run("scale --groups 3 --replicas 1")
	d.run("config set durability-replicas 1")
	d.run("user set shop on >shop-password ~* +@all")
	first := d.machines[0]
	serverPassword := func() string {
		return strings.TrimSpace(nodetest.ReadFile(t, filepath.Join(first.Dir, "servers", "password")))
	}
	oldServerPassword := serverPassword()
	idle := nodetest.Connect(t, resp.ClientOptions{Addr: first.Addr, Password: "client-one"})
	oldLoad := d.load("client-one")

	// The CA and the certificates. The last certificates from the old CA expire during the test.
	trust := func(authorities ...*securetest.Authority) {
		var text string
		for _, ca := range authorities {
			text += nodetest.ReadFile(t, ca.File)
		}
		d.write(backendCA, text)
		for _, m := range d.machines {
			d.write(m.tls.CA, text)
		}
	}
	trust(oldCA, newCA)
	expiry, nextYear := time.Now().Add(30*time.Second), time.Now().AddDate(1, 0, 0)
	for _, m := range d.machines {
		oldCA.Renew(t, m.tls, func(c *x509.Certificate) { c.NotAfter = expiry })
	}
	d.awaitCertificates(oldCA, expiry)
	for _, m := range d.machines {
		newCA.Renew(t, m.tls, func(c *x509.Certificate) { c.NotAfter = nextYear })
		oldLoad.AwaitWrites(10)
	}
	d.awaitCertificates(newCA, nextYear)
	trust(newCA)

	d.run("secret rotate cluster")
	d.run("secret rotate servers")
	secret := nodetest.ReadFile(t, secretFile(first.Process))
	nodetest.WantText(t, d.run("info"), "names a retired cluster secret")
	for _, m := range d.machines[1:] { // the first machine keeps its outdated file
		d.write(m.Flag("--secret-file"), secret)
	}

	d.configure("password client-two!", "old-password client-one", "admin-password admin-two", "old-admin-password admin-one")
	newLoad := d.load("client-two!")
	oldLoad.AwaitWrites(200)
	oldLoad.Stop()
	if client, operator := d.oldLogins("default"), d.oldLogins("admin"); client.Logins == 0 || operator.Logins == 0 {
		t.Errorf("got %+v and %+v, want logins with both old passwords", client, operator)
	}
	d.adminPassword = "admin-two"
	resptest.WaitFor(t, "only the idle connection to use the old password", func() bool { return d.oldLogins("default").Connections == 1 })
	idle.Close()
	resptest.WaitFor(t, "the old passwords to be unused", func() bool { return d.oldLogins("default").Connections+d.oldLogins("admin").Connections == 0 })
	nodetest.WantText(t, d.run("info"), "still accepts its old-password and old-admin-password")
	d.configure("password client-two!", "admin-password admin-two")
	if out := d.run("secrets"); !strings.Contains(out, "node n1 names a retired") || strings.Contains(out, "n2") || strings.Contains(out, "OLD PASSWORD") {
		t.Errorf("want only the outdated file of n1:\n%s", out)
	}

	resptest.WaitFor(t, "the old certificates to expire", func() bool { return time.Now().After(expiry) })
	d.run("server restart")
	newLoad.AwaitWrites(10)
	oldLoad.WantNoFailures()
	newLoad.WantNoFailures()
	newLoad.Stop()
	for _, m := range d.machines {
		m.Stop(nodetest.Within(t, nodetest.Timeout))
		m.Start(t)
		m.WaitReady(t)
		nodetest.WaitFor(t, "node "+m.ID, func() error { return m.Ready(t) })
	}
	d.run("server wait")
	d.verify("client-two!", oldLoad, newLoad)

	for _, m := range d.machines {
		if peerAccepts(t, m.Process, "secret-one") || accepts(t, resp.ClientOptions{Addr: m.Addr, Password: "client-one"}) ||
			accepts(t, resp.ClientOptions{Addr: m.Addr, User: "admin", Password: "admin-one"}) {
			t.Errorf("node %s accepts an old secret", m.ID)
		}
	}
	for _, v := range nodetest.Attached(query[admin.Fleet](d, "servers").Machines...) {
		if accepts(t, resp.ClientOptions{Addr: v.Addr, Password: oldServerPassword, TLS: secure.Client{On: true, Files: secure.Files{CA: newCA.File}}}) {
			t.Errorf("server %s accepts the old password", v.Addr)
		}
	}

	backup := filepath.Join(t.TempDir(), "backup")
	shown := d.run("backup "+backup) + d.run("export") + d.run("history") + d.run("secrets --json") + d.run("info --json") + d.run("config get *")
	for _, m := range d.machines {
		logs, _ := filepath.Glob(filepath.Join(m.Dir, "servers", "*", "redis.log"))
		for _, path := range logs {
			shown += nodetest.ReadFile(t, path)
		}
		shown += m.Log(t) + strings.Join(m.Args(), " ")
	}
	files, _ := filepath.Glob(filepath.Join(backup, "*.json"))
	for _, path := range files {
		shown += nodetest.ReadFile(t, path)
	}
	for _, text := range []string{"secret-one", secret, oldServerPassword, serverPassword(), "client-one", "client-two", "admin-one", "admin-two"} {
		if at := strings.Index(shown, text); at >= 0 {
			t.Errorf("a secret is visible: %s", shown[max(0, at-200):at+len(text)])
		}
	}

	for _, m := range d.machines {
		nodetest.Must(t, errors.Join(lab.PowerOff(m.Node), os.RemoveAll(m.Dir)))
	}
	d = deploy(t, 4, newCA, backendCA)
	d.run("restore " + backup)
	d.verify("client-one", oldLoad, newLoad)
	if !accepts(t, resp.ClientOptions{Addr: d.machines[3].Addr, User: "shop", Password: "shop-password"}) {
		t.Error("the user was not restored")
	}
	if f := query[admin.Fleet](d, "servers"); !f.Settled || len(nodetest.Attached(f.Machines...)) != 6 {
		t.Errorf("want three groups with a replica each: %+v", f)
	}
}
