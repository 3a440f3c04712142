package node_test

import (
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"codis/migrate/failover"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// tcpProxy forwards connections to a server, and can simulate a network partition.
type tcpProxy struct {
	addr  string
	isCut atomic.Bool

	mu    sync.Mutex // guards conns
	conns []net.Conn
}

// newProxy starts a proxy on a free port.
func newProxy(tb testing.TB, to string) *tcpProxy {
	tb.Helper()
	return newProxyAt(tb, freeAddr(tb), to)
}

// newProxyAt starts a proxy that listens on addr.
func newProxyAt(tb testing.TB, addr, to string) *tcpProxy {
	tb.Helper()
	c := &tcpProxy{addr: addr}
	ln, err := net.Listen("tcp", c.addr)
	if err != nil {
		tb.Fatal(err)
	}
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			in, err := ln.Accept()
			if err != nil {
				return
			}
			wg.Go(func() { c.forward(in, to) })
		}
	})
	tb.Cleanup(func() {
		_ = ln.Close()
		c.closeAll()
		wg.Wait()
	})
	return c
}

// forward copies data in both directions until either side closes. During a partition it discards all input.
func (c *tcpProxy) forward(in net.Conn, to string) {
	c.keep(in)
	if c.isCut.Load() {
		_, _ = io.Copy(io.Discard, in)
		return
	}
	out, err := net.Dial("tcp", to)
	if err != nil {
		_ = in.Close()
		return
	}
	c.keep(out)
	var wg sync.WaitGroup
	for _, pair := range [][2]net.Conn{{in, out}, {out, in}} {
		wg.Go(func() {
			_, _ = io.Copy(pair[0], pair[1])
			_ = pair[0].Close()
			_ = pair[1].Close()
		})
	}
	wg.Wait()
}

func (c *tcpProxy) keep(conn net.Conn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.conns = append(c.conns, conn)
}

func (c *tcpProxy) closeAll() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, conn := range c.conns {
		_ = conn.Close()
	}
	c.conns = nil
}

func (c *tcpProxy) cut() {
	c.isCut.Store(true)
	c.closeAll()
}

func (c *tcpProxy) heal() {
	c.isCut.Store(false)
	c.closeAll()
}

// TestCutOffMasterNeverServesAgain checks that a partitioned master is replaced while it still accepts direct writes, and that it
// rejoins as a replica without serving any client.
func TestCutOffMasterNeverServesAgain(t *testing.T) {
	t.Parallel()
	servers := replicated(t, 1)
	proxy := newProxy(t, servers[0].Addr)
	c := newCluster(t, 3, []string{proxy.addr, servers[1].Addr})
	do(t, c.addr(0), "SET", "k", "before")
	waitFor(t, "the write at the replica", func() error {
		if got := do(t, servers[1].Addr, "GET", "k").Text(); got != "before" {
			return errors.New(got)
		}
		return nil
	})
	proxy.cut()
	g := waitGroup(t, c, 0, "the failover", func(g topology.Group) bool { return g.Master == servers[1].Addr && g.Promotion == nil })
	if len(g.Forks) != 1 {
		t.Errorf("group %+v", g)
	}
	do(t, servers[0].Addr, "SET", "k", "alone") // the server still considers itself the master
	waitFor(t, "a write", func() error {
		_, err := try(t, c.addr(1), "SET", "k", "after")
		return err
	})
	proxy.heal()
	waitFor(t, "the old master to follow", func() error {
		for i := range 3 {
			if got := do(t, c.addr(i), "GET", "k").Text(); got != "after" {
				t.Fatalf("node %d: a client has read %q", i+1, got)
			}
		}
		info := do(t, servers[0].Addr, "INFO", "replication").Text()
		if !strings.Contains(info, "role:slave") || !strings.Contains(info, "master_link_status:up") {
			return errors.New(info)
		}
		return nil
	})
	if got := do(t, servers[0].Addr, "GET", "k").Text(); got != "after" {
		t.Errorf("the old master has %q", got)
	}
	waitGroup(t, c, 0, "the loss to be measured", func(g topology.Group) bool { return len(g.Forks) == 0 })
}

// replicatedGroups starts groups that each have a master and one replica.
func replicatedGroups(tb testing.TB, groups int) [][]*resptest.Server {
	tb.Helper()
	list := make([][]*resptest.Server, groups)
	for i := range list {
		list[i] = replicated(tb, 1)
	}
	return list
}

func addrsOfAll(groups [][]*resptest.Server) [][]string {
	var addrs [][]string
	for _, servers := range groups {
		addrs = append(addrs, addrsOf(servers))
	}
	return addrs
}

// waitMasters waits until the second server of each group has been promoted.
func waitMasters(tb testing.TB, c *cluster, groups [][]*resptest.Server) {
	tb.Helper()
	waitFor(tb, "the failovers", func() error {
		for i, servers := range groups {
			if g := c.nodes[0].Store().State().Groups[i+1]; g.Master != servers[1].Addr || g.Promotion != nil {
				return fmt.Errorf("group %+v, alarms %v", g, c.nodes[0].Promoter().Alarms())
			}
		}
		return nil
	})
}

// TestSimultaneousMasterFailures kills two of four masters and checks that only those two are replaced.
func TestSimultaneousMasterFailures(t *testing.T) {
	t.Parallel()
	groups := replicatedGroups(t, 4)
	c := newCluster(t, 3, addrsOfAll(groups)...)
	groups[0][0].Kill()
	groups[1][0].Kill()
	waitMasters(t, c, groups[:2])
	for group := range int64(4) {
		key := keyOf(t, c, group+1)
		waitFor(t, "a write", func() error {
			_, err := try(t, c.addr(2), "SET", key, "v")
			return err
		})
	}
	for _, id := range []int{3, 4} {
		if g := c.nodes[0].Store().State().Groups[id]; g.Promoted != 0 {
			t.Errorf("group %d has had a promotion: %+v", id, g)
		}
	}
}

// TestMassMasterOutageOnlyRaisesAlarm checks that no failover starts when most masters become unreachable together. The nodes
// themselves may be partitioned, so they wait ten times down-after.
func TestMassMasterOutageOnlyRaisesAlarm(t *testing.T) {
	t.Parallel()
	groups := replicatedGroups(t, 2)
	c := newCluster(t, 3, addrsOfAll(groups)...)
	// Failures within half of down-after count as simultaneous. Allow for a machine stall between the two.
	do(t, c.addr(0), "CODIS.CONFIG", "SET", "down-after", "8s")
	waitFor(t, "the setting", func() error { return sameTopology(t, c.addrs()) })
	for _, servers := range groups {
		servers[0].CutOff(t)
	}
	waitFor(t, "the alarm", func() error {
		alarms := c.nodes[0].Promoter().Alarms()
		for _, n := range c.nodes {
			alarms = append(alarms, n.Promoter().Alarms()...)
		}
		if !slices.ContainsFunc(alarms, func(a failover.Alarm) bool { return a.Code == "observer-suspect" }) {
			return fmt.Errorf("alarms %v", alarms)
		}
		if info := do(t, c.addr(0), "CODIS.INFO").Text(); !strings.Contains(info, "observer-suspect") {
			return fmt.Errorf("CODIS.INFO does not tell it:\n%s", info)
		}
		return nil
	})
	for id, g := range c.nodes[0].Store().State().Groups {
		if g.Promotion != nil || g.Promoted != 0 {
			t.Errorf("group %d has a promotion already: %+v", id, g)
		}
	}
}
