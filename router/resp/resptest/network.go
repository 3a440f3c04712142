package resptest

import (
	"context"
	"errors"
	"net"
	"syscall"
	"time"
)

// Network is the resp.Network for servers that run in a test's process. A child process of a parallel test inherits every listener
// and holds it until exec, so a port can remain in use briefly after its listener was closed.
type Network struct{ net.Dialer }

// Listen opens a listener, waiting up to Patience while the address is in use.
func (*Network) Listen(ctx context.Context, network, addr string) (net.Listener, error) {
	for deadline := time.Now().Add(Patience); ; time.Sleep(5 * time.Millisecond) { // nothing signals that a port is free
		ln, err := new(net.ListenConfig).Listen(ctx, network, addr)
		if !errors.Is(err, syscall.EADDRINUSE) || time.Now().After(deadline) {
			return ln, err
		}
	}
}
