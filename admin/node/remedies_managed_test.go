package node_test

import (
	"context"
	"crypto/x509"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"codis/admin"
	"codis/router/resp/resptest"
	"codis/router/secure/securetest"
)

// managed scales a site, fills it through n1, and waits until the replicas have the keys.
func managed(s *site, groups, replicas int) *operator {
	s.run(fmt.Sprintf("scale --groups %d --replicas %d", groups, replicas))
	o := (&operator{t: s.t, addr: s.nodes["n1"].addr}).fill()
	servers := attached(s.settled().Machines...)
	for _, master := range servers {
		for _, replica := range servers {
			if master.Role == "master" && replica.Group == master.Group {
				resptest.WaitFor(s.t, "the replication", func() bool { return s.direct(replica.Addr, "DBSIZE").Int == s.direct(master.Addr, "DBSIZE").Int })
			}
		}
	}
	return o
}

// serverWithRole returns the first server that has a role, and its node.
func (s *site) serverWithRole(role admin.Text) (string, admin.ManagedServer) {
	for _, m := range s.settled().Machines {
		for _, v := range m.Servers {
			if v.Role == role {
				return m.Node, v
			}
		}
	}
	s.t.Fatalf("there is no %s", role)
	return "", admin.ManagedServer{}
}

func (s *site) stopServers(node string) {
	if code, out := runBinary(s.t, "server", "stop", "--dir", s.nodes[node].dir()); code != 0 {
		s.t.Fatal(out)
	}
}

// otherNode returns the address of a node other than the given one.
func (s *site) otherNode(node string) string {
	if node == "n1" {
		return s.nodes["n2"].addr
	}
	return s.nodes["n1"].addr
}

func managedMachineLost(t *testing.T) *operator {
	s := newSite(t, 1, 1, 1)
	o := managed(s, 1, 1)
	node, _ := s.serverWithRole("replica")
	waitResult(t, o.addr, "codis_voters:n1,n2,n3", "CODIS.INFO")
	s.powerOff(node)
	o.addr = s.otherNode(node)
	o.await("server-down", func(found []admin.Warning) bool { return len(found) == 1 && found[0].Machine == node })
	if _, out := runBinary(t, "info", "--addr", o.addr); strings.Count(out, "\ndegraded ") != 1 || !strings.Contains(out, "machine "+node+" is unreachable") {
		t.Errorf("want one problem:\n%s", out)
	}
	return o
}

func quorumRecovered(t *testing.T) *operator {
	s := newSite(t, 1, 1)
	o := managed(s, 1, 1)
	survivor, _ := s.serverWithRole("master")
	lost, _ := s.serverWithRole("replica")
	s.powerOff(lost)
	p := s.nodes[survivor]
	p.Kill()
	if code, out := runBinary(t, "recover", "--dir", p.dir(), "--yes"); code != 0 {
		t.Fatal(out)
	}
	p.start(t)
	o.addr = p.addr
	o.await("node-awaited", func(found []admin.Warning) bool {
		return len(found) == 1 && strings.Contains(found[0].Remedy.Advice, "codis node reset")
	})
	return o
}

func managedReplicaStopped(t *testing.T) *operator {
	s := newSite(t, 1, 1)
	o := managed(s, 1, 1)
	node, _ := s.serverWithRole("replica")
	s.stopServers(node)
	return o
}

func managedReplicaDiverged(t *testing.T) *operator {
	s := newSite(t, 2, 2)
	o := managed(s, 1, 1)
	_, replica := s.serverWithRole("replica")
	s.direct(replica.Addr, "CONFIG", "SET", "replica-read-only", "no")
	s.direct(replica.Addr, "SET", "list", "not a list")
	o.admin("RPUSH list a")
	return o
}

func managedMasterFull(t *testing.T) *operator {
	o := managed(newSite(t, 1), 1, 0)
	o.inflate()
	o.admin("CODIS.SERVER.CONFIG SET maxmemory 15mb FORCE")
	return o
}

func memoryOvercommitted(t *testing.T) *operator {
	o := managed(newSite(t, 1), 1, 0)
	o.admin("CODIS.SERVER.CONFIG SET maxmemory 60000gb")
	return o
}

func automationPaused(t *testing.T) *operator {
	o := managed(newSite(t, 1), 1, 0)
	o.admin("CODIS.CONFIG SET server-automation no")
	return o
}

// managedGroupLost expects only the keys of the other group to survive.
func managedGroupLost(t *testing.T) *operator {
	s := newSite(t, 2)
	o := managed(s, 2, 0)
	servers := attached(s.settled().Machines...)
	o.keys = slices.DeleteFunc(o.keys, func(key string) bool { return s.direct(servers[0].Addr, "EXISTS", key).Int == 1 })
	s.stopServers("n1")
	if err := os.RemoveAll(s.serverDir("n1", servers[0])); err != nil {
		t.Fatal(err)
	}
	runBinary(t, "server", "start", "--dir", s.nodes["n1"].dir())
	return o
}

