// Package proxied reads the PROXY protocol header, in which a load balancer passes on a client's address. The router calls it before
// TLS. The package finds the end of the header, and leaves the parsing to go-proxyproto. That library's own Conn is unsuitable, because
// it buffers the bytes after the header, and the event loops read from the descriptor.
package proxied

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"net/netip"
	"slices"
	"syscall"

	"github.com/pires/go-proxyproto"
)

const (
	// maxV1 is the maximum size of a version 1 header.
	maxV1 = 107
	// fixedV2 is the size of the fixed part of a version 2 header, which ends with the length of the rest.
	fixedV2 = 16
)

// Trusted reports whether conn is a TCP connection from one of the given networks.
func Trusted(conn net.Conn, networks []netip.Prefix) bool {
	from, ok := conn.RemoteAddr().(*net.TCPAddr)
	return ok && slices.ContainsFunc(networks, func(p netip.Prefix) bool { return p.Contains(from.AddrPort().Addr().Unmap().WithZone("")) })
}

// Accept consumes the header of a Trusted connection, and returns a connection whose RemoteAddr is the client's. The header is
// optional, because the CLI and joining nodes may share a host with the load balancer. Accept returns io.EOF if the peer disconnects
// without sending anything. It closes conn if ctx is done first.
func Accept(ctx context.Context, conn net.Conn) (net.Conn, error) {
	tcp, ok := conn.(*net.TCPConn)
	if !ok {
		return nil, errors.ErrUnsupported
	}
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	header, err := read(tcp)
	if !stop() {
		return nil, ctx.Err()
	}
	if err != nil {
		return nil, err
	}
	if header == nil || header.Command.IsLocal() {
		return conn, nil
	}
	client, _, ok := header.TCPAddrs()
	// A client on another machine's loopback interface must not count as local.
	if !ok || client.IP.IsLoopback() && !conn.RemoteAddr().(*net.TCPAddr).IP.IsLoopback() {
		return conn, nil
	}
	return forwarded{tcp, client}, nil
}

// forwarded is a load balancer's connection on behalf of a client.
type forwarded struct {
	*net.TCPConn
	client net.Addr
}

func (c forwarded) RemoteAddr() net.Addr { return c.client }

// read consumes exactly the header. It returns nil if the connection starts with anything else.
func read(conn *net.TCPConn) (*proxyproto.Header, error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return nil, err
	}
	var start [maxV1]byte
	var size int
	var closed bool
	err = raw.Read(func(fd uintptr) (done bool) {
		n, _, err := syscall.Recvfrom(int(fd), start[:], syscall.MSG_PEEK)
		if errors.Is(err, syscall.EAGAIN) {
			return false
		}
		if closed = n <= 0; !closed {
			size, done = headerSize(start[:n])
		}
		return done || closed
	})
	if closed {
		return nil, io.EOF
	}
	if err != nil || size == 0 {
		return nil, err
	}
	return proxyproto.Read(bufio.NewReaderSize(io.LimitReader(conn, int64(size)), maxV1))
}

// headerSize returns the size of the header that b starts with, or 0 if there is none. known is false if b is too short to tell.
func headerSize(b []byte) (size int, known bool) {
	matches := func(signature []byte) bool { return bytes.HasPrefix(b, signature) || bytes.HasPrefix(signature, b) }
	switch {
	case matches([]byte("PROXY ")):
		if end := bytes.IndexByte(b, '\n'); end >= 0 {
			return end + 1, true
		}
		return maxV1, len(b) >= maxV1
	case !matches(proxyproto.SIGV2):
		return 0, true
	case len(b) < fixedV2:
		return 0, false
	}
	return fixedV2 + int(binary.BigEndian.Uint16(b[fixedV2-2:])), true
}
