package cluster_test

import (
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

// nameServer is a DNS server that resolves every name to one changeable address.
type nameServer struct {
	conn net.PacketConn
	ip   atomic.Pointer[net.IP]
}

// newNameServer starts a DNS server and makes it this process's resolver until the test ends.
func newNameServer(tb testing.TB) *nameServer {
	tb.Helper()
	conn, err := net.ListenPacket("udp", "127.0.0.1:0")
	nodetest.Must(tb, err)
	n := &nameServer{conn: conn}
	var serving sync.WaitGroup
	serving.Go(n.serve)
	before := net.DefaultResolver
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		var d net.Dialer
		return d.DialContext(ctx, "udp", conn.LocalAddr().String())
	}}
	tb.Cleanup(func() {
		net.DefaultResolver = before
		conn.Close()
		serving.Wait()
	})
	return n
}

func (n *nameServer) set(ip string) {
	parsed := net.ParseIP(ip).To4()
	n.ip.Store(&parsed)
}

func (n *nameServer) serve() {
	buf := make([]byte, 512)
	for {
		size, from, err := n.conn.ReadFrom(buf)
		if err != nil {
			return
		}
		if reply := n.reply(buf[:size]); reply != nil {
			_, _ = n.conn.WriteTo(reply, from)
		}
	}
}

// reply returns the current address for a query of type A, and no records for other types (RFC 1035, section 4).
func (n *nameServer) reply(query []byte) []byte {
	const header, typeA = 12, 1
	end := header
	for end < len(query) && query[end] != 0 {
		end += 1 + int(query[end])
	}
	if end += 5; end > len(query) {
		return nil
	}
	isA := query[end-4] == 0 && query[end-3] == typeA
	reply := append([]byte(nil), query[:2]...)
	reply = append(reply, 0x81, 0x80, 0, 1, 0, 0, 0, 0, 0, 0)
	reply = append(reply, query[header:end]...)
	if isA {
		reply[7] = 1
		reply = append(reply, 0xc0, header, 0, typeA, 0, 1, 0, 0, 0, 0, 0, 4)
		reply = append(reply, *n.ip.Load()...)
	}
	return reply
}

// TestNamesAreResolvedAgain changes the address of a master that is registered by host name, as Kubernetes does. Client requests,
// probes and migrations must all find the new address.
func TestNamesAreResolvedAgain(t *testing.T) {
	names := newNameServer(t)
	server := resptest.StartRedis(t)
	before := nodetest.NewProxy(t, server.Addr)
	_, port, _ := net.SplitHostPort(before.Addr)
	after := nodetest.NewProxyAt(t, "127.0.0.2:"+port, server.Addr)
	after.Cut()
	names.set("127.0.0.1")
	addr := "redis-a.codis.test:" + port
	c := nodetest.NewCluster(t, 3, []string{addr}, []string{resptest.StartRedis(t).Addr})
	key := nodetest.KeyOf(t, c, 1)
	nodetest.Do(t, c.Addr(0), "SET", key, "v")

	names.set("127.0.0.2")
	after.Heal()
	before.Cut()
	for i := range 3 {
		nodetest.AwaitGet(t, c.Addr(i), key, "v")
	}
	nodetest.WaitFor(t, "health", func() error {
		for i := range 3 {
			if state := c.Nodes[i].Prober().Snapshot()[addr].State; fmt.Sprint(state) != "up" {
				return fmt.Errorf("node %d: %s is %s", i+1, addr, state)
			}
		}
		return nil
	})
	nodetest.WaitDone(t, c.Addr(0), nodetest.Retry(t, c.Addr(0), "CODIS.MIGRATE", "0", "511", "2").Int)
	nodetest.WantGet(t, c.Addr(1), key, "v")
}