// crowded places a group on two nodes that have the same flags, and then adds a node with different flags.
func crowded(t *testing.T, same func(*process) []string, other ...string) *operator {
	s := newSite(t, 0)
	s.addWith(1, same)
	s.addWith(1, same)
	o := managed(s, 1, 1)
	s.add(1, other...)
	return o
}

func groupInOneZone(t *testing.T) *operator {
	return crowded(t, func(*process) []string { return []string{"--zone", "east"} }, "--zone", "west")
}

// groupOnOneHost uses a name for the loopback interface that the warning does not exempt.
func groupOnOneHost(t *testing.T) *operator {
	return crowded(t, func(p *process) []string {
		return []string{"--advertise-addr", strings.Replace(p.addr, "127.0.0.1", "LOCALHOST", 1)}
	})
}

// TestManagedCertificateRemedy follows the advice for a managed server whose certificate has expired.
func TestManagedCertificateRemedy(t *testing.T) {
	t.Parallel()
	ca := securetest.NewAuthority(t)
	files := ca.Issue(t, nil)
	s := newSite(t, 0)
	s.add(1, "--tls-addr", freeAddr(t), "--tls-cert-file", files.Cert, "--tls-key-file", files.Key, "--tls-ca-cert-file", files.CA)
	s.run("config set backend-tls yes backend-tls-ca-cert-file " + files.CA)
	s.run("scale --groups 1 --replicas 0")
	o := (&operator{t: t, addr: s.nodes["n1"].addr}).fill()
	_, master := s.serverWithRole("master")
	redisCLI := func(args ...string) {
		host, port, _ := strings.Cut(master.Addr, ":")
		client := exec.CommandContext(within(t, waitTimeout), "redis-cli", append([]string{"-e", "--tls", "--insecure", "-h", host, "-p", port}, args...)...)
		client.Env = append(os.Environ(), "REDISCLI_AUTH="+s.password())
		if out, err := client.CombinedOutput(); err != nil {
			t.Fatalf("%q: %v: %s", args, err, out)
		}
	}
	load := func(change func(*x509.Certificate)) {
		ca.Renew(t, files, change)
		redisCLI("CONFIG", "SET", "tls-cert-file", files.Cert)
	}
	load(securetest.Expired)
	redisCLI("CLIENT", "KILL", "TYPE", "normal")
	o.await("server-denied", func(found []admin.Warning) bool {
		return len(found) == 1 && strings.Contains(found[0].Remedy.Advice, "CONFIG SET tls-cert-file") && !strings.Contains(found[0].Text, "password")
	})
	load(nil)
	o.verify("server-denied")
}

// TestPlannedWorkKeepsHealth watches every node, with and without the leader's warnings.
func TestPlannedWorkKeepsHealth(t *testing.T) {
	t.Parallel()
	s := newSite(t, 2, 2, 2)
	o := managed(s, 1, 1)
	waitResult(t, o.addr, "codis_health:ok", "CODIS.INFO")
	// A machine stall causes these warnings even without planned work.
	ignored := []string{"no-leader", "no-lease", "leader-silent", "unconfirmed", "node-unreachable", "node-silent", "node-behind", "disk", "server-busy"}
	ctx, stop := context.WithCancel(t.Context())
	var watchers sync.WaitGroup
	defer watchers.Wait()
	defer stop()
	for id, p := range s.nodes {
		watchers.Go(func() {
			for round := 0; ctx.Err() == nil; round++ {
				v, _ := overviewOf(t, p.addr, []string{"LOCAL"}[:round%2]...)
				if slices.ContainsFunc(v.Warnings, func(w admin.Warning) bool { return slices.Contains(ignored, w.Code) }) {
					t.Logf("the machine has stalled, so %s is no longer watched", id)
					return
				}
				if len(v.Warnings) > 0 && v.Health != "ok" {
					t.Errorf("%s is %s: %s: %s", id, v.Health, v.Warnings[0].Code, v.Warnings[0].Text)
					return
				}
				time.Sleep(25 * time.Millisecond) // the sampling interval
			}
		})
	}
	s.run("scale --groups 2")
	s.run("server restart")
	node, _ := s.serverWithRole("master")
	s.run("node drain " + node + " --all")
	_, replica := s.serverWithRole("replica")
	promote := fmt.Sprintf("group promote %d %s", replica.Group, replica.Addr)
	waitFor(t, "the switchover", func() error { _, err := s.exec(promote); return err }) // a switchover may be aborted on a busy machine
	s.settled()
	o.verify("replica-link")
}
