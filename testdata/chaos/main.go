// Command chaos injects faults into a cluster of real nodes and servers under a recorded load,
// and checks that no guarantee was broken. It has three scenarios: trial (crashes and partitions
// during migrations), outage (power loss, restarts, misplaced servers and failing disks) and
// managed (machine failures, address changes, upgrades and quorum loss with servers that the nodes run).
//
//	go run ./testdata/chaos [-scenario outage] [-seed 1] [-seeds 20] [-v]
//
// It prints one summary line per run. The exit code is 1 for a violation, and 2 if a run could
// not be carried out.
package main

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"

	"codis/testdata/chaos/outage"
	"codis/testdata/chaos/trial"
)

func main() {
	o := trial.DefaultOptions()
	flag.Uint64Var(&o.Seed, "seed", o.Seed, "decides the plan of moves and faults")
	seeds := flag.Uint64("seeds", 1, "number of consecutive seeds to run")
	scenario := flag.String("scenario", "all", "trial, outage, managed or all; flags for the cluster, load and faults apply to trial only")
	parallel := flag.Int("parallel", 3, "number of outage or managed seeds to run at the same time")
	newer := flag.String("newer-server", "", "Redis 8 binary for mixed-version groups (default: the one from make newer-server)")
	flag.DurationVar(&o.Duration, "duration", o.Duration, "how long moves and faults go on")
	faults := flag.String("faults", "", "comma list of faults, or beginnings of their names; none; all when empty: "+strings.Join(trial.Faults(), " "))
	flag.IntVar(&o.Nodes, "nodes", o.Nodes, "codis nodes")
	flag.IntVar(&o.Groups, "groups", o.Groups, "groups of a master and replicas")
	flag.IntVar(&o.Replicas, "replicas", o.Replicas, "replicas of each group")
	flag.BoolVar(&o.Failover, "failover", o.Failover, "replicas are promoted where masters fail")
	flag.DurationVar(&o.SwitchEvery, "switch-every", o.SwitchEvery, "how often a replica is made the master on purpose, more or less; 0 for never")
	flag.IntVar(&o.Durability, "durability", o.Durability, "replicas that must have a write before it is acknowledged")
	flag.IntVar(&o.Clients, "clients", o.Clients, "clients")
	flag.IntVar(&o.Rate, "rate", o.Rate, "operations a second of all clients")
	flag.IntVar(&o.Keys, "keys", o.Keys, "keys that never change")
	flag.DurationVar(&o.RuleEvery, "rule-every", o.RuleEvery, "time between changes of co-location rules; 0 for none")
	flag.IntVar(&o.Slots, "slots", o.Slots, "most slots of one move")
	flag.IntVar(&o.Loops, "loops", o.Loops, "event loops of a node")
	flag.DurationVar(&o.Lease, "lease", o.Lease, "lease of the nodes")
	flag.DurationVar(&o.JobTimeout, "job-patience", o.JobTimeout, "how long one job may take")
	flag.StringVar(&o.Codis, "codis", "", "codis binary; built from the current directory when empty")
	flag.StringVar(&o.RedisServer, "redis-server", o.RedisServer, "redis-server binary")
	flag.BoolVar(&o.Keep, "keep", false, "keep the directory with logs also when nothing was found")
	verbose := flag.Bool("v", false, "print events and counts")
	plan := flag.Bool("plan", false, "print the plan of faults and do nothing")
	flag.Parse()
	if *faults != "" {
		o.Faults = strings.Split(*faults, ",")
	}
	if !slices.Contains([]string{"all", "trial", "outage", "managed"}, *scenario) || *seeds < 1 || *parallel < 1 {
		fmt.Fprintln(os.Stderr, "chaos: -scenario must be trial, outage, managed or all; -seeds and -parallel must be at least 1")
		os.Exit(2)
	}
	if *verbose {
		o.Out = os.Stderr
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	code := 0
	selected := func(name string) bool { return *scenario == name || *scenario == "all" }
	for _, name := range []string{"outage", "managed"} {
		if !selected(name) {
			continue
		}
		first := outage.Options{Managed: name == "managed", Seed: o.Seed, Codis: o.Codis, RedisServer: o.RedisServer, NewerServer: *newer, Keep: o.Keep, Out: o.Out}
		code = max(code, outages{first: first, seeds: *seeds, parallel: *parallel, planOnly: *plan}.run(ctx))
	}
	if selected("trial") {
		for end := o.Seed + *seeds; o.Seed != end && ctx.Err() == nil; o.Seed++ {
			code = max(code, runTrial(ctx, o, *verbose, *plan))
		}
	}
	stop()
	os.Exit(code)
}

func runTrial(ctx context.Context, o trial.Options, verbose, plan bool) int {
	if plan {
		for _, line := range o.Plan() {
			fmt.Println(line)
		}
		return 0
	}
	report, err := trial.Run(ctx, o)
	if cause := context.Cause(ctx); cause != nil {
		err = cause // it names the signal
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "chaos:", err)
		return 2
	}
	if verbose {
		for _, name := range slices.Sorted(maps.Keys(report.Counts)) {
			fmt.Printf("%8d  %s\n", report.Counts[name], name)
		}
	}
	for _, f := range report.Findings[:min(len(report.Findings), 20)] {
		fmt.Printf("%s: %s\n", f.Kind, f.Text)
		if !verbose {
			for _, line := range f.History {
				fmt.Println("   ", line)
			}
		}
	}
	fmt.Printf("chaos seed=%d duration=%v %s\n", o.Seed, o.Duration, report.Line)
	if len(report.Findings) > 0 {
		fmt.Printf("logs, events and histories are in %s\n", report.Dir)
		return 1
	}
	return 0
}
