package cluster_test

import (
	"errors"
	"os"
	"strings"
	"testing"

	"codis/admin/config"
	"codis/admin/demo"
	"codis/admin/node/internal/nodetest"
	"codis/raftstore"
	"codis/router/resp/resptest"
	"codis/router/secure/securetest"
)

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
			c := &nodetest.Cluster{TB: t}
			for i, set := range tt.nodes {
				cfg := nodetest.NewConfig(t)
				set(&cfg)
				err := c.Join(cfg)
				if i == len(tt.nodes)-1 && tt.refusal != "" {
					if !errors.Is(err, raftstore.ErrJoinRefused) || !strings.Contains(err.Error(), tt.refusal) || len(c.Nodes[0].Store().State().Nodes) != i {
						t.Fatalf("got %v, want a refusal with %q and no new member", err, tt.refusal)
					}
					tt.nodes[0](&cfg) // once corrected, the node joins with the same directory
					err = c.Join(cfg)
				}
				nodetest.Must(t, err)
			}
		})
	}
}

func TestUnprotectedMemberAlerts(t *testing.T) {
	t.Parallel()
	c := nodetest.NewCluster(t, 2, nodetest.AddrsOf(nodetest.Replicated(t, 0)))
	c.Nodes[0].SetPasswords(config.Config{AdminPassword: "admin"})
	nodetest.WaitReply(t, c.Addr(1), "CODIS.INFO", "health:critical", "node n2 ("+c.Addr(1)+") lacks --admin-password")
	for _, want := range []float64{1, 0} { // restart it unchanged, and then with --allow-unprotected
		c.Stop(1)
		c.Configs[1].AllowUnprotected = want == 0
		c.Start(1)
		nodetest.Do(t, c.Addr(1), "SET", "key", "value")
		nodetest.WaitFor(t, "the metric", func() error {
			if m := nodetest.Families(t, c.Nodes[0])["codis_raft_unprotected_nodes"]; m.GetMetric()[0].GetGauge().GetValue() != want {
				return errors.New(m.String())
			}
			return nil
		})
	}
	nodetest.WaitReply(t, c.Addr(1), "CODIS.INFO", "health:ok", "--allow-unprotected permits")
}

// TestWipedFirstNode checks that a wiped first node creates an empty cluster, which the other members ignore, and that it rejoins
// them when started with --bootstrap-expect.
func TestWipedFirstNode(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	nodes := nodetest.StartProcesses(t)
	first, addrs := nodes[0], nodetest.AddrsOfProcesses(nodes)
	nodetest.Do(t, first.Addr, "SET", "key", "value")
	wipe := func(flags ...string) {
		first.Kill()
		nodetest.Must(t, os.RemoveAll(first.Dir))
		first.Flags = append(first.Flags, flags...)
		first.Start(t)
		first.WaitReady(t)
	}
	wipe()
	for _, p := range nodes[1:] {
		p.Kill()
		p.Start(t)
	}
	nodetest.WaitReply(t, addrs[1], "GET key", "value")
	nodetest.WaitReply(t, addrs[1], "CODIS.INFO", "--bootstrap-expect")
	nodetest.WantExit(t, 2, "--join must list", "start", "--dir", t.TempDir(), "--addr", "127.0.0.1:0", "--bootstrap-expect", "3")
	wipe("--bootstrap-expect", "3", "--join", strings.Join(addrs, ","))
	nodetest.WaitReply(t, first.Addr, "GET key", "value")
	nodetest.Must(t, demo.WaitVoters(nodetest.Within(t, nodetest.Timeout), addrs))
}
