package router

import (
	"io"
	"net/netip"
	"strings"
	"testing"
	"time"

	"codis/router/resp/resptest"
)

const (
	proxyV1        = "PROXY TCP4 192.0.2.1 192.0.2.9 258 6379\r\n"
	proxySignature = "\r\n\r\n\x00\r\nQUIT\n"
	proxyAddresses = "\xc0\x00\x02\x01\xc0\x00\x02\x09\x01\x02\x18\xeb"
	proxyV2        = proxySignature + "\x21\x11\x00\x0c" + proxyAddresses
	proxyClient    = "192.0.2.1:258"
)

func trusting(network string) Config {
	return Config{ProxyProtocolFrom: []netip.Prefix{netip.MustParsePrefix(network)}}
}

func TestProxyHeaderSetsClientAddress(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 1, trusting("127.0.0.0/8"))
	for name, c := range map[string]struct{ header, want string }{
		"v1":            {proxyV1, proxyClient},
		"v1 IPv6":       {"PROXY TCP6 2001:db8::1 2001:db8::9 258 6379\r\n", "[2001:db8::1]:258"},
		"v1 UNKNOWN":    {"PROXY UNKNOWN\r\n", "127.0.0.1:"},
		"v2":            {proxyV2, proxyClient},
		"v2 with a TLV": {proxySignature + "\x21\x11\x00\x8f" + proxyAddresses + "\x04\x00\x80" + strings.Repeat("\x00", 128), proxyClient},
		"v2 LOCAL":      {proxySignature + "\x20\x11\x00\x0c" + proxyAddresses, "127.0.0.1:"},
		"none":          {"", "127.0.0.1:"},
		"an empty line": {"\r\n", "127.0.0.1:"},
	} {
		text := c.header + "PING\r\n"
		for _, packets := range [][]string{{text}, strings.Split(text, "")} {
			w := dialWire(t, r)
			for _, packet := range packets {
				w.send(packet)
				time.Sleep(time.Millisecond) // lets the node see each packet alone
			}
			w.wantNext("+PONG\r\n")
			if got := w.do("CLIENT", "INFO"); !resptest.ContainsAll(got, " addr="+c.want, " laddr="+r.Addr()) {
				t.Errorf("%s in %d packets: got %q, want the address %s", name, len(packets), got, c.want)
			}
		}
	}
	dialWire(t, r).wantReply(":2\r\n", "CLIENT", "KILL", "ADDR", "[2001:db8::1]:258")
}

func TestInvalidProxyHeaderClosesConnection(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 1, trusting("127.0.0.0/8"))
	for _, header := range []string{"PROXY TCP4 a b 1 2\r\n", "PROXY " + strings.Repeat("x", 200), proxySignature + "\x31\x11\x00\x00", proxySignature + "\x21\x11\xff\xff"} {
		w := dialWire(t, r)
		w.send(header + "PING\r\n")
		if got, _ := io.ReadAll(w.conn); len(got) > 0 {
			t.Errorf("%q: got %q", header, got)
		}
	}
	resptest.WaitFor(t, "the connections to close", func() bool { return r.clients.Load() == 0 })
}

func TestIncompleteProxyHeaderBlocksNeitherClientsNorShutdown(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 1, trusting("127.0.0.0/8"))
	start := time.Now()
	for _, part := range []string{"", proxyV1[:20], proxyV2[:20]} {
		dialWire(t, r).send(part)
	}
	dialWire(t, r).wantReply("+PONG\r\n", "PING")
	if err := r.Stop(t.Context()); err != nil || r.clients.Load() != 0 || time.Since(start) >= handshakeTimeout {
		t.Errorf("stopped after %v with %d clients: %v", time.Since(start), r.clients.Load(), err)
	}
}

func TestUntrustedProxyHeaderIsAnError(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		cfg    Config
		before string
	}{{Config{}, ""}, {trusting("192.0.2.9/32"), ""}, {trusting("127.0.0.0/8"), "PROXY UNKNOWN\r\n"}} {
		r, _ := newCluster(t, 1, c.cfg)
		for _, header := range []string{proxyV1, proxyV2} {
			w := dialWire(t, r)
			w.send(c.before + header + "CLIENT INFO\r\nQUIT\r\n")
			if got, _ := io.ReadAll(w.conn); !strings.HasPrefix(string(got), "-ERR") || strings.Contains(string(got), "addr=") || strings.Contains(string(got), proxyClient) {
				t.Errorf("%q, trusting %v: got %q", c.before+header, c.cfg.ProxyProtocolFrom, got)
			}
		}
	}
}

func TestProxiedClientDoesNotUseLocalReserve(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 1, trusting("127.0.0.0/8"))
	full := int64(r.maxClients() + 2*adminReserve)
	r.clients.Add(full)
	defer r.clients.Add(-full)
	remote := dialWire(t, r)
	remote.send(proxyV2)
	remote.wantNext(maxClientsText)
	dialWire(t, r).wantReply("+OK\r\n", "CLIENT", "SETNAME", "operator")
}
