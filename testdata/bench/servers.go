package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"

	"codis/admin/demo/child"
	"codis/testdata/lab"
)

// Names of the targets.
const (
	direct    = "direct"
	twemproxy = "twemproxy"
	codis     = "codis"
	haproxy   = "haproxy"
)

// bench holds the options, processes and targets of one run.
type bench struct {
	options
	lab     *lab.Lab
	redis   []string // addresses of the two backends
	targets []target
	// certificate is the path of the certificate and key that all TLS targets use.
	certificate string
}

// target is an address to load and the process whose CPU time is measured.
type target struct {
	name string
	port int
	proc *child.Process
	http string // address of the codis pprof endpoint
	// tls reports whether port expects TLS. tlsPort is the additional TLS port of a codis node.
	tls     bool
	tlsPort int
}

func (t target) addr() string { return lab.Address(t.port) }
func (t target) pid() int     { return t.proc.PID() }

// start starts two backends and the selected proxies.
func (b *bench) start(ctx context.Context) (err error) {
	if b.certificate, err = b.lab.Certificate(); err != nil {
		return err
	}
	for i := range 2 {
		port, p, err := b.startRedis(ctx, i)
		if err != nil {
			return err
		}
		b.redis = append(b.redis, lab.Address(port))
		if i == 0 && slices.Contains(b.proxyList(), direct) {
			b.targets = append(b.targets, target{name: direct, port: port, proc: p})
		}
	}
	proxies, err := b.startProxies(ctx)
	b.targets = append(b.targets, proxies...)
	if err != nil {
		return err
	}
	if slices.Contains(b.proxyList(), constant) {
		t, err := b.startConstant(ctx, 64)
		if err != nil {
			return err
		}
		b.targets = append(b.targets, t)
	}
	if !b.secured() {
		return nil
	}
	return b.startSecured(ctx)
}

// secured reports whether any selected workload uses TLS.
func (b *bench) secured() bool {
	return slices.ContainsFunc(workloads(b.options), func(w workload) bool { return w.tls && b.wants(w.name) })
}

// startProxies starts the selected proxies in front of the same backends.
func (b *bench) startProxies(ctx context.Context) ([]target, error) {
	var targets []target
	starters := map[string]func(context.Context) (target, error){twemproxy: b.startTwemproxy, codis: b.startCodis}
	for _, name := range []string{twemproxy, codis} {
		if !slices.Contains(b.proxyList(), name) {
			continue
		}
		t, err := starters[name](ctx)
		if err != nil {
			return nil, err
		}
		targets = append(targets, t)
	}
	return targets, nil
}

func (b *bench) startRedis(ctx context.Context, i int) (int, *child.Process, error) {
	r, err := b.lab.StartRedis(ctx, lab.RedisSpec{Name: fmt.Sprintf("redis-server %d", i+1), Path: b.redisServer})
	if err != nil {
		return 0, nil, err
	}
	return r.Port, r.Process, nil
}

func (b *bench) startTwemproxy(ctx context.Context) (target, error) {
	return b.launchTwemproxy(ctx, b.lab, b.redis)
}

func (b *bench) launchTwemproxy(ctx context.Context, l *lab.Lab, servers []string) (target, error) {
	port, err := lab.FreePort()
	if err != nil {
		return target{}, err
	}
	stats, err := lab.FreePort()
	if err != nil {
		return target{}, err
	}
	conf := filepath.Join(l.Dir, fmt.Sprintf("nutcracker-%d.yml", port))
	text := fmt.Sprintf(`bench:
  listen: 127.0.0.1:%d
  hash: crc32a
  hash_tag: "{}"
  distribution: modula
  auto_eject_hosts: false
  redis: true
  servers:
`, port)
	for _, addr := range servers {
		text += "   - " + addr + ":1\n"
	}
	if err := os.WriteFile(conf, []byte(text), 0o600); err != nil {
		return target{}, err
	}
	p, err := l.Launch(ctx, lab.Address(port), child.Spec{Name: fmt.Sprint("nutcracker ", port), Path: b.nutcracker, Args: []string{
		"-c", conf, "-s", fmt.Sprint(stats), "-a", "127.0.0.1", "-p", conf + ".pid",
	}})
	if err != nil {
		return target{}, err
	}
	return target{name: twemproxy, port: port, proc: p}, nil
}

// redisBenchmark returns a command that runs the load generator.
func (b *bench) redisBenchmark(ctx context.Context, t target, args ...string) *exec.Cmd {
	if t.tls {
		args = append([]string{"--tls", "--cacert", b.certificate}, args...)
	}
	return exec.CommandContext(ctx, "redis-benchmark", append([]string{"-h", "127.0.0.1", "-p", fmt.Sprint(t.port), "--csv"}, args...)...)
}
