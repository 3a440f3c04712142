package bucket

import (
	"context"
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"os"
	"time"

	"github.com/minio/minio-go/v7"
)

// stallLimit is how long a connection may transfer nothing. minio-go limits only the wait for a response's header.
const stallLimit = 90 * time.Second

// newTransport returns minio-go's transport for a URL scheme, with stallLimit and the CA certificates in AWS_CA_BUNDLE.
func newTransport(scheme string) (*http.Transport, error) {
	t, err := minio.DefaultTransport(scheme == "https")
	if err != nil {
		return nil, err
	}
	if path := os.Getenv("AWS_CA_BUNDLE"); path != "" && scheme == "https" {
		bundle, err := os.ReadFile(path)
		if err != nil {
			return nil, fmt.Errorf("AWS_CA_BUNDLE: %w", err)
		}
		if t.TLSClientConfig.RootCAs, err = x509.SystemCertPool(); err != nil {
			t.TLSClientConfig.RootCAs = x509.NewCertPool()
		}
		if !t.TLSClientConfig.RootCAs.AppendCertsFromPEM(bundle) {
			return nil, fmt.Errorf("AWS_CA_BUNDLE: %s has no PEM certificate", path)
		}
	}
	dial := t.DialContext
	t.DialContext = func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := dial(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return deadlineConn{conn}, nil
	}
	return t, nil
}

// deadlineConn fails after stallLimit without a Read or Write call. Each call extends the deadlines of both directions, because net/http
// is blocked in one Read for the response throughout an upload.
type deadlineConn struct{ net.Conn }

func (c deadlineConn) Read(p []byte) (int, error) {
	_ = c.SetDeadline(time.Now().Add(stallLimit)) // Read reports a closed connection
	return c.Conn.Read(p)
}

func (c deadlineConn) Write(p []byte) (int, error) {
	_ = c.SetDeadline(time.Now().Add(stallLimit)) // Write reports a closed connection
	return c.Conn.Write(p)
}
