package nodetest

import (
	"fmt"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"

	"codis/admin"
	"codis/migrate/fence"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// Proxy forwards connections to a server, and can simulate a network partition.
type Proxy struct {
	*resptest.Scripted
	isCut atomic.Bool
}

// NewProxy starts a proxy on a free port.
func NewProxy(tb testing.TB, to string) *Proxy {
	tb.Helper()
	return NewProxyAt(tb, FreeAddr(tb), to)
}

// NewProxyAt starts a proxy that listens on addr.
func NewProxyAt(tb testing.TB, addr, to string) *Proxy {
	tb.Helper()
	c := new(Proxy)
	c.Scripted = resptest.StartScripted(tb, resptest.Script{Addr: addr, Greet: func(in net.Conn) bool {
		if c.isCut.Load() {
			_, _ = io.Copy(io.Discard, in)
		} else {
			resptest.Forward(in, in, to)
		}
		return false
	}})
	return c
}

// Cut starts a partition, during which all input is discarded, and closes all connections.
func (c *Proxy) Cut() {
	c.isCut.Store(true)
	c.HangUp()
}

// Heal ends a partition.
func (c *Proxy) Heal() {
	c.isCut.Store(false)
	c.HangUp()
}

// Replicated starts a master and its replicas, and waits until they are in sync. The master is first in the result.
func Replicated(tb testing.TB, replicas int) []*resptest.Server {
	tb.Helper()
	all := []*resptest.Server{resptest.StartRedis(tb)}
	for range replicas {
		r := resptest.StartRedis(tb, "--replicaof", "127.0.0.1", fmt.Sprint(all[0].Port))
		r.WaitLinked(tb)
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
