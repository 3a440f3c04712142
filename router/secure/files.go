// Package secure is TLS for every kind of connection of a node: it reads certificates from
// their files, says in words what is wrong with them, and does the handshake of clients and
// servers. Which connections use it is up to the callers.
package secure

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"time"
)

// ErrCertificate is returned, wrapped, when a certificate can't be used, this side's or the
// other one's. The text names the file or the address, and the cause.
var ErrCertificate = errors.New("certificate")

// ErrPlain is returned when the server does not use TLS.
var ErrPlain = errors.New("the server does not use TLS on this port")

// ErrSilent is returned when the server has not answered the handshake. A redis-server without
// TLS does not: it waits for the end of a line.
var ErrSilent = errors.New("the TLS handshake timed out")

// Files are those of a certificate. Each may be empty.
type Files struct {
	// Cert has the certificate, with those of the authorities between it and the root behind
	// it, and Key its private key. CA has the authorities that the other side's certificate
	// may come from; empty for those of the system.
	Cert, Key, CA string
}

// pair reads the certificate and its key.
func (f Files) pair() (tls.Certificate, error) {
	cert, err := readPEM(f.Cert, "CERTIFICATE")
	if err != nil {
		return tls.Certificate{}, err
	}
	key, err := readPEM(f.Key, "PRIVATE KEY")
	if err != nil {
		return tls.Certificate{}, err
	}
	pair, err := tls.X509KeyPair(cert, key)
	switch {
	case err == nil:
		return pair, nil
	case strings.Contains(err.Error(), "does not match"):
		return pair, fmt.Errorf("%w: the key in %s does not match the certificate in %s", ErrCertificate, f.Key, f.Cert)
	}
	return pair, fmt.Errorf("%w: %s with the key %s: %w", ErrCertificate, f.Cert, f.Key, err)
}

// authorities reads CA. Without a file it returns nil, which stands for those of the system.
func (f Files) authorities() (*x509.CertPool, error) {
	if f.CA == "" {
		return nil, nil
	}
	text, err := readPEM(f.CA, "CERTIFICATE")
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("%w: %s: the file contains no valid certificate", ErrCertificate, f.CA)
	}
	return pool, nil
}

// readPEM reads a file that is to have a block whose type ends with kind. What editors put at
// the begin of a file is no part of it.
func readPEM(path, kind string) ([]byte, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrCertificate, err)
	}
	text = bytes.TrimPrefix(text, []byte("\xef\xbb\xbf"))
	found := "the file contains no PEM block (-----BEGIN " + kind + "-----)"
	if bytes.IndexByte(text, 0) >= 0 {
		found = "the file is not plain text: save PEM as ASCII, or convert DER with openssl"
	}
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		switch {
		case strings.Contains(block.Type, "ENCRYPTED") || block.Headers["DEK-Info"] != "":
			found = "the key is encrypted: openssl pkey -in " + path + " removes the passphrase"
		case strings.HasSuffix(block.Type, kind):
			return text, nil
		default:
			found = fmt.Sprintf("the file contains a %s instead of a %s", strings.ToLower(block.Type), strings.ToLower(kind))
		}
	}
	return nil, fmt.Errorf("%w: %s: %s", ErrCertificate, path, found)
}

// checkDates says why a certificate is not valid now.
func checkDates(path string, cert *x509.Certificate, now time.Time) error {
	switch {
	case now.After(cert.NotAfter):
		return fmt.Errorf("%w: %s expired on %s", ErrCertificate, path, cert.NotAfter.UTC().Format(time.DateTime))
	case now.Before(cert.NotBefore):
		return fmt.Errorf("%w: %s is not valid before %s, check this machine's clock", ErrCertificate, path, cert.NotBefore.UTC().Format(time.DateTime))
	}
	return nil
}

// Client says how to connect with TLS. The zero value means without.
type Client struct {
	On bool
	// Optional says that servers without TLS are all right, too. The caller finds out which
	// kind one is.
	Optional bool
	// Files has the authorities for the server's certificate, and the certificate for servers
	// that ask for one. They are read for each connection; see Check.
	Files
	// Name is the server's name where that is not the host of its address.
	Name string
	// Unverified accepts any server certificate. It is only for exchanges that would be safe in plain text.
	Unverified bool
}

// ToServers is how nodes connect to redis-servers, by the cluster's settings. Each node reads the
// files at its own disk.
func ToServers(setting func(name string) string) Client {
	return Client{On: setting("backend-tls") != "no", Optional: setting("backend-tls") == "optional", Name: setting("backend-tls-name"), Files: Files{
		CA: setting("backend-tls-ca-cert-file"), Cert: setting("backend-tls-cert-file"), Key: setting("backend-tls-key-file"),
	}}
}

// Shake does the handshake on a new connection to addr, and closes it when that fails.
func (c Client) Shake(ctx context.Context, conn net.Conn, addr string) (net.Conn, error) {
	cfg, err := c.config(addr)
	if err != nil {
		conn.Close()
		return nil, err
	}
	secured := tls.Client(&Socket{Conn: conn}, cfg)
	if err := secured.HandshakeContext(ctx); err != nil {
		conn.Close()
		return nil, c.explain(cfg.ServerName, err)
	}
	return secured, nil
}

func (c Client) config(addr string) (*tls.Config, error) {
	cfg := &tls.Config{ServerName: c.Name, InsecureSkipVerify: c.Unverified, DynamicRecordSizingDisabled: true}
	if host, _, err := net.SplitHostPort(addr); err == nil && cfg.ServerName == "" {
		cfg.ServerName = host
	}
	var err error
	if cfg.RootCAs, err = c.roots(); err != nil && cfg.RootCAs == nil {
		return nil, err
	}
	if cfg.Certificates, err = c.certificates(); err != nil && cfg.Certificates == nil {
		return nil, err
	}
	return cfg, nil
}

// explain says what a failed handshake means.
func (c Client) explain(name string, err error) error {
	roots := c.CA
	if roots == "" {
		roots = "the system's CA certificates"
	}
	var (
		host    x509.HostnameError
		unknown x509.UnknownAuthorityError
		invalid x509.CertificateInvalidError
		plain   tls.RecordHeaderError
	)
	switch {
	case errors.As(err, &host):
		names := strings.Join(host.Certificate.DNSNames, ", ")
		for _, ip := range host.Certificate.IPAddresses {
			names = strings.TrimPrefix(names+", "+ip.String(), ", ")
		}
		return fmt.Errorf("%w: the server's certificate is valid for %q, not for %s", ErrCertificate, names, name)
	case errors.As(err, &unknown):
		return fmt.Errorf("%w: the server's certificate is not signed by %s", ErrCertificate, roots)
	case errors.As(err, &invalid) && invalid.Reason == x509.Expired:
		return fmt.Errorf("%w: the server's certificate is only valid from %s to %s", ErrCertificate,
			invalid.Cert.NotBefore.UTC().Format(time.DateTime), invalid.Cert.NotAfter.UTC().Format(time.DateTime))
	case errors.As(err, &plain):
		return ErrPlain
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, os.ErrDeadlineExceeded):
		return ErrSilent
	case Refused(err):
		return fmt.Errorf("%w: the server rejected this client: %w", ErrCertificate, err)
	}
	return fmt.Errorf("TLS: %w", err)
}

// Refused says that the other side has refused this one's certificate, or has missed it. Clients
// hear that only when they read.
func Refused(err error) bool {
	var alert *net.OpError
	return errors.As(err, &alert) && alert.Op == "remote error"
}
