// Package probetest provides Prober helpers for tests.
package probetest

import (
	"testing"
	"time"

	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/router/resp/resptest"
)

// Quick returns a Config that probes and publishes much more often than the default, with the same timeouts.
func Quick() probe.Config {
	cfg := probe.DefaultConfig()
	cfg.Interval = 20 * time.Millisecond
	cfg.MaxBackoff, cfg.PublishEvery = 60*time.Millisecond, 2*time.Millisecond
	return cfg
}

// New returns a Prober that is closed when the test finishes.
func New(tb testing.TB, cfg probe.Config, targets ...redis.Target) *probe.Prober {
	tb.Helper()
	p, err := probe.New(cfg)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(p.Close)
	p.SetServers(targets)
	return p
}

// Wait waits until want accepts a server's health, and returns that health.
func Wait(tb testing.TB, p *probe.Prober, addr, what string, want func(probe.Health) bool) probe.Health {
	tb.Helper()
	changed, cancel := p.Subscribe()
	defer cancel()
	deadline := time.After(resptest.Patience)
	for {
		h, ok := p.Snapshot()[addr]
		if ok && want(h) {
			return h
		}
		select {
		case <-changed:
		case <-deadline:
			tb.Fatalf("timed out waiting for %s of %s; it is %+v", what, addr, h)
		}
	}
}

// WaitState waits until a server is in the given state.
func WaitState(tb testing.TB, p *probe.Prober, addr string, want probe.State) probe.Health {
	tb.Helper()
	return Wait(tb, p, addr, want.String(), func(h probe.Health) bool { return h.State == want })
}
