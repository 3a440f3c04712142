package main

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"codis/router/resp"
	"codis/testdata/lab"
)

// valkeyCluster is a Valkey 9 cluster of two masters, which migrates the same keys with its atomic slot migration.
type valkeyCluster struct {
	*bench  // the same keys and traffic, but cluster-aware clients
	masters [2]*lab.Redis
	ids     [2]string
	at      int // the index of the master that has the slots

	quiet, busy  []float64 // keys/s
	p99, longest []float64 // latency of the live traffic during the migration, in ms
}

func (b *bench) startValkey(ctx context.Context) (*valkeyCluster, error) {
	own := *b
	r := &valkeyCluster{bench: &own}
	r.open = r.dial
	first := 0 // the cluster bus port of the first master
	for i := range r.masters {
		bus, err := lab.FreePort()
		if err != nil {
			return nil, err
		}
		s, err := b.lab.StartRedis(ctx, lab.RedisSpec{Name: fmt.Sprintf("valkey %d", i+1), Path: b.valkey, More: []string{
			"--enable-debug-command", "local", "--cluster-enabled", "yes", "--cluster-port", strconv.Itoa(bus), "--cluster-allow-replica-migration", "no"}})
		if err != nil {
			return nil, err
		}
		r.masters[i] = s
		id, err := query(ctx, s.Addr, "CLUSTER", "MYID")
		if err != nil {
			return nil, err
		}
		r.ids[i] = id.Text()
		cmds := [][]string{{"CLUSTER", "SET-CONFIG-EPOCH", strconv.Itoa(i + 1)}, {"CLUSTER", "ADDSLOTSRANGE", "0", "16383"}}
		if i == 1 {
			cmds[1] = []string{"CLUSTER", "MEET", "127.0.0.1", strconv.Itoa(r.masters[0].Port), strconv.Itoa(first)}
		}
		first = bus
		for _, cmd := range cmds {
			if _, err := query(ctx, s.Addr, cmd...); err != nil {
				return nil, err
			}
		}
	}
	for _, s := range r.masters {
		for ready := false; !ready; lab.Sleep(ctx, 50*time.Millisecond) {
			info, err := query(ctx, s.Addr, "CLUSTER", "INFO")
			if err != nil {
				return nil, err
			}
			fields := resp.ParseInfo(info.Text())
			ready = fields["cluster_state"] == "ok" && fields["cluster_known_nodes"] == "2"
		}
	}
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
	return r.moveUpTo(ctx, 16383)
}

func (r *valkeyCluster) moveUpTo(ctx context.Context, last int) (time.Duration, error) {
	from, to := r.masters[r.at].Addr, 1-r.at
	begin := time.Now()
	if _, err := query(ctx, from, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", "0", strconv.Itoa(last), "NODE", r.ids[to]); err != nil {
		return 0, err
	}
	for ; ctx.Err() == nil; lab.Sleep(ctx, 5*time.Millisecond) {
		list, err := query(ctx, from, "CLUSTER", "GETSLOTMIGRATIONS")
		if err != nil {
			return 0, err
		}
		if len(list.Array) == 0 {
			continue
		}
		switch fields := lab.Fields(list.Array[0]); fields["state"] {
		case "success":
			r.at = to
			return time.Since(begin), nil
		case "failed", "cancelled":
			return 0, fmt.Errorf("migration %s: %s", fields["state"], fields["message"])
		}
	}
	return 0, ctx.Err()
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
