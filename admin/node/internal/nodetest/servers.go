package nodetest

import (
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"codis/admin"
	"codis/migrate/fence"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// Proxy forwards connections to a server, and can simulate a network partition.
type Proxy struct {
	Addr  string
	isCut atomic.Bool

	mu    sync.Mutex // guards conns
	conns []net.Conn
}

// NewProxy starts a proxy on a free port.
func NewProxy(tb testing.TB, to string) *Proxy {
	tb.Helper()
	return NewProxyAt(tb, FreeAddr(tb), to)
}

// NewProxyAt starts a proxy that listens on addr.
func NewProxyAt(tb testing.TB, addr, to string) *Proxy {
	tb.Helper()
	c := &Proxy{Addr: addr}
	ln, err := net.Listen("tcp", c.Addr)
	Must(tb, err)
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
func (c *Proxy) forward(in net.Conn, to string) {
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

func (c *Proxy) keep(conn net.Conn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.conns = append(c.conns, conn)
}

func (c *Proxy) closeAll() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, conn := range c.conns {
		_ = conn.Close()
	}
	c.conns = nil
}

// Cut starts a partition, and closes all connections.
func (c *Proxy) Cut() {
	c.isCut.Store(true)
	c.closeAll()
}

// Heal ends a partition.
func (c *Proxy) Heal() {
	c.isCut.Store(false)
	c.closeAll()
}

// Replicated starts a master and its replicas, and waits until they are in sync. The master is first in the result.
func Replicated(tb testing.TB, replicas int) []*resptest.Server {
	tb.Helper()
	fast := []string{"--repl-diskless-sync-delay", "0"}
	all := []*resptest.Server{resptest.StartRedis(tb, fast...)}
	for range replicas {
		r := resptest.StartRedis(tb, append(fast, "--replicaof", "127.0.0.1", fmt.Sprint(all[0].Port))...)
		WaitFor(tb, "a replica", func() error {
			return Lacks(Do(tb, r.Addr, "INFO", "replication").Text(), "master_link_status:up")
		})
		all = append(all, r)
	}
	return all
}

// AddrsOf returns the addresses of servers.
func AddrsOf(servers []*resptest.Server) []string {
	var addrs []string
	for _, s := range servers {
		addrs = append(addrs, s.Addr)
	}
	return addrs
}

// PromoteTries is the maximum number of attempts at a switchover.
const PromoteTries = 5

// MayPromoteAgain reports whether a failed switchover changed nothing and can be retried. On an overloaded machine, the replica may
// not catch up within a second, or the leader may change.
func MayPromoteAgain(refusal string) bool {
	return strings.Contains(refusal, "was aborted") || strings.Contains(refusal, string(admin.CodeNoLeader))
}

// Promote switches group 1 over to the given server.
func Promote(tb testing.TB, node, to string) resp.Reply {
	tb.Helper()
	client := DialNode(tb, node)
	for attempt := 1; ; attempt++ {
		reply, err := client.Do(Within(tb, Timeout), "CODIS.GROUP", "PROMOTE", "1", to)
		if err == nil {
			return reply
		}
		if attempt == PromoteTries || !MayPromoteAgain(err.Error()) {
			tb.Fatal(err)
		}
		tb.Logf("attempt %d: %v", attempt, err)
	}
}

// ClientKeys counts the keys in a server's database 0, excluding reserved keys.
func ClientKeys(tb testing.TB, s *resptest.Server) int64 {
	tb.Helper()
	return Do(tb, s.Addr, "EVAL", "return redis.call('DBSIZE')-redis.call('EXISTS',KEYS[1],KEYS[2])", "2", fence.GroupKey, fence.HeartbeatKey).Int
}
