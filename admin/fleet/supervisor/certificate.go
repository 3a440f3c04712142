package supervisor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"

	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/secure"
)

const certificateRejected = "it cannot load the renewed TLS files"

// A server reads copies of the certificates, because it rejects some files that the node accepts, such as concatenated ones.
const (
	certFile = "codis-cert.pem"
	caFile   = "codis-ca.pem"
)

// serverFiles returns the node's TLS files for its servers. They need a CA only to verify their master.
func (c Config) serverFiles(s *topology.State) secure.Files {
	files := c.TLS
	files.CA = cmp.Or(files.CA, s.Settings.Text("backend-tls-ca-cert-file"))
	return files
}

// copyCertificates writes the files that redisConf names, if the server uses TLS.
func (c Config) copyCertificates(s *topology.State, d directory) error {
	if secured, _ := c.useTLS(s); !secured && cmp.Or(d.settings()["tls-port"], "0") == "0" {
		return nil
	}
	for name, path := range map[string]string{certFile: c.TLS.Cert, caFile: c.serverFiles(s).CA} {
		if path == "" { // the server is about to start without TLS
			continue
		}
		text, err := secure.ReadCertificates(path)
		if err == nil {
			err = d.write(name, string(text))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// tlsStamp returns a value that changes whenever one of the node's TLS files does.
func (c Config) tlsStamp() (stamp string) {
	s, _ := c.State()
	for _, path := range []string{c.TLS.Cert, c.TLS.Key, c.serverFiles(s).CA} {
		if info, err := os.Stat(path); err == nil {
			stamp += fmt.Sprintln(info.ModTime().UnixNano(), info.Size())
		}
	}
	return stamp
}

// renewCertificate makes the running process reload the node's TLS files if they may have changed since it read them. Redis keeps
// its connections. Incomplete or invalid files are left for a later check; the node reports them itself.
func (v *server) renewCertificate(ctx context.Context, s *topology.State, m topology.ManagedServer) {
	stamp := v.cfg.tlsStamp()
	if stamp == v.tlsStamp || v.PID == 0 {
		return
	}
	t := v.localTarget(s, m)
	if !t.TLS.On {
		v.tlsStamp = stamp
		return
	}
	if (secure.Client{On: true, Files: v.cfg.serverFiles(s)}).Check() != nil {
		return
	}
	// A certificate that the nodes reject would make the server unusable as soon as they reconnect.
	if nodes := Target(s, m).TLS; nodes.On {
		if err := nodes.Accepts(v.cfg.TLS, m.Addr); err != nil {
			v.fail(fmt.Errorf("%s, because the nodes would reject them, also after its next restart: %w", certificateRejected, err))
			return
		}
	}
	err := v.reloadTLS(ctx, s, t)
	if refusal := (*resp.ServerError)(nil); errors.As(err, &refusal) && refusal.Code == "ERR" {
		v.fail(fmt.Errorf("%s: %w; %s", certificateRejected, err, v.dir.logTail()))
	} else if err != nil {
		return // unreachable, so the next check retries
	} else if strings.HasPrefix(v.Error, certificateRejected) {
		v.Error = ""
	}
	v.tlsStamp = stamp
}

// localTarget returns the running process's port on this machine. Its certificate is not verified, because it may have expired or
// lost its CA. That is safe because the connection is local, and a process that has written its pid file owns its port.
func (v *server) localTarget(s *topology.State, m topology.ManagedServer) redis.Target {
	t, conf, host := Target(s, m), v.dir.settings(), v.cfg.Bind
	if host == "" || net.ParseIP(host).IsUnspecified() {
		host = "127.0.0.1"
	}
	t.Addr, t.TLS = net.JoinHostPort(host, conf["replica-announce-port"]), secure.Client{}
	if cmp.Or(conf["tls-port"], "0") != "0" {
		t.TLS = secure.Client{On: true, Unverified: true}
	}
	return t
}

func (v *server) reloadTLS(ctx context.Context, s *topology.State, t redis.Target) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	c, err := v.login(ctx, s, t)
	if err != nil {
		return err
	}
	defer c.Close()
	if err := v.cfg.copyCertificates(s, v.dir); err != nil {
		return err
	}
	// A server that an earlier version has started does not use the copies yet. The second command reloads all files.
	_, _ = c.Do(ctx, "CONFIG", "SET", "tls-ca-cert-file", v.dir.path(caFile))
	_, err = c.Do(ctx, "CONFIG", "SET", "tls-cert-file", v.dir.path(certFile))
	return err
}
