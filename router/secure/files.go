// Package secure provides TLS for all of a node's connections. It loads certificate files, explains what is wrong with them, and
// performs client and server handshakes.
package secure

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"os"
	"regexp"
	"strings"
	"time"
)

// ErrCertificate is wrapped by errors about an unusable local or remote certificate. The message names the file or address and the
// cause.
var ErrCertificate = errors.New("certificate")

// ErrPlain is returned when the server does not use TLS.
var ErrPlain = errors.New("the server does not use TLS on this port")

// ErrSilent is returned when the server does not answer the handshake. A redis-server without TLS behaves this way, because it
// waits for the end of a line.
var ErrSilent = errors.New("the TLS handshake timed out")

// Files holds the paths of a certificate's PEM files. Any of them may be empty.
type Files struct {
	// Cert holds the certificate followed by its intermediates, and Key its private key. CA holds the roots for verifying the peer;
	// if empty, the system roots are used.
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

// CheckServer returns an error unless a client that trusts f.CA accepts f.Cert as a server's certificate, whatever its names.
func (f Files) CheckServer() error { return f.verify("") }

// Accepts returns an error unless c would accept the certificate in f from a server at addr.
func (c Client) Accepts(f Files, addr string) error {
	host, _, _ := net.SplitHostPort(addr)
	f.CA, host = c.CA, cmp.Or(c.Name, host)
	if err := f.verify(host); err != nil {
		return c.explain(host, err)
	}
	return nil
}

func (f Files) verify(name string) error {
	pair, err := f.pair()
	if err != nil {
		return err
	}
	options := x509.VerifyOptions{DNSName: name, Intermediates: x509.NewCertPool()}
	if options.Roots, err = f.readCA(); err != nil {
		return err
	}
	for _, der := range pair.Certificate[1:] {
		if cert, err := x509.ParseCertificate(der); err == nil {
			options.Intermediates.AddCert(cert)
		}
	}
	_, err = pair.Leaf.Verify(options)
	return err
}

// readCA loads the CA file. Without one it returns nil, which selects the system roots. If only some blocks are unusable, it returns
// the other certificates along with the error.
func (f Files) readCA() (*x509.CertPool, error) {
	if f.CA == "" {
		return nil, nil
	}
	text, err := readPEM(f.CA, "CERTIFICATE")
	if text == nil {
		return nil, err
	}
	pool, n := x509.NewCertPool(), 0
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if !strings.HasSuffix(block.Type, "CERTIFICATE") {
			continue
		}
		n++
		if cert, invalid := x509.ParseCertificate(block.Bytes); invalid == nil {
			pool.AddCert(cert)
		} else if err == nil {
			err = fmt.Errorf("%w: %s: certificate %d is not valid: %w", ErrCertificate, f.CA, n, invalid)
		}
	}
	return pool, err
}

// Pinned returns a client that accepts only the certificate in f, whatever its issuer, and also presents it.
func (f Files) Pinned() (Client, error) {
	pair, err := f.pair()
	if err != nil {
		return Client{}, err
	}
	c := Client{On: true, Files: Files{Cert: f.Cert, Key: f.Key, CA: f.Cert}}
	if leaf := pair.Leaf; len(leaf.IPAddresses) > 0 {
		c.Name = leaf.IPAddresses[0].String()
	} else if len(leaf.DNSNames) > 0 {
		c.Name = strings.Replace(leaf.DNSNames[0], "*", "node", 1)
	}
	return c, nil
}

// pemStart matches the start of a PEM block, with what concatenating files can put before it on its line.
var pemStart = regexp.MustCompile(`(?m)(^|-----)[ \t\x{feff}]*-----BEGIN `)

// checkBlocks returns an error if text has a block that package pem would silently skip.
func checkBlocks(path string, text []byte) error {
	if at := bytes.IndexByte(text, 0); at >= 0 {
		return fmt.Errorf("%w: %s: from line %d, the file is not plain text: save PEM as ASCII, or convert DER with openssl", ErrCertificate, path, 1+bytes.Count(text[:at], []byte("\n")))
	}
	parts := bytes.Split(text, []byte("\n-----BEGIN "))
	for i, part := range parts[1:] {
		if block, _ := pem.Decode(append([]byte("-----BEGIN "), part...)); block == nil {
			return fmt.Errorf("%w: %s: PEM block %d of %d is damaged or truncated", ErrCertificate, path, i+1, len(parts)-1)
		}
	}
	if bytes.Count(text, []byte("\n-----END ")) >= len(parts) {
		return fmt.Errorf("%w: %s: a PEM block has no -----BEGIN line of its own", ErrCertificate, path)
	}
	return nil
}

// readPEM reads a file that must contain a block whose type ends with kind. It ignores byte order marks, also between the blocks.
// If another block is unusable, it returns the text along with the error.
func readPEM(path, kind string) ([]byte, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrCertificate, err)
	}
	text = pemStart.ReplaceAll(text, []byte("$1\n-----BEGIN "))
	damage := checkBlocks(path, text)
	found := "the file contains no PEM block (-----BEGIN " + kind + "-----)"
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		switch {
		case strings.Contains(block.Type, "ENCRYPTED") || block.Headers["DEK-Info"] != "":
			found = "the key is encrypted: openssl pkey -in " + path + " removes the passphrase"
		case strings.HasSuffix(block.Type, kind):
			return text, damage
		default:
			found = fmt.Sprintf("the file contains a %s instead of a %s", strings.ToLower(block.Type), strings.ToLower(kind))
		}
	}
	return nil, cmp.Or(damage, fmt.Errorf("%w: %s: %s", ErrCertificate, path, found))
}

// ReadCertificates returns a PEM file with each block on lines of its own, as OpenSSL needs them.
func ReadCertificates(path string) ([]byte, error) { return readPEM(path, "CERTIFICATE") }

// checkDates returns an error if cert has expired or is not valid yet.
func checkDates(path string, cert *x509.Certificate, now time.Time) error {
	switch {
	case now.After(cert.NotAfter):
		return fmt.Errorf("%w: %s expired on %s", ErrCertificate, path, cert.NotAfter.UTC().Format(time.DateTime))
	case now.Before(cert.NotBefore):
		return fmt.Errorf("%w: %s is not valid before %s, check this machine's clock", ErrCertificate, path, cert.NotBefore.UTC().Format(time.DateTime))
	}
	return nil
}

// Client configures outgoing TLS connections. The zero value disables TLS.
type Client struct {
	On bool
	// Optional also allows servers without TLS. The caller must detect them.
	Optional bool
	// Files holds the roots for verifying servers, and the client certificate. They are read for each connection; see Check.
	Files
	// Name overrides the host of the address as the expected server name.
	Name string
	// Unverified accepts any server certificate. It is only for exchanges that would be safe in plain text.
	Unverified bool
}

// ToServers returns the configuration for connecting to redis-servers, given the cluster's settings. Each node reads the files from
// its own disk.
func ToServers(setting func(name string) string) Client {
	return Client{On: setting("backend-tls") != "no", Optional: setting("backend-tls") == "optional", Name: setting("backend-tls-name"), Files: Files{
		CA: setting("backend-tls-ca-cert-file"), Cert: setting("backend-tls-cert-file"), Key: setting("backend-tls-key-file"),
	}}
}

// Shake performs the client handshake on a new connection to addr. It closes conn on failure.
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

// explain turns a handshake failure into an error that a user can act on.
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

// Refused reports whether the peer rejected our certificate or required one. A client only learns this on its first read.
func Refused(err error) bool {
	var alert *net.OpError
	return errors.As(err, &alert) && alert.Op == "remote error"
}
