package remedies_test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"codis/admin"
	"codis/admin/node/internal/nodetest"
	"codis/router/resp"
	"codis/router/resp/resptest"
	"codis/router/secure/securetest"
	"codis/testdata/lab/ledger"
)

// managed scales a site, fills it through n1, and waits until the replicas have the keys.
func managed(s *nodetest.Site, groups, replicas int) *operator {
	s.Run(fmt.Sprintf("scale --groups %d --replicas %d", groups, replicas))
	o := (&operator{t: s.T, addr: s.Nodes["n1"].Addr}).fill()
	servers := nodetest.Attached(s.Settled().Machines...)
	for _, master := range servers {
		for _, replica := range servers {
			if master.Role == "master" && replica.Group == master.Group {
				resptest.WaitFor(s.T, "the replication", func() bool { return s.Direct(replica.Addr, "DBSIZE").Int == s.Direct(master.Addr, "DBSIZE").Int })
			}
		}
	}
	return o
}

// serverWithRole returns the first server that has a role, and its node.
func serverWithRole(s *nodetest.Site, role admin.Text) (string, admin.ManagedServer) {
	for _, m := range s.Settled().Machines {
		for _, v := range m.Servers {
			if v.Role == role {
				return m.Node, v
			}
		}
	}
	s.T.Fatalf("there is no %s", role)
	return "", admin.ManagedServer{}
}

func stopServersOf(s *nodetest.Site, node string) {
	nodetest.WantExit(s.T, 0, "", "server", "stop", "--dir", s.Nodes[node].Dir)
}

// otherNode returns the address of a node other than the given one.
func otherNode(s *nodetest.Site, node string) string {
	if node == "n1" {
		return s.Nodes["n2"].Addr
	}
	return s.Nodes["n1"].Addr
}

func managedMachineLost(t *testing.T) *operator {
	s := nodetest.NewSite(t, 1, 1, 1)
	o := managed(s, 1, 1)
	node, _ := serverWithRole(s, "replica")
	nodetest.WaitResult(t, o.addr, "codis_voters:n1,n2,n3", "CODIS.INFO")
	s.PowerOff(node)
	o.addr = otherNode(s, node)
	o.await("server-down", func(found []admin.Warning) bool { return len(found) == 1 && found[0].Machine == node })
	if _, out := nodetest.RunBinary(t, "info", "--addr", o.addr); strings.Count(out, "\ndegraded ") != 1 || !strings.Contains(out, "machine "+node+" at 127.0.0.1 is unreachable") {
		t.Errorf("want one problem:\n%s", out)
	}
	return o
}

func quorumRecovered(t *testing.T) *operator {
	s := nodetest.NewSite(t, 1, 1)
	o := managed(s, 1, 1)
	survivor, _ := serverWithRole(s, "master")
	lost, _ := serverWithRole(s, "replica")
	s.PowerOff(lost)
	p := s.Nodes[survivor]
	p.Kill()
	nodetest.WantExit(t, 0, "", "recover", "--dir", p.Dir, "--yes")
	p.Start(t)
	o.addr = p.Addr
	o.await("node-awaited", func(found []admin.Warning) bool {
		return len(found) == 1 && strings.Contains(found[0].Remedy.Advice, "codis node reset")
	})
	return o
}

func managedReplicaStopped(t *testing.T) *operator {
	s := nodetest.NewSite(t, 1, 1)
	o := managed(s, 1, 1)
	node, _ := serverWithRole(s, "replica")
	stopServersOf(s, node)
	return o
}

func managedReplicaDiverged(t *testing.T) *operator {
	s := nodetest.NewSite(t, 2, 2)
	o := managed(s, 1, 1)
	_, replica := serverWithRole(s, "replica")
	s.Direct(replica.Addr, "CONFIG", "SET", "replica-read-only", "no")
	s.Direct(replica.Addr, "SET", "list", "not a list")
	o.admin("RPUSH list a")
	return o
}

func managedMasterFull(t *testing.T) *operator {
	o := managed(nodetest.NewSite(t, 1), 1, 0)
	o.inflate()
	o.admin("CODIS.SERVER.CONFIG SET maxmemory 15mb FORCE")
	return o
}

func memoryOvercommitted(t *testing.T) *operator {
	o := managed(nodetest.NewSite(t, 1), 1, 0)
	o.admin("CODIS.SERVER.CONFIG SET maxmemory 60000gb")
	return o
}

func automationPaused(t *testing.T) *operator {
	o := managed(nodetest.NewSite(t, 1), 1, 0)
	o.admin("CODIS.CONFIG SET server-automation no")
	return o
}

func rotationWaiting(t *testing.T) *operator {
	s := nodetest.NewSite(t, 1, 0, 0)
	o := managed(s, 1, 0)
	nodetest.WaitResult(t, o.addr, "codis_voters:n1,n2,n3", "CODIS.INFO")
	s.PowerOff("n3")
	s.Run("secret rotate cluster --no-wait")
	return o
}

// managedGroupLost provokes the permanent loss of a managed group. Only the keys of the other group are expected to survive.
func managedGroupLost(t *testing.T) *operator {
	s := nodetest.NewSite(t, 2)
	o := managed(s, 2, 0)
	servers := nodetest.Attached(s.Settled().Machines...)
	o.keys = slices.DeleteFunc(o.keys, func(key string) bool { return s.Direct(servers[0].Addr, "EXISTS", key).Int == 1 })
	stopServersOf(s, "n1")
	nodetest.RemoveAll(t, s.ServerDir("n1", servers[0]), filepath.Join(s.Nodes["n1"].Dir, "journal"))
	nodetest.RunBinary(t, "server", "start", "--dir", s.Nodes["n1"].Dir)
	return o
}

