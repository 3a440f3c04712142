package secure

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

// lookEvery is how often files are looked at for a change. expiresSoon is how long before its
// end a certificate is complained about.
const (
	lookEvery   = time.Second
	expiresSoon = 14 * 24 * time.Hour
)

// Certificate is the certificate that a node's listeners show. A handshake that finds the files
// changed has them read again, so there is nothing to start or stop. Connections that are
// there don't notice. Its methods may be called by any goroutine.
type Certificate struct {
	files Files
	log   *slog.Logger
	now   atomic.Pointer[loaded]

	mu     sync.Mutex
	looked time.Time
	seen   [3]stamp // of the files when they were last read, whatever came of it
}

// loaded is what the files had when they were last all right.
type loaded struct {
	pair    tls.Certificate
	clients *x509.CertPool
}

// stamp tells whether a file has changed.
type stamp struct {
	at   time.Time
	size int64
}

// Open reads the files.
func Open(files Files, log *slog.Logger) (*Certificate, error) {
	c := &Certificate{files: files, log: log, looked: time.Now()}
	c.seen = c.stamps()
	found, err := c.read()
	if err != nil {
		return nil, err
	}
	c.now.Store(found)
	if err := checkDates(files.Cert, found.pair.Leaf, time.Now()); err != nil {
		log.Error("clients will reject this node's TLS certificate", "error", err) // those that do check; the others go on
	}
	return c, nil
}

func (c *Certificate) read() (*loaded, error) {
	pair, err := c.files.pair()
	if err != nil {
		return nil, err
	}
	clients, err := c.files.authorities()
	if err != nil {
		return nil, err
	}
	if left := time.Until(pair.Leaf.NotAfter); left > 0 && left < expiresSoon {
		c.log.Warn("a certificate expires soon", "file", c.files.Cert, "at", pair.Leaf.NotAfter)
	}
	return &loaded{pair, clients}, nil
}

// Expires returns when the certificate that is in use runs out.
func (c *Certificate) Expires() time.Time { return c.current().pair.Leaf.NotAfter }

// Reload reads the files again. After an error the node goes on with what it has. Without a
// certificate (nil) there is nothing to do.
func (c *Certificate) Reload() error {
	if c == nil {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.reloadLocked()
}

func (c *Certificate) reloadLocked() error {
	c.seen = c.stamps() // before they are read: a later change is then seen as one
	found, err := c.read()
	if err == nil {
		err = checkDates(c.files.Cert, found.pair.Leaf, time.Now())
	}
	if err != nil {
		return fmt.Errorf("%w; the node continues to use its current certificate", err)
	}
	if old := c.now.Swap(found); !found.pair.Leaf.Equal(old.pair.Leaf) {
		c.log.Info("loaded a new TLS certificate", "file", c.files.Cert, "expires", found.pair.Leaf.NotAfter)
	}
	return nil
}

// current returns what the files have, or had before they became wrong.
func (c *Certificate) current() *loaded {
	c.mu.Lock()
	defer c.mu.Unlock()
	if now := time.Now(); now.Sub(c.looked) >= lookEvery {
		c.looked = now
		if c.seen != c.stamps() {
			if err := c.reloadLocked(); err != nil {
				c.log.Error("failed to reload the changed TLS files", "error", err)
			}
		}
	}
	return c.now.Load()
}

func (c *Certificate) stamps() (all [3]stamp) {
	for i, path := range []string{c.files.Cert, c.files.Key, c.files.CA} {
		if info, err := os.Stat(path); err == nil {
			all[i] = stamp{info.ModTime(), info.Size()}
		}
	}
	return all
}

// Clients says whether a listener wants certificates of its clients.
type Clients int

const (
	// ClientsUnasked: none is asked for.
	ClientsUnasked Clients = iota
	// ClientsChecked: a client may show one, which must be good.
	ClientsChecked
	// ClientsNeeded: who shows none is refused.
	ClientsNeeded
)

// Config returns the configuration of a listener. It stays right when the files change.
func (c *Certificate) Config(clients Clients) *tls.Config {
	cfg := &tls.Config{
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return &c.current().pair, nil },
		// Small records first help browsers, and cost those who move data.
		DynamicRecordSizingDisabled: true,
	}
	if clients != ClientsUnasked {
		// Not by ClientCAs, which can't change. This is called for resumed sessions, too.
		cfg.ClientAuth, cfg.VerifyConnection = tls.RequestClientCert, func(s tls.ConnectionState) error {
			return c.current().admit(s.PeerCertificates, clients)
		}
	}
	return cfg
}

var errNoCertificate = errors.New("the client presented no certificate, but --tls-auth-clients requires one")

func (l *loaded) admit(shown []*x509.Certificate, clients Clients) error {
	if len(shown) == 0 {
		if clients == ClientsNeeded {
			return errNoCertificate
		}
		return nil
	}
	between := x509.NewCertPool()
	for _, cert := range shown[1:] {
		between.AddCert(cert)
	}
	_, err := shown[0].Verify(x509.VerifyOptions{Roots: l.clients, Intermediates: between, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
	return err
}

// Accept does the server's side of the handshake on a new connection, and closes it when that
// fails.
func Accept(ctx context.Context, conn net.Conn, cfg *tls.Config) (*tls.Conn, error) {
	secured := tls.Server(&Socket{Conn: conn}, cfg)
	if err := secured.HandshakeContext(ctx); err != nil {
		conn.Close()
		return nil, err
	}
	return secured, nil
}
