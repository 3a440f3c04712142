package cli

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync"
	"testing"

	"github.com/tidwall/redcon"

	"codis/admin"
	"codis/admin/admintest"
	"codis/migrate"
	"codis/migrate/keyspace"
	"codis/migrate/redis"
	"codis/raftstore/topology"
)

// startNode serves the real operations on a free port, backed by a simulated cluster and healthy simulated servers. If password is
// set, clients must authenticate.
func startNode(tb testing.TB, password string) (addr string) {
	tb.Helper()
	cfg, nodes, servers := admin.DefaultConfig(), admintest.NewCluster(tb).Nodes, admintest.NewServers()
	cfg.Promoter, cfg.PeerSecret = &admintest.Promoter{}, true
	servers.Fill(&cfg.Redis)
	for _, server := range servers.List {
		for slot := range topology.SlotCount {
			server.Slots[slot] = 10
		}
	}
	cfg.Redis.Inspect = func(ctx context.Context, t redis.Target) (redis.Facts, error) {
		if t.Auth.Password == "HUNTER2" {
			return redis.Facts{}, fmt.Errorf("server %s: wrong password", t.Addr)
		}
		return servers.Inspect(ctx, redis.Target{Addr: t.Addr})
	}
	cfg.Redis.InspectKeys = fakeFindings
	cfg.Redis.Bring = func(context.Context, keyspace.Rescue) (keyspace.Rescued, error) {
		return keyspace.Rescued{Home: 1, Taken: keyspace.Count{Keys: 1, Example: `"user:1"`}}, nil
	}
	cfg.Redis.DeleteForeign = func(_ context.Context, t redis.Target, _ keyspace.Guard) (int64, error) {
		return 1, fmt.Errorf("%s: broken pipe", t.Addr)
	}
	cfg.Logger = slog.New(slog.DiscardHandler)
	var first *admin.Ops
	for id, node := range nodes {
		cfg.Store, cfg.Mover = node, &mover{store: node}
		ops, err := admin.New(cfg)
		if err != nil {
			tb.Fatal(err)
		}
		if node.Serve = ops.ServeForwarded; id == "n1" {
			first = ops
		}
	}
	handle := func(conn redcon.Conn, cmd redcon.Command) {
		switch name := string(cmd.Args[0]); {
		case name == "AUTH" && string(cmd.Args[1]) == password:
			conn.SetContext(true)
			conn.WriteString("OK")
		case name == "AUTH":
			conn.WriteError("WRONGPASS invalid username-password pair or user is disabled.")
		case password != "" && conn.Context() == nil:
			conn.WriteError("NOAUTH Authentication required.")
		case strings.HasSuffix(string(cmd.Args[len(cmd.Args)-1]), "666"):
			conn.Close() // simulate a node that crashes during a command
		default:
			conn.WriteRaw(first.ServeRESP(context.Background(), "10.0.0.9:5000", cmd.Args))
		}
	}
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		tb.Fatal(err)
	}
	server := redcon.NewServer(ln.Addr().String(), handle, nil, nil)
	var wg sync.WaitGroup
	wg.Go(func() { _ = server.Serve(ln) }) // exits when the listener is closed
	tb.Cleanup(func() {
		_ = ln.Close()
		wg.Wait()
	})
	return ln.Addr().String()
}

// fakeFindings reports leftover and orphaned keys on 10.0.0.1:6379.
func fakeFindings(_ context.Context, q keyspace.Question) (f keyspace.Findings, err error) {
	if q.Target.Addr != "10.0.0.1:6379" {
		return f, nil
	}
	f.LeftOver = []keyspace.Reserved{{Name: "moved", Epoch: 5}}
	if q.Place(0) == keyspace.PlaceForeign {
		f.Foreign = keyspace.Count{Keys: 2, Example: `"user:1"`}
	}
	return f, nil
}

// mover is a fake admin.Mover. Each call of Live migrates half of the job's slots, and at least four.
type mover struct{ store *admintest.Node }

func (m *mover) Preflight(_ context.Context, moves []topology.SlotMove) (migrate.Report, error) {
	var checks migrate.Report
	for _, move := range moves {
		c := migrate.Check{From: move.From, To: move.To, Name: "memory", Result: migrate.ResultOK, Text: "10.0 MB left, about 1.2 MB needed"}
		if move.Len() > 300 {
			c.Result, c.Text = migrate.ResultFail, "0.1 MB left, about 1.2 MB needed"
		}
		checks = append(checks, c)
	}
	return checks, nil
}

func (m *mover) Live(id uint64) (topology.JobProgress, bool) {
	s := m.store.State()
	pending := s.Pending(s.Jobs[id])
	if s.Jobs[id].State == topology.JobRunning && len(pending) > 0 {
		move := pending[0]
		move.End = min(move.End, move.Start+max(4, s.Jobs[id].Progress.SlotsTotal/2)-1)
		apply := func(body topology.Body) uint64 {
			return m.store.Apply(topology.Command{Who: "mover", Body: body}).Epoch
		}
		epoch := apply(topology.SlotsHold{Job: id, Moves: []topology.SlotMove{move}})
		apply(topology.SlotsMigrate{Job: id, Epoch: epoch})
		apply(topology.SlotsDone{Job: id, Epoch: epoch})
		apply(topology.SlotsCleaned{Job: id, Epoch: epoch})
	}
	p := s.Jobs[id].Progress
	p.Keys, p.Bytes, p.KeysPerSecond = int64(p.SlotsDone)*100, int64(p.SlotsDone)*15_000, 800
	p.ETA = int64(p.SlotsTotal-p.SlotsDone) / 8
	return p, true
}
