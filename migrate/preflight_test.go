package migrate

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"codis/migrate/pipeline"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// idle returns a Controller that is not running.
func (c *cluster) idle(change ...func(*Config)) *Controller {
	c.tb.Helper()
	cfg := DefaultConfig()
	cfg.Store, cfg.Name = c.store.lead(), "n1"
	for _, f := range change {
		f(&cfg)
	}
	ctl, err := New(cfg)
	if err != nil {
		c.tb.Fatal(err)
	}
	return ctl
}

func TestSlowTargetScanOnlyWarns(t *testing.T) {
	t.Parallel()
	c := newCluster(t, layout{groups: 2})
	c.assign(1)
	resptest.Do(t, c.master(2).Client(t), "SET", "key:1", "stale")
	ctl, pair := c.idle(), pairMoves{from: 1, to: 2, moves: []topology.SlotMove{c.all(1, 2)}}
	if check, err := ctl.checkLeftovers(t.Context(), c.store.State(), pair); err != nil || check.Result != ResultFail {
		t.Errorf("in time: %+v, %v", check, err)
	}
	c.master(2).Pause(t)
	defer c.master(2).Continue(t)
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if check, err := ctl.checkLeftovers(ctx, c.store.State(), pair); err != nil || check.Result != ResultWarn || check.Text != scanIncomplete {
		t.Errorf("too late: %+v, %v", check, err)
	}
}

// dialFake connects to a fake server that sends the same reply to every command.
func dialFake(t *testing.T, reply string) *pipeline.Conn {
	return dialPipeline(t, resptest.StartFake(t, "", func(string) string { return reply }).Addr)
}

func dialPipeline(t *testing.T, addr string) *pipeline.Conn {
	c, err := pipeline.Dial(t.Context(), resp.ClientOptions{Addr: addr, Timeout: resptest.Patience})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

// TestMissingModuleWarns checks that a missing module does not block a migration, since many modules define no data types.
func TestMissingModuleWarns(t *testing.T) {
	t.Parallel()
	none, lua := dialFake(t, "*0\r\n"), dialFake(t, "*1\r\n*4\r\n$4\r\nname\r\n$3\r\nlua\r\n$3\r\nver\r\n:1\r\n")
	bloom, i := dialFake(t, "*1\r\n*2\r\n$4\r\nname\r\n$2\r\nbf\r\n"), &inspection{}
	for _, pair := range [][2]*pipeline.Conn{{bloom, none}, {none, bloom}, {bloom, bloom}, {lua, none}} {
		if err := i.modules(t.Context(), pair[0], pair[1]); err != nil {
			t.Fatal(err)
		}
	}
	if r := i.report; r.Err() != nil || r[0].Result != ResultWarn || !strings.Contains(r[0].Text, "lacks bf") || r[1].Result != ResultOK || r[2].Result != ResultOK || r[3].Result != ResultOK {
		t.Errorf("%+v", r)
	}
}

// TestServersAreQueriedConcurrently uses fake servers that reply only after all of them have received a request.
func TestServersAreQueriedConcurrently(t *testing.T) {
	t.Parallel()
	c := newCluster(t, layout{})
	var queried atomic.Int32
	meet := func(n int32) { queried.Store(-n) }
	fake := func(lines ...string) topology.Server {
		info := resptest.Bulk(strings.Join(append(lines, "redis_version:7.0.15", "tcp_port:1"), "\r\n"))
		return topology.Server{Addr: resptest.StartFake(t, "", func(cmd string) string {
			switch name, _, _ := strings.Cut(cmd, " "); name {
			case "CLIENT": // the first command on each connection
				queried.Add(1)
				resptest.WaitFor(t, "the other servers", func() bool { return queried.Load() >= 0 || t.Context().Err() != nil })
				return "+OK\r\n"
			case "INFO":
				return info
			}
			return "+PONG\r\n"
		}).Addr}
	}
	for id := 1; id <= 2; id++ {
		master := fake("role:master")
		host, port, _ := strings.Cut(master.Addr, ":")
		c.store.Must(topology.GroupAdd{ID: id, Servers: []topology.Server{master, fake("role:slave", "master_link_status:up", "master_host:"+host, "master_port:"+port)}})
	}
	ctl, s := c.idle(), c.store.State()
	meet(2)
	if got := (&run{c: ctl}).inSyncReplicas(t.Context(), s, 1, 2); len(got[1]) != 1 || len(got[2]) != 1 {
		t.Errorf("the replicas in sync are %v", got)
	}
	meet(4)
	i := &inspection{state: s, pair: pairMoves{from: 1, to: 2}}
	if !ctl.inspect(t.Context(), i) || !strings.Contains(i.report[0].Text, "2 replicas are in sync") {
		t.Errorf("got %+v", i.report)
	}
}

func TestPossibleLossWarns(t *testing.T) {
	t.Parallel()
	resptest.EveryServer(t)
	source, target := resptest.StartRedis(t), resptest.StartRedis(t)
	from, to, s := dialPipeline(t, source.Addr), dialPipeline(t, target.Addr), topology.NewState()
	s.Groups[2] = topology.Group{Servers: make([]topology.Server, 2)}
	want := func(names ...string) {
		t.Helper()
		i := &inspection{state: s}
		i.pair.to = 2
		err := errors.Join(i.modules(t.Context(), from, to), i.persistence(t.Context(), from, to), i.sourceMemory(t.Context(), from, to))
		warnings := slices.DeleteFunc(i.report, func(c Check) bool { return c.Result == ResultOK })
		if err != nil || !slices.EqualFunc(warnings, names, func(c Check, name string) bool { return c.Name == name }) {
			t.Fatalf("got %+v, %v, want %q", warnings, err, names)
		}
	}
	want()
	source.Do(t, "CONFIG", "SET", "appendonly", "yes")
	want("persistence")
	target.Do(t, "CONFIG", "SET", "appendonly", "yes")
	source.Do(t, "CONFIG", "SET", "maxmemory", "1mb")
	want()
	source.Do(t, "CONFIG", "SET", "maxmemory-policy", "volatile-lru")
	want("eviction")
	source.Do(t, "CONFIG", "SET", "maxmemory", "100mb")
	want()
	if _, err := from.One(t.Context(), "VADD", "v", "VALUES", "2", "1", "2", "a"); err == nil {
		want("vectors")
	}
}