// crowded places a group on two nodes that have the same flags, and then adds a node with different flags.
func crowded(t *testing.T, same func(*nodetest.Process) []string, other ...string) *operator {
	s := nodetest.NewSite(t, 0)
	s.AddWith(1, same)
	s.AddWith(1, same)
	o := managed(s, 1, 1)
	s.Add(1, other...)
	return o
}

func groupInOneZone(t *testing.T) *operator {
	return crowded(t, func(*nodetest.Process) []string { return []string{"--zone", "east"} }, "--zone", "west")
}

// groupOnOneHost places a group's servers on one host. Loopback is exempt from the warning, so it uses a name for that interface
// that is not recognized as loopback.
func groupOnOneHost(t *testing.T) *operator {
	return crowded(t, func(p *nodetest.Process) []string {
		return []string{"--advertise-addr", strings.Replace(p.Addr, "127.0.0.1", "LOCALHOST", 1)}
	})
}

// TestManagedCertificateRemedy follows the advice for a managed server whose certificate has expired.
func TestManagedCertificateRemedy(t *testing.T) {
	t.Parallel()
	ca := securetest.NewAuthority(t)
	files := ca.Issue(t, nil)
	s := nodetest.NewSite(t, 0)
	s.Add(1, "--tls-addr", nodetest.FreeAddr(t), "--tls-cert-file", files.Cert, "--tls-key-file", files.Key, "--tls-ca-cert-file", files.CA)
	s.Run("config set backend-tls yes backend-tls-ca-cert-file " + files.CA)
	s.Run("scale --groups 1 --replicas 0")
	o := (&operator{t: t, addr: s.Nodes["n1"].Addr}).fill()
	_, master := serverWithRole(s, "master")
	redisCLI := func(args ...string) {
		host, port, _ := strings.Cut(master.Addr, ":")
		client := exec.CommandContext(nodetest.Within(t, nodetest.Timeout), "redis-cli", append([]string{"-e", "--tls", "--insecure", "-h", host, "-p", port}, args...)...)
		client.Env = append(os.Environ(), "REDISCLI_AUTH="+s.Password())
		if out, err := client.CombinedOutput(); err != nil {
			t.Fatalf("%q: %v: %s", args, err, out)
		}
	}
	ca.Renew(t, files, securetest.Expired)
	redisCLI("CONFIG", "SET", "tls-cert-file", files.Cert)
	redisCLI("CLIENT", "KILL", "TYPE", "normal")
	o.await("server-denied", func(found []admin.Warning) bool {
		return len(found) == 1 && strings.Contains(found[0].Remedy.Advice, "renew the --tls-cert-file of node n2") && !strings.Contains(found[0].Text, "password")
	})
	ca.Renew(t, files, nil)
	o.verify("server-denied")
}

// TestPlannedWorkKeepsHealth checks that every node reports good health during planned maintenance, both in its local view and with
// the leader's warnings.
func TestPlannedWorkKeepsHealth(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	s := nodetest.NewSite(t, 2, 2, 2)
	o := managed(s, 1, 1)
	nodetest.WaitResult(t, o.addr, "codis_health:ok", "CODIS.INFO")
	// A machine stall causes these warnings even without planned work.
	ignored := []string{"no-leader", "no-lease", "leader-silent", "unconfirmed", "node-unreachable", "node-silent", "node-behind", "disk", "server-busy"}
	ctx, stop := context.WithCancel(t.Context())
	var watchers sync.WaitGroup
	defer watchers.Wait()
	defer stop()
	for id, p := range s.Nodes {
		watchers.Go(func() {
			for round := 0; ctx.Err() == nil; round++ {
				v, _ := overviewOf(t, p.Addr, []string{"LOCAL"}[:round%2]...)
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
	s.Run("scale --groups 2")
	s.Run("server restart")
	node, _ := serverWithRole(s, "master")
	s.Run("node drain " + node + " --all")
	_, replica := serverWithRole(s, "replica")
	promote := fmt.Sprintf("group promote %d %s", replica.Group, replica.Addr)
	nodetest.WaitFor(t, "the switchover", func() error { _, err := s.Exec(promote); return err }) // a switchover may be aborted on a busy machine
	s.Settled()
	o.verify("replica-link")
}

// writesOverflowEachSync slows down snapshots, and writes faster than a small output buffer can hold meanwhile.
func writesOverflowEachSync(t *testing.T) *operator {
	s := nodetest.NewSite(t, 1, 1)
	o := managed(s, 1, 0)
	s.Run("server config set repl-backlog-size 1mb")
	s.Run("server config set replica-output-buffer-limit 1mb")
	master := nodetest.Attached(s.Settled().Machines...)[0].Addr
	s.Direct(master, "CONFIG", "SET", "rdb-key-save-delay", "5000")
	value := strings.Repeat("x", 400_000) // Redis 8 sends writes during the snapshot, so they must also fill the socket buffers
	nodetest.StartLoad(t, ledger.Load{Clients: 1, Interval: 20 * time.Millisecond, Command: func(int, int) []string { return []string{"SET", "big", value} }}, o.addr)
	o.admin("CODIS.SCALE REPLICAS 1")
	syncs := func() int64 { return resp.ParseInfo(s.Direct(master, "INFO", "stats").Text()).Int("sync_full") }
	o.await("sync-failing", func(found []admin.Warning) bool { return len(found) > 0 })
	before := syncs()
	time.Sleep(5 * time.Second) // long enough for several more attempts
	if after := syncs(); after > before+1 {
		t.Errorf("%d more full synchronizations have begun", after-before)
	}
	return o
}
