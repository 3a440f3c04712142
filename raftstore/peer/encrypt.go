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

// Nodes that share a secret encrypt what they say with TLS, and need no files for it. Each
// process makes a certificate of its own. The challenge, which only who knows the secret can
// pass, tells each side the hash of the other's. So there is nothing that expires, and nobody
// can step in between after the challenge.
//
// Nodes of format 4 don't know of this. A newer one marks its nonce, and C asks for TLS
// where it finds the mark. Nobody on the way can add or remove it, since both MACs cover it.

// withTLS is added to the kind of a connection that goes on with TLS after the challenge.
const withTLS = 0x20

// errCertificate is returned when the other side's certificate is not the announced one.
var errCertificate = errors.New("the certificate differs from the one announced in the handshake")

// ownCertificate is that of this process.
type ownCertificate struct {
	tls.Certificate
	hash string
}

func newCertificate() (ownCertificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return ownCertificate{}, err
	}
	// Its dates are not looked at: clocks may be wrong.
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

// config accepts one certificate only.
func (c ownCertificate) config(theirs string) *tls.Config {
	return &tls.Config{
		Certificates: []tls.Certificate{c.Certificate},
		MinVersion:   tls.VersionTLS13, CurvePreferences: []tls.CurveID{tls.X25519}, SessionTicketsDisabled: true,
		ClientAuth:         tls.RequireAnyClientCert,
		InsecureSkipVerify: true, // no authority has signed it; VerifyConnection knows its hash
		VerifyConnection: func(s tls.ConnectionState) error {
			if len(s.PeerCertificates) == 0 || hashOf(s.PeerCertificates[0].Raw) != theirs {
				return errCertificate
			}
			return nil
		},
	}
}

// encrypt does the handshake on a connection that has passed the challenge. The deadline of the
// challenge still holds.
func encrypt(secured *tls.Conn) (net.Conn, error) {
	if err := secured.Handshake(); err != nil {
		return nil, fmt.Errorf("encrypt: %w", err)
	}
	return secured, nil
}

// markedNonce returns a nonce that says that this node knows TLS: its second half is a hash of
// the first.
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
