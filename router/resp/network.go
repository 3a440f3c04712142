package resp

import (
	"context"
	"net"
)

// Network opens a node's connections and listeners. A context carries it, so that several nodes in one process can each have their
// own, as in the simulator.
type Network interface {
	DialContext(ctx context.Context, network, addr string) (net.Conn, error)
	Listen(ctx context.Context, network, addr string) (net.Listener, error)
}

type networkKey struct{}

// WithNetwork returns a context in which Dial uses n. If n is nil, Dial uses the operating system's network.
func WithNetwork(ctx context.Context, n Network) context.Context {
	return context.WithValue(ctx, networkKey{}, n)
}

// NetworkOf returns the network of a context. The default is the operating system's.
func NetworkOf(ctx context.Context) Network {
	if n, ok := ctx.Value(networkKey{}).(Network); ok {
		return n
	}
	return &struct {
		net.Dialer
		net.ListenConfig
	}{}
}
