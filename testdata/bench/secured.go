package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"codis/admin/demo/child"
	"codis/testdata/lab"
)

// startSecured adds the targets of the TLS workloads. twemproxy does not support TLS, so codis is compared with Redis itself and
// with HAProxy in front of Redis.
func (b *bench) startSecured(ctx context.Context) error {
	for _, t := range b.targets {
		if t.name == codis {
			t.port, t.tls = t.tlsPort, true
			b.targets = append(b.targets, t)
		}
	}
	starters := map[string]func(context.Context) (target, error){direct: b.startSecuredRedis, haproxy: b.startHAProxy}
	for _, name := range []string{direct, haproxy} {
		if !slices.Contains(b.proxyList(), name) {
			continue
		}
		t, err := starters[name](ctx)
		if err != nil {
			return err
		}
		b.targets = append(b.targets, t)
	}
	return nil
}

func (b *bench) startSecuredRedis(ctx context.Context) (target, error) {
	port, err := lab.FreePort()
	if err != nil {
		return target{}, err
	}
	r, err := b.lab.StartRedis(ctx, lab.RedisSpec{Name: "redis-server with TLS", Path: b.redisServer, More: []string{
		"--tls-port", fmt.Sprint(port), "--tls-cert-file", b.certificate, "--tls-key-file", b.certificate, "--tls-ca-cert-file", b.certificate, "--tls-auth-clients", "no",
	}})
	if err != nil {
		return target{}, err
	}
	return target{name: direct, port: port, proc: r.Process, tls: true}, nil
}

func (b *bench) startHAProxy(ctx context.Context) (target, error) {
	port, err := lab.FreePort()
	if err != nil {
		return target{}, err
	}
	conf := filepath.Join(b.lab.Dir, "haproxy.cfg")
	text := fmt.Sprintf(`global
  nbthread 1
defaults
  mode tcp
  timeout connect 5s
  timeout client 1m
  timeout server 1m
listen redis
  bind %s ssl crt %s
  server one %s
`, lab.Address(port), b.certificate, b.redis[0])
	if err := os.WriteFile(conf, []byte(text), 0o600); err != nil {
		return target{}, err
	}
	p, err := b.lab.Start(child.Spec{Name: haproxy, Path: haproxy, Args: []string{"-db", "-f", conf}})
	if err != nil {
		return target{}, err
	}
	return target{name: haproxy, port: port, proc: p, tls: true}, lab.WaitListening(ctx, p, lab.Address(port))
}
