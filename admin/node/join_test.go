package node_test

import (
	"errors"
	"os"
	"strings"
	"testing"

	"codis/admin/config"
	"codis/admin/demo"
	"codis/admin/node"
	"codis/raftstore"
	"codis/router/secure/securetest"
)

// join starts a node that joins through the cluster's newest node, and waits until it serves.
func (c *cluster) join(cfg config.Config) error {
	c.tb.Helper()
	i := len(c.nodes)
	if i > 0 {
		cfg.Join = []string{c.addr(i - 1)}
	}
	n, err := node.Start(c.tb.Context(), cfg, testLogger(c.tb, cfg.ID))
	if err != nil {
		return err
	}
	c.cfgs, c.nodes = append(c.cfgs, n.Config), append(c.nodes, n)
	c.tb.Cleanup(func() { c.stop(i) })
	c.waitReady(i)
	return nil
}

func TestJoinNeedsProtection(t *testing.T) {
	t.Parallel()
	files := securetest.NewAuthority(t).Issue(t, nil)
	open := func(*config.Config) {}
	waived := func(c *config.Config) { c.AllowUnprotected = true }
	password := func(c *config.Config) { c.Password = "client" }
	both := func(c *config.Config) { c.Password, c.AdminPassword = "client", "admin" }
	plainPort := func(c *config.Config) { c.TLS.Files, c.TLS.Addr = files, "0" }
	mutualTLS := func(c *config.Config) { c.TLS.Files, c.TLS.Addr = files, c.Addr }
	onlyTLS := func(c *config.Config) { mutualTLS(c); c.TLS.Files.CA = "" }
	type nodes []func(*config.Config)
	for _, tt := range []struct {
		name    string
		nodes   nodes
		refusal string // the error expected for the last node
	}{
		{"no passwords", nodes{both, open}, "lacks --password and --admin-password"},
		{"no admin password", nodes{both, password}, "lacks --admin-password"},
		{"through an exempt node", nodes{password, waived, open}, "lacks --password"},
		{"plain port beside mutual TLS", nodes{mutualTLS, plainPort}, "lacks client authentication"},
		{"private CA without a CA file", nodes{onlyTLS, onlyTLS, open}, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			c := &cluster{tb: t}
			for i, set := range tt.nodes {
				cfg := newConfig(t)
				set(&cfg)
				err := c.join(cfg)
				if i == len(tt.nodes)-1 && tt.refusal != "" {
					if !errors.Is(err, raftstore.ErrJoinRefused) || !strings.Contains(err.Error(), tt.refusal) || len(c.nodes[0].Store().State().Nodes) != i {
						t.Fatalf("got %v, want a refusal with %q and no new member", err, tt.refusal)
					}
					tt.nodes[0](&cfg) // once corrected, the node joins with the same directory
					err = c.join(cfg)
				}
				if err != nil {
					t.Fatal(err)
				}
			}
		})
	}
}

func TestUnprotectedMemberAlerts(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 2, addrsOf(replicated(t, 0)))
	c.nodes[0].SetPasswords(config.Config{AdminPassword: "admin"})
	waitReply(t, c.addr(1), "CODIS.INFO", "health:critical", "node n2 ("+c.addr(1)+") lacks --admin-password")
	for _, want := range []float64{1, 0} { // restart it unchanged, and then with --allow-unprotected
		c.stop(1)
		c.cfgs[1].AllowUnprotected = want == 0
		c.start(1)
		do(t, c.addr(1), "SET", "key", "value")
		waitFor(t, "the metric", func() error {
			if m := families(t, c.nodes[0])["codis_raft_unprotected_nodes"]; m.GetMetric()[0].GetGauge().GetValue() != want {
				return errors.New(m.String())
			}
			return nil
		})
	}
	waitReply(t, c.addr(1), "CODIS.INFO", "health:ok", "--allow-unprotected permits")
}

// TestWipedFirstNode checks that a wiped first node creates an empty cluster, which the other members ignore, and that it rejoins
// them when started with --bootstrap-expect.
func TestWipedFirstNode(t *testing.T) {
	t.Parallel()
	nodes := startProcesses(t)
	first, addrs := nodes[0], addrsOfProcesses(nodes)
	do(t, first.addr, "SET", "key", "value")
	wipe := func(flags ...string) {
		first.Kill()
		if err := os.RemoveAll(first.dir()); err != nil {
			t.Fatal(err)
		}
		first.spec.Args = append(first.spec.Args, flags...)
		first.start(t)
		first.waitReady(t)
	}
	wipe()
	for _, p := range nodes[1:] {
		p.Kill()
		p.start(t)
	}
	waitReply(t, addrs[1], "GET key", "value")
	waitReply(t, addrs[1], "CODIS.INFO", "--bootstrap-expect")
	if code, out := runBinary(t, "start", "--dir", t.TempDir(), "--addr", "127.0.0.1:0", "--bootstrap-expect", "3"); code != 2 || !strings.Contains(out, "--join must list") {
		t.Errorf("without --join: exit code %d: %s", code, out)
	}
	wipe("--bootstrap-expect", "3", "--join", strings.Join(addrs, ","))
	waitReply(t, first.addr, "GET key", "value")
	if err := demo.WaitVoters(within(t, waitTimeout), addrs); err != nil {
		t.Fatal(err)
	}
}

func TestJoinProtectedOlderVersion(t *testing.T) {
	t.Parallel()
	old := startProcessOf(t, releasedBinary(t), "n1", "--password", "client")
	old.waitReady(t)
	startProcess(t, "n2", "--join", old.addr).waitLog(t, "lacks --password")
	startProcess(t, "n3", "--join", old.addr, "--password", "client").waitReady(t)
}
