package backup

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"codis/router/resp"
	"codis/router/secure"
)

const (
	// connectLimit is how long a server being restored may take to connect to the feed.
	connectLimit = 10 * time.Second
	// secretPrefix marks the masterauth of a server that is being restored.
	secretPrefix = "codis-restore-"
)

// errUnauthenticated is returned for a connection that does not present the secret.
var errUnauthenticated = errors.New("unauthenticated connection")

// errNotLoaded is returned when a server disconnects after it has received the file.
var errNotLoaded = errors.New("the server did not load the file")

// feed is a minimal replication master that serves one full sync to one server.
type feed struct {
	listener *net.TCPListener
	// certificate is nil for a connection without TLS.
	certificate *secure.Certificate
	// secret is the server's temporary masterauth. It prevents other clients from reading the data.
	secret string
}

// payload is the content of a full sync.
type payload struct {
	replID []byte
	size   int64
	data   io.Reader
}

// newFeed listens on the local address that routes to a server.
func newFeed(server string) (*feed, error) {
	route, err := net.Dial("udp", server) // only resolves the route; sends no packet
	if err != nil {
		return nil, err
	}
	defer route.Close()
	local := route.LocalAddr().(*net.UDPAddr)
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: local.IP, Zone: local.Zone})
	return &feed{listener: listener, secret: secretPrefix + rand.Text()}, err
}

func (f *feed) close() { f.listener.Close() }

// serve returns when the server has connected and loaded the payload.
func (f *feed) serve(ctx context.Context, p payload) error {
	defer context.AfterFunc(ctx, f.close)()
	if err := f.listener.SetDeadline(time.Now().Add(connectLimit)); err != nil {
		return err
	}
	for {
		conn, err := f.listener.Accept()
		if err != nil {
			return fmt.Errorf("the server did not connect; it must be able to reach this process at %s", f.listener.Addr())
		}
		if f.certificate != nil {
			handshake, cancel := context.WithTimeout(ctx, connectLimit)
			conn, err = secure.Accept(handshake, conn, f.certificate.Config(secure.ClientsUnasked))
			cancel()
			if err != nil {
				continue
			}
		}
		if err = f.sync(ctx, conn, p); !errors.Is(err, errUnauthenticated) {
			return err
		}
	}
}

// sync runs the replication handshake and the full sync on one connection.
func (f *feed) sync(ctx context.Context, conn net.Conn, p payload) error {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	from := &requests{conn: conn, buf: make([]byte, 0, 4096)}
	authenticated := false
	for {
		args, err := from.next()
		if err != nil {
			return errUnauthenticated
		}
		reply := "+OK\r\n"
		switch name := strings.ToUpper(args[0]); {
		case name == "PING":
			reply = "+PONG\r\n"
		case name == "AUTH":
			authenticated = args[len(args)-1] == f.secret
		case !authenticated:
			return errUnauthenticated
		case name == "PSYNC":
			if err := p.send(conn); err != nil {
				return err
			}
			if _, err := from.next(); err != nil { // REPLCONF ACK follows a successful load
				return fmt.Errorf("%w (%w); see its log: it may lack disk space, databases or a module", errNotLoaded, err)
			}
			return nil
		}
		if _, err := io.WriteString(conn, reply); err != nil {
			return errUnauthenticated
		}
	}
}

func (p payload) send(conn net.Conn) error {
	if _, err := fmt.Fprintf(conn, "+FULLRESYNC %x 0\r\n$%d\r\n", p.replID, p.size); err != nil {
		return err
	}
	const chunk = 16 << 20
	for left := p.size; left > 0; left -= chunk {
		if err := conn.SetDeadline(time.Now().Add(idleLimit)); err != nil {
			return err
		}
		if _, err := io.CopyN(conn, p.data, min(left, chunk)); err != nil {
			return err
		}
	}
	return nil
}

// requests reads the commands that a replica sends to its master.
type requests struct {
	conn net.Conn
	scan resp.Scanner
	buf  []byte
}

// next returns the arguments of the next request, skipping the empty lines that a server sends while it loads data.
func (r *requests) next() ([]string, error) {
	for {
		n, err := r.scan.Next(r.buf)
		if err != nil {
			return nil, err
		}
		if n > 0 {
			var args []string
			for _, arg := range r.scan.Args() {
				args = append(args, string(arg))
			}
			r.buf = r.buf[:copy(r.buf, r.buf[n:])]
			if args != nil {
				return args, nil
			}
			continue
		}
		if len(r.buf) == cap(r.buf) {
			return nil, errUnauthenticated
		}
		if err := r.conn.SetDeadline(time.Now().Add(idleLimit)); err != nil {
			return nil, err
		}
		if n, err = r.conn.Read(r.buf[len(r.buf):cap(r.buf)]); err != nil {
			return nil, err
		}
		r.buf = r.buf[:len(r.buf)+n]
	}
}
