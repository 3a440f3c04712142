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

// checkInterval limits how often the files are checked for changes. expiresSoon is how long before expiry a warning is logged.
const (
	checkInterval = time.Second
	expiresSoon   = 14 * 24 * time.Hour
)

// Certificate is the certificate that a node's listeners present. A handshake reloads the files if they have changed, so there is
// no background goroutine. Established connections are unaffected. It is safe for concurrent use.
type Certificate struct {
	files Files
	log   *slog.Logger
	now   atomic.Pointer[loaded]

	mu      sync.Mutex
	checked time.Time
	seen    [3]stamp // as of the last read, successful or not
}

// loaded is the last valid content of the files.
type loaded struct {
	pair    tls.Certificate
	clients *x509.CertPool
}

// stamp detects changes to a file.
type stamp struct {
	at   time.Time
	size int64
}

// Open loads the files.
func Open(files Files, log *slog.Logger) (*Certificate, error) {
	c := &Certificate{files: files, log: log, checked: time.Now()}
	c.seen = c.stamps()
	found, err := c.read()
	if err != nil {
		return nil, err
	}
	c.now.Store(found)
	if err := checkDates(files.Cert, found.pair.Leaf, time.Now()); err != nil {
		log.Error("clients will reject this node's TLS certificate", "error", err) // clients that skip verification still work
	}
	return c, nil
}

func (c *Certificate) read() (*loaded, error) {
	pair, err := c.files.pair()
	if err != nil {
		return nil, err
	}
	clients, err := c.files.readCA()
	if err != nil {
		return nil, err
	}
	if left := time.Until(pair.Leaf.NotAfter); left > 0 && left < expiresSoon {
		c.log.Warn("a certificate expires soon", "file", c.files.Cert, "at", pair.Leaf.NotAfter)
	}
	return &loaded{pair, clients}, nil
}

// Expires returns the expiry time of the current certificate.
func (c *Certificate) Expires() time.Time { return c.current().pair.Leaf.NotAfter }

// Reload reads the files again, and keeps the current certificate on error. It does nothing if c is nil.
func (c *Certificate) Reload() error {
	if c == nil {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.reloadLocked()
}

func (c *Certificate) reloadLocked() error {
	c.seen = c.stamps() // before reading, so that a concurrent change is detected next time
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

// current returns the latest valid content of the files.
func (c *Certificate) current() *loaded {
	c.mu.Lock()
	defer c.mu.Unlock()
	if now := time.Now(); now.Sub(c.checked) >= checkInterval {
		c.checked = now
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

// Clients is a listener's policy for client certificates.
type Clients int

const (
	// ClientsUnasked does not request a certificate.
	ClientsUnasked Clients = iota
	// ClientsChecked verifies a certificate if the client presents one.
	ClientsChecked
	// ClientsNeeded requires a valid certificate.
	ClientsNeeded
)

// Config returns a listener configuration that follows changes to the files.
func (c *Certificate) Config(clients Clients) *tls.Config {
	cfg := &tls.Config{
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return &c.current().pair, nil },
		// Starting with small records helps browsers but slows bulk transfers.
		DynamicRecordSizingDisabled: true,
	}
	if clients != ClientsUnasked {
		// Verify manually, because a pool in ClientCAs cannot be reloaded. VerifyConnection also runs for resumed sessions.
		cfg.ClientAuth, cfg.VerifyConnection = tls.RequestClientCert, func(s tls.ConnectionState) error {
			return c.current().admit(s.PeerCertificates, clients)
		}
	}
	return cfg
}

var errNoCertificate = errors.New("the client presented no certificate, but --tls-auth-clients requires one")

func (l *loaded) admit(presented []*x509.Certificate, clients Clients) error {
	if len(presented) == 0 {
		if clients == ClientsNeeded {
			return errNoCertificate
		}
		return nil
	}
	intermediates := x509.NewCertPool()
	for _, cert := range presented[1:] {
		intermediates.AddCert(cert)
	}
	_, err := presented[0].Verify(x509.VerifyOptions{Roots: l.clients, Intermediates: intermediates, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
	return err
}

// Accept performs the server handshake on a new connection. It closes conn on failure.
func Accept(ctx context.Context, conn net.Conn, cfg *tls.Config) (*tls.Conn, error) {
	secured := tls.Server(&Socket{Conn: conn}, cfg)
	if err := secured.HandshakeContext(ctx); err != nil {
		conn.Close()
		return nil, err
	}
	return secured, nil
}
