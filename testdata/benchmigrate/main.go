// Command benchmigrate measures the speed of slot migration and its effect on clients. It migrates 200,000 keys between two groups,
// first on an idle cluster and then under fixed-rate traffic, and also measures how long the cutover pauses clients. The baselines
// are a plain loop of MIGRATE COPY KEYS and, with -valkey, the atomic slot migration of Valkey 9. It starts every process itself,
// on free loopback ports.
//
//	go run ./testdata/benchmigrate [-keys 200000] [-ttl 0.5] [-rounds 3] [-rate 4000] [-valkey PATH] [-timeline] [-markdown]
//	go run ./testdata/benchmigrate -big [-only string] [-keys 20000]
//	go run ./testdata/benchmigrate -valkey PATH -scale 2000000,20000000,mixed:2000000
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"time"

	"codis/testdata/lab"
)

type options struct {
	keys, size  int
	ttl         float64
	rounds      int
	rate        int
	conns       int
	probes      int
	nodes       int
	replicas    int
	loops       int
	idle        time.Duration
	codis       string
	redisServer string
	valkey      string
	markdown    bool
	big         bool
	only        string
	scale       string
	timeline    bool
}

func parseFlags(args []string) (options, error) {
	var o options
	f := flag.NewFlagSet("benchmigrate", flag.ContinueOnError)
	f.IntVar(&o.keys, "keys", 200_000, "keys that move")
	f.IntVar(&o.size, "size", 100, "bytes of a value")
	f.Float64Var(&o.ttl, "ttl", 0, "share of the keys that have an expiry, from 0 to 1")
	f.IntVar(&o.rounds, "rounds", 3, "number of rounds; the median is reported")
	f.IntVar(&o.rate, "rate", 4000, "operations per second of the live traffic")
	f.IntVar(&o.conns, "conns", 32, "connections of the live traffic")
	f.IntVar(&o.probes, "probes", 64, "number of slots whose pauses are measured")
	f.IntVar(&o.nodes, "nodes", 3, "codis nodes")
	f.IntVar(&o.replicas, "replicas", 0, "replicas of each group")
	f.IntVar(&o.loops, "loops", 1, "event loops of a node")
	f.DurationVar(&o.idle, "idle", 5*time.Second, "how long traffic is measured while nothing moves")
	f.StringVar(&o.codis, "codis", "", "codis binary; built from the current directory when empty")
	f.StringVar(&o.redisServer, "redis-server", "redis-server", "redis-server binary")
	f.StringVar(&o.valkey, "valkey", "", "redis-server of Valkey 9 or later, whose own migration is measured too")
	f.BoolVar(&o.big, "big", false, "move big keys, one after the other, in place of the rounds")
	f.StringVar(&o.only, "only", "", "with -big: a prefix of the kind of key: hash, set, list, sorted, stream, string")
	f.StringVar(&o.scale, "scale", "", "with -valkey: migrate half of each data set instead, such as 2000000,mixed:500000")
	f.BoolVar(&o.timeline, "timeline", false, "show CPU use and a latency timeline for each job")
	f.BoolVar(&o.markdown, "markdown", false, "print Markdown tables")
	if err := f.Parse(args); err != nil {
		return o, err
	}
	if o.keys < 1000 || o.size < 1 || o.rounds < 1 || o.rate < 1 || o.conns < 1 || o.probes < 0 || o.probes > 1024 || o.nodes < 1 {
		return o, errors.New("keys must be at least 1000, probes from 0 to 1024, all others at least 1")
	}
	if !(o.ttl >= 0 && o.ttl <= 1) {
		return o, errors.New("ttl must be from 0 to 1")
	}
	if o.scale != "" && o.valkey == "" {
		return o, errors.New("-scale needs -valkey")
	}
	return o, nil
}

func main() { lab.Main("benchmigrate", run) }

func run(ctx context.Context, args []string) error {
	o, err := parseFlags(args)
	if err != nil {
		return err
	}
	if err := lab.RaiseFileLimit(); err != nil {
		return err
	}
	if o.scale != "" {
		return runScale(ctx, o)
	}
	l, err := lab.New("benchmigrate")
	if err != nil {
		return err
	}
	defer l.Close(false)
	b := &bench{options: o, lab: l, at: 0}
	b.open = b.dialNode
	if err := b.start(ctx); err != nil {
		return err
	}
	if err := b.fill(ctx); err != nil {
		return fmt.Errorf("fill: %w", err)
	}
	if o.big {
		t, err := b.measureBig(ctx)
		if err != nil {
			return err
		}
		fmt.Println(lab.DescribeMachine(ctx))
		return t.Write(os.Stdout, o.markdown)
	}
	var r results
	if o.valkey != "" {
		if r.valkey, err = b.startValkey(ctx); err != nil {
			return fmt.Errorf("valkey: %w", err)
		}
	}
	for round := range o.rounds {
		if err := b.round(ctx, round, &r); err != nil {
			return fmt.Errorf("round %d: %w", round+1, err)
		}
	}
	fmt.Println(lab.DescribeMachine(ctx))
	fmt.Println(lab.Version(ctx, o.redisServer, "--version"))
	fmt.Println(lab.Version(ctx, b.codis, "version"))
	fmt.Printf("%d keys of %d bytes, %g of them with an expiry, %d nodes, %d replica(s) a group, %d round(s), medians; live traffic %d operations/s on %d connections\n\n",
		o.keys, o.size, o.ttl, o.nodes, o.replicas, o.rounds, o.rate, o.conns)
	return r.table().Write(os.Stdout, o.markdown)
}
