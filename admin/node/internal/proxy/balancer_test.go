package proxy_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"
	"testing"

	goredis "github.com/redis/go-redis/v9"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

// proxiedConn sends a PROXY protocol header in the same packet as its first write.
type proxiedConn struct {
	net.Conn
	header string
}

func (c *proxiedConn) Write(b []byte) (int, error) {
	_, err := c.Conn.Write(append([]byte(c.header), b...))
	c.header = ""
	return len(b), err
}

func TestProxyProtocolOnEveryClientPort(t *testing.T) {
	t.Parallel()
	cert, err := nodetest.NewLab(t).Certificate()
	nodetest.Must(t, err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(resptest.ReadFile(t, cert))
	secured, cluster, sentinel := nodetest.FreeAddr(t), nodetest.FreeAddr(t), nodetest.FreeAddr(t)
	n := nodetest.StartProcess(t, "n1", "--proxy-protocol-from", "2001:db8::/32, 127.0.0.1", "--tls-cert-file", cert, "--tls-key-file", cert,
		"--tls-addr", secured, "--cluster-addr", cluster, "--sentinel-addr", sentinel)
	n.WaitReady(t)
	nodetest.Form(t, []string{n.Addr}, []string{resptest.StartRedis(t).Addr})
	for _, addr := range []string{n.Addr, secured, cluster, sentinel} {
		c := goredis.NewClient(&goredis.Options{ReadTimeout: nodetest.Timeout, Dialer: func(context.Context, string, string) (net.Conn, error) {
			conn := &proxiedConn{resptest.Dial(t, "tcp", addr), "PROXY TCP4 192.0.2.1 192.0.2.9 258 6379\r\n"}
			if addr == secured {
				return tls.Client(conn, &tls.Config{RootCAs: roots, ServerName: "127.0.0.1"}), nil
			}
			return conn, nil
		}})
		defer c.Close()
		nodetest.WantText(t, c.Do(t.Context(), "CLIENT", "INFO").String(), " addr=192.0.2.1:258 laddr="+addr)
		if addr == secured {
			nodetest.Must(t, c.Do(t.Context(), "CODIS.CONFIG", "SET", "maxclients", "100").Err())
		}
	}
	nodetest.WaitText(t, n.Addr, "CODIS.HISTORY", "192.0.2.1:258")
}

func TestProxyProtocolNeedsIPAddresses(t *testing.T) {
	t.Parallel()
	for _, value := range []string{"balancer", "192.0.2.9:6379", "192.0.2.0/33", "::ffff:192.0.2.0/120"} {
		_, output := nodetest.RunBinary(t, "start", "--dir", t.TempDir(), "--addr", "127.0.0.1:0", "--proxy-protocol-from", value)
		nodetest.WantText(t, output, "proxy-protocol-from", value, "is not an IP address or a CIDR range")
	}
}
