package peer

import (
	"bytes"
	"net"
	"slices"
)

// SetSecrets replaces the accepted secrets, and closes the connections that were authenticated with any other. Dial tries the
// secrets in order, so two nodes can connect as long as they share one.
func (p *Port) SetSecrets(secrets ...[]byte) {
	p.mu.Lock()
	p.secrets.Store(&secrets)
	var revoked []*conn
	for c := range p.conns {
		if !p.accepts(c) {
			revoked = append(revoked, c)
		}
	}
	p.mu.Unlock()
	for _, c := range revoked {
		c.Close()
	}
}

// currentSecrets returns the accepted secrets, the preferred one first.
func (p *Port) currentSecrets() [][]byte {
	if secrets := p.secrets.Load(); secrets != nil {
		return *secrets
	}
	return [][]byte{p.cfg.Secret}
}

// accepts reports whether the secret that authenticated a connection is still valid.
func (p *Port) accepts(c *conn) bool {
	return c.kind == KindToken || slices.ContainsFunc(p.currentSecrets(), func(secret []byte) bool { return bytes.Equal(secret, c.secret) })
}

// UsesSecret reports whether a connection was authenticated with a secret. c must have been accepted or dialed by a Port.
func UsesSecret(c net.Conn, secret []byte) bool {
	own, ok := c.(*conn)
	return ok && bytes.Equal(own.secret, secret)
}
