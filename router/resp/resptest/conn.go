package resptest

import (
	"context"
	"io"
	"net"
	"testing"

	"codis/router/resp"
)

// Connect opens a client that is closed when the test ends.
func Connect(tb testing.TB, options resp.ClientOptions) *resp.Client {
	tb.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), Patience)
	defer cancel()
	c, err := resp.Dial(ctx, options)
	if err != nil {
		tb.Fatalf("connect to %s: %v", options.Addr, err)
	}
	tb.Cleanup(func() { c.Close() })
	return c
}

// Do sends a command on an open connection. An error is fatal to the test.
func Do(tb testing.TB, c *resp.Client, args ...string) resp.Reply {
	tb.Helper()
	r, err := c.Do(context.Background(), args...)
	if err != nil {
		tb.Fatalf("%.200q: %v", args, err)
	}
	return r
}

// Listen opens a listener that is closed when the test ends.
func Listen(tb testing.TB, network, addr string) net.Listener {
	tb.Helper()
	ln, err := new(Network).Listen(context.Background(), network, addr)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { ln.Close() })
	return ln
}

// Dial opens a raw connection that is closed when the test ends.
func Dial(tb testing.TB, network, addr string) net.Conn {
	tb.Helper()
	conn, err := net.Dial(network, addr)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { conn.Close() })
	return conn
}

// Forward connects to a server, sends it the requests and copies its replies to client, until either side closes. It turns a
// Script's Greet into a proxy.
func Forward(client net.Conn, requests io.Reader, to string) {
	server, err := net.Dial("tcp", to)
	if err != nil {
		return // the server is down
	}
	replied := make(chan struct{})
	go func() {
		defer close(replied)
		_, _ = io.Copy(client, server)
		client.Close()
	}()
	_, _ = io.Copy(server, requests)
	server.Close()
	client.Close()
	<-replied
}
