package config

import (
	"errors"
	"net"
	"strconv"

	"codis/router/secure"
)

// TLS holds a node's certificate settings for clients and HTTP. The flag names follow redis.conf where possible. Connections
// between nodes do not use these settings, and TLS to the Redis servers is a cluster-wide setting.
type TLS struct {
	Files secure.Files
	// Addr is the listen address for TLS clients. If it equals Config.Addr, there is no plaintext port.
	Addr string
	// HTTP enables HTTPS on the HTTP address.
	HTTP bool
	// AuthClients is yes, optional or no.
	AuthClients string
}

// OnlyTLS reports whether clients must use TLS.
func (c Config) OnlyTLS() bool { return c.TLS.Addr != "" && c.TLS.Addr == c.Addr }

// complete fills in derived values. host is the host of the client address.
func (t *TLS) complete(host string) {
	if _, err := strconv.Atoi(t.Addr); err == nil {
		t.Addr = net.JoinHostPort(host, t.Addr)
	}
	if t.AuthClients == "" {
		t.AuthClients = "no"
		if t.Files.CA != "" {
			t.AuthClients = "yes"
		}
	}
}

// Clients returns the client certificate policy.
func (t TLS) Clients() secure.Clients {
	switch t.AuthClients {
	case "yes":
		return secure.ClientsNeeded
	case "optional":
		return secure.ClientsChecked
	}
	return secure.ClientsUnasked
}

func (t TLS) validate() error {
	var errs []error
	switch {
	case t.Files.Cert != "" && t.Files.Key == "":
		errs = append(errs, invalid("tls-cert-file", t.Files.Cert, "missing private key: set --tls-key-file"))
	case t.Files.Cert == "" && t.Files.Key != "":
		errs = append(errs, invalid("tls-key-file", t.Files.Key, "missing certificate: set --tls-cert-file"))
	case t.Files.Cert == "" && t.Addr != "":
		errs = append(errs, invalid("tls-addr", t.Addr, "TLS needs a certificate: --tls-cert-file and --tls-key-file"))
	case t.Files.Cert == "" && t.HTTP:
		errs = append(errs, invalid("tls-http", "yes", "HTTPS needs a certificate: --tls-cert-file and --tls-key-file"))
	}
	switch t.AuthClients {
	case "yes", "optional":
		if t.Files.CA == "" {
			errs = append(errs, invalid("tls-auth-clients", t.AuthClients, "verifying client certificates requires --tls-ca-cert-file"))
		}
	case "no":
	default:
		errs = append(errs, invalid("tls-auth-clients", t.AuthClients, "expected yes, optional or no"))
	}
	return errors.Join(errs...)
}
