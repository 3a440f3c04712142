package secure

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"sync"
	"time"
)

// A certificate and its key cannot be replaced atomically, so outgoing connections fall back to the last valid contents of the
// files. The caches are global because a Client is a plain value that callers derive from the settings for each connection.
var (
	lastPairs sync.Map // Files without CA -> tls.Certificate
	lastRoots sync.Map // path -> *x509.CertPool
)

// Check reads the client's files and returns any problem with them. Connections keep using the last valid contents of these paths,
// if this process has read any.
func (c Client) Check() error {
	if !c.On {
		return nil
	}
	_, rootsErr := c.roots()
	_, pairErr := c.certificates()
	return errors.Join(rootsErr, pairErr)
}

// roots reads the CA file. On failure it returns the error along with the last valid pool, if any.
func (f Files) roots() (*x509.CertPool, error) {
	pool, err := f.readCA()
	if err == nil {
		lastRoots.Store(f.CA, pool)
	} else if last, ok := lastRoots.Load(f.CA); ok {
		pool = last.(*x509.CertPool)
	}
	return pool, err
}

// certificates reads the key pair. On failure it returns the error along with the best available fallback, if any.
func (f Files) certificates() (found []tls.Certificate, err error) {
	if f.Cert == "" {
		return nil, nil
	}
	pair, err := f.pair()
	if err == nil { // an expired pair is better than none: the server may not ask for it
		found, err = []tls.Certificate{pair}, checkDates(f.Cert, pair.Leaf, time.Now())
	}
	paths := Files{Cert: f.Cert, Key: f.Key}
	if err == nil {
		lastPairs.Store(paths, pair)
	} else if last, ok := lastPairs.Load(paths); ok {
		found = []tls.Certificate{last.(tls.Certificate)}
	}
	return found, err
}
