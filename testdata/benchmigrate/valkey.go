package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"codis/router/resp"
	"codis/testdata/lab"
)

// valkeyCluster is a Valkey 9 cluster of two masters, which migrates the same keys with its atomic slot migration.
type valkeyCluster struct {
	*bench  // the same keys and traffic, but cluster-aware clients
	masters []*lab.Valkey
	at      int // the index of the master that has the slots

	quiet, busy  []float64 // keys/s
	p99, longest []float64 // latency of the live traffic during the migration, in ms
}

func (b *bench) startValkey(ctx context.Context) (*valkeyCluster, error) {
	masters, err := b.lab.StartValkeyCluster(ctx, lab.ValkeySpec{Path: b.valkey, Servers: 2, Owners: 1, More: []string{"--enable-debug-command", "local"}})
	if err != nil {
		return nil, err
	}
	own := *b
	r := &valkeyCluster{bench: &own, masters: masters}
	r.open = r.dial
	return r, r.write(ctx, r.masters[0].Addr)
}

// measure migrates all keys without load, and then under live traffic.
func (r *valkeyCluster) measure(ctx context.Context) error {
	took, err := r.move(ctx)
	if err != nil {
		return err
	}
	r.quiet = append(r.quiet, r.rateOf(took))
	busy := r.during(ctx, func(ctx context.Context) { took, err = r.move(ctx) })
	if err == nil && busy.errors > 0 {
		err = fmt.Errorf("%d errors %s", busy.errors, busy.lastError)
	}
	if err != nil {
		return err
	}
	r.busy = append(r.busy, r.rateOf(took))
	r.p99, r.longest = append(r.p99, lab.Percentile(busy.latencies, 0.99)), append(r.longest, lab.Percentile(busy.latencies, 1))
	fmt.Fprintf(os.Stderr, "Valkey's migration      %8.0f keys/s, with live traffic %.0f keys/s, p99 %.2f ms, longest %.1f ms\n",
		r.quiet[len(r.quiet)-1], r.busy[len(r.busy)-1], r.p99[len(r.p99)-1], r.longest[len(r.longest)-1])
	return nil
}

// move migrates all slots to the other master, and returns the duration.
func (r *valkeyCluster) move(ctx context.Context) (time.Duration, error) {
	return r.moveUpTo(ctx, lab.ValkeySlots-1)
}

func (r *valkeyCluster) moveUpTo(ctx context.Context, last int) (time.Duration, error) {
	begin := time.Now()
	if err := r.masters[r.at].Migrate(ctx, last, r.masters[1-r.at]); err != nil {
		return 0, err
	}
	r.at = 1 - r.at
	return time.Since(begin), nil
}

// dial returns a client that follows MOVED redirections.
func (r *valkeyCluster) dial(ctx context.Context, _ int) (client, error) {
	c := &redirectingClient{}
	for i, s := range r.masters {
		var err error
		if c.to[i], err = resp.Dial(ctx, resp.ClientOptions{Addr: s.Addr, Timeout: 30 * time.Second}); err != nil {
			return nil, err
		}
	}
	return c, nil
}

// redirectingClient switches to the other master when it receives MOVED.
type redirectingClient struct {
	to [2]*resp.Client
	at int
}

func (f *redirectingClient) Do(ctx context.Context, cmd ...string) (reply resp.Reply, err error) {
	for range 10 {
		if reply, err = f.to[f.at].Do(ctx, cmd...); err == nil || !strings.Contains(err.Error(), "MOVED") {
			return reply, err
		}
		f.at = 1 - f.at
	}
	return reply, err
}

func (f *redirectingClient) Close() error {
	f.to[0].Close()
	return f.to[1].Close()
}
