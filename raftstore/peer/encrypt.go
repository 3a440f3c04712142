package peer

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"math/big"
	"net"
	"time"
)

// Nodes that share a secret encrypt their traffic with TLS. Each process generates its own certificate, and the authenticated
// handshake carries the hashes of both. So no certificate file can expire, and a man in the middle cannot take over after the
// handshake.
//
// Format 4 nodes do not support TLS. A newer server marks its nonce, and the client requests TLS if it sees the mark. Both MACs
// cover the nonce, which prevents a downgrade.

// withTLS is a flag on the connection kind that requests TLS after the handshake.
const withTLS = 0x20

// errCertificate is returned when the other side's certificate is not the announced one.
var errCertificate = errors.New("the certificate differs from the one announced in the handshake")

// ownCertificate is this process's certificate and its SHA-256 hash.
type ownCertificate struct {
	tls.Certificate
	hash string
}

func newCertificate() (ownCertificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return ownCertificate{}, err
	}
	// The validity period is never checked, because clocks may be wrong.
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: time.Now().AddDate(100, 0, 0)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	if err != nil {
		return ownCertificate{}, fmt.Errorf("generate the peer certificate: %w", err)
	}
	return ownCertificate{tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, hashOf(der)}, nil
}

func hashOf(der []byte) string {
	sum := sha256.Sum256(der)
	return string(sum[:])
}

// config returns a TLS configuration that accepts only the certificate with the given hash.
func (c ownCertificate) config(theirs string) *tls.Config {
	return &tls.Config{
		Certificates: []tls.Certificate{c.Certificate},
		MinVersion:   tls.VersionTLS13, CurvePreferences: []tls.CurveID{tls.X25519}, SessionTicketsDisabled: true,
		ClientAuth:         tls.RequireAnyClientCert,
		InsecureSkipVerify: true, // self-signed; VerifyConnection pins its hash
		VerifyConnection: func(s tls.ConnectionState) error {
			if len(s.PeerCertificates) == 0 || hashOf(s.PeerCertificates[0].Raw) != theirs {
				return errCertificate
			}
			return nil
		},
	}
}

// encrypt performs the TLS handshake on an authenticated connection, under the deadline already set.
func encrypt(secured *tls.Conn) (net.Conn, error) {
	if err := secured.Handshake(); err != nil {
		return nil, fmt.Errorf("encrypt: %w", err)
	}
	return secured, nil
}

// markedNonce returns a nonce that advertises TLS support: its second half is a hash of the first.
func markedNonce() (nonce [nonceSize]byte) {
	fresh := newNonce()
	copy(nonce[:], fresh[:nonceSize/2])
	copy(nonce[nonceSize/2:], markOf(nonce[:]))
	return nonce
}

func markOf(nonce []byte) []byte {
	sum := sha256.Sum256(nonce[:nonceSize/2])
	return sum[:nonceSize/2]
}

func isMarked(nonce []byte) bool { return bytes.Equal(nonce[nonceSize/2:], markOf(nonce)) }
