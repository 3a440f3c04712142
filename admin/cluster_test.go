package admin

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"

	"codis/admin/admintest"
	"codis/migrate"
	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// cluster is a simulated three-node cluster with fault injection for its servers.
type cluster struct {
	*admintest.Cluster
	servers  *admintest.Servers
	promoter *admintest.Promoter
	nodes    map[string]*node
}

type node struct {
	*admintest.Node
	ops   *Ops
	mover *fakeMover
}

func newCluster(tb testing.TB, servers *admintest.Servers) *cluster {
	tb.Helper()
	c := &cluster{Cluster: admintest.NewCluster(tb), servers: servers, promoter: &admintest.Promoter{}, nodes: map[string]*node{}}
	for id, store := range c.Nodes {
		n := &node{Node: store, mover: &fakeMover{}}
		cfg := DefaultConfig()
		cfg.Store, cfg.Mover, cfg.Promoter, cfg.Health, cfg.PeerSecret = store, n.mover, c.promoter, servers.Health, true
		servers.Fill(&cfg.Redis)
		cfg.Logger = slog.New(slog.DiscardHandler)
		ops, err := New(cfg)
		if err != nil {
			tb.Fatal(err)
		}
		n.ops, store.Serve, c.nodes[id] = ops, ops.ServeForwarded, n
	}
	return c
}

// fakeMover returns scripted results and never migrates anything.
type fakeMover struct {
	checks []migrate.Check
	err    error
	live   map[uint64]topology.JobProgress
}

func (m *fakeMover) Preflight(_ context.Context, moves []topology.SlotMove) (migrate.Report, error) {
	if m.checks != nil || m.err != nil {
		return m.checks, m.err
	}
	var checks migrate.Report
	for _, move := range moves {
		checks = append(checks, migrate.Check{From: move.From, To: move.To, Name: "servers", Result: migrate.ResultOK, Text: "masters are masters"})
	}
	return checks, nil
}

func (m *fakeMover) Live(job uint64) (topology.JobProgress, bool) {
	p, ok := m.live[job]
	return p, ok
}

// send runs a space-separated command on a node and returns the reply.
func send(tb testing.TB, n *node, command string) resp.Reply {
	tb.Helper()
	var args []string
	for _, arg := range split(command) {
		args = append(args, string(arg))
	}
	return n.send(tb, args...)
}

func (n *node) send(tb testing.TB, args ...string) resp.Reply {
	tb.Helper()
	var argv [][]byte
	for _, arg := range args {
		argv = append(argv, []byte(arg))
	}
	raw := n.ops.ServeRESP(tb.Context(), "10.0.0.9:5000", argv)
	reply := resptest.Parse(tb, raw)
	return reply
}

// send runs a command on the follower n2, which forwards changes, and returns the reply.
func (c *cluster) send(tb testing.TB, args ...string) resp.Reply {
	tb.Helper()
	return c.nodes["n2"].send(tb, args...)
}

func (c *cluster) mustSend(tb testing.TB, args ...string) resp.Reply {
	tb.Helper()
	reply := c.send(tb, args...)
	if err := reply.Err(); err != nil {
		tb.Fatalf("%s: %v", args[0], err)
	}
	return reply
}

// health builds a probe result from space-separated tokens: a state, a role, "link" for a replication link that is up, and
// "refused" for an error.
func health(spec string) (h probe.Health) {
	for token := range strings.FieldsSeq(spec) {
		switch token {
		case "master":
			h.Role = redis.RoleMaster
		case "replica":
			h.Role = redis.RoleReplica
		case "link":
			h.LinkUp = true
		case "refused":
			h.Err = errors.New(token)
		}
		for state := probe.StateUnknown; state <= probe.StateDown; state++ {
			if state.String() == token {
				h.State = state
			}
		}
	}
	return h
}
