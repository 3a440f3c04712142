// Command chaos injects faults into a cluster of real nodes and servers under a recorded load,
// and checks that no guarantee was broken. It has four scenarios: trial (crashes and partitions
// during migrations), outage (power loss, restarts, misplaced servers and failing disks),
// managed (machine failures, address changes, upgrades and quorum loss with servers that the nodes run)
// and sites (link faults and the loss of the primary site).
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
	"sync"
	"syscall"

	"codis/router/resp/resptest"
	"codis/testdata/chaos/driver"
	"codis/testdata/chaos/outage"
	"codis/testdata/chaos/trial"
)

func main() {
	o := trial.DefaultOptions()
	flag.Uint64Var(&o.Seed, "seed", o.Seed, "seed for the plan of migrations and faults")
	seeds := flag.Uint64("seeds", 1, "number of consecutive seeds to run")
	scenario := flag.String("scenario", "all", "trial, outage, managed, sites or all; flags for the cluster, load and faults apply to trial only")
	parallel := flag.Int("parallel", 3, "number of outage or managed seeds to run at the same time")
	flag.StringVar(&o.NewerServer, "newer-server", "", "Redis 8 binary for mixed-version groups (default: the one from make newer-server)")
	flag.DurationVar(&o.Duration, "duration", o.Duration, "duration of the migrations and faults")
	faults := flag.String("faults", "", "comma-separated fault names or prefixes, or none (default all): "+strings.Join(trial.Faults(), " "))
	flag.IntVar(&o.Nodes, "nodes", o.Nodes, "codis nodes")
	flag.IntVar(&o.Groups, "groups", o.Groups, "groups of a master and replicas")
	flag.IntVar(&o.Replicas, "replicas", o.Replicas, "replicas of each group")
	flag.BoolVar(&o.Failover, "failover", o.Failover, "enable automatic failover")
	flag.DurationVar(&o.SwitchEvery, "switch-every", o.SwitchEvery, "mean interval between switchovers; 0 for none")
	flag.IntVar(&o.Durability, "durability", o.Durability, "replicas that must have a write before it is acknowledged")
	flag.IntVar(&o.Clients, "clients", o.Clients, "clients")
	flag.IntVar(&o.Rate, "rate", o.Rate, "total operations per second")
	flag.IntVar(&o.Keys, "keys", o.Keys, "number of static keys")
	flag.DurationVar(&o.RuleEvery, "rule-every", o.RuleEvery, "time between changes of co-location rules; 0 for none")
	flag.IntVar(&o.Slots, "slots", o.Slots, "maximum number of slots per migration")
	flag.IntVar(&o.Loops, "loops", o.Loops, "event loops of a node")
	flag.DurationVar(&o.Lease, "lease", o.Lease, "lease of the nodes")
	flag.DurationVar(&o.JobTimeout, "job-patience", o.JobTimeout, "maximum duration of a job")
	flag.StringVar(&o.Codis, "codis", "", "codis binary; built from the current directory when empty")
	flag.StringVar(&o.RedisServer, "redis-server", o.RedisServer, "redis-server binary")
	flag.BoolVar(&o.Keep, "keep", false, "keep the logs even if there are no findings")
	verbose := flag.Bool("v", false, "print events and counts")
	plan := flag.Bool("plan", false, "print the plan and exit")
	flag.Parse()
	if *faults != "" {
		o.Faults = strings.Split(*faults, ",")
	}
	if !slices.Contains([]string{"all", "trial", "outage", "managed", "sites"}, *scenario) || *seeds < 1 || *parallel < 1 {
		fmt.Fprintln(os.Stderr, "chaos: -scenario must be trial, outage, managed, sites or all; -seeds and -parallel must be at least 1")
		os.Exit(2)
	}
	if *verbose {
		o.Out = os.Stderr
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	code := 0
	for _, s := range []driver.Scenario{outage.External(), outage.Managed(), outage.Sites(), o.Scenario()} {
		if *scenario != s.Name && *scenario != "all" {
			continue
		}
		series := series{Scenario: s, first: o.Options, seeds: *seeds, parallel: *parallel, planOnly: *plan, verbose: *verbose}
		if s.Name == "trial" || s.Name == "sites" {
			series.parallel = 1 // these scenarios need the whole machine
		} else if o.NewerServer == "" {
			var err error
			if series.first.NewerServer, err = resptest.NewerPath(); err != nil {
				fmt.Fprintln(os.Stderr, "chaos: skipping mixed server versions:", err)
			}
		}
		code = max(code, series.run(ctx))
	}
	stop()
	os.Exit(code)
}

// series is a scenario that runs with consecutive seeds.
type series struct {
	driver.Scenario
	first             driver.Options
	seeds             uint64
	parallel          int
	planOnly, verbose bool
}

// run prints the result of each seed and returns the exit code.
func (s series) run(ctx context.Context) (code int) {
	var (
		running sync.WaitGroup
		slots   = make(chan struct{}, s.parallel)
		mu      sync.Mutex // guards code and the output
	)
	for i := range s.seeds {
		o := s.first
		o.Seed += i
		if s.planOnly {
			fmt.Println(s.Plan(o))
			continue
		}
		if slots <- struct{}{}; ctx.Err() != nil {
			break
		}
		running.Go(func() {
			defer func() { <-slots }()
			report, err := s.Run(ctx, o)
			mu.Lock()
			defer mu.Unlock()
			code = max(code, s.print(o.Seed, report, err))
		})
	}
	if running.Wait(); ctx.Err() != nil {
		return 2
	}
	return code
}

// print prints the result of one run and returns its exit code.
func (s series) print(seed uint64, report driver.Report, err error) int {
	if err != nil {
		fmt.Fprintf(os.Stderr, "chaos: %s seed=%d: %v\n", s.Name, seed, err)
		return 2
	}
	if s.verbose {
		for _, name := range slices.Sorted(maps.Keys(report.Counts)) {
			fmt.Printf("%8d  %s\n", report.Counts[name], name)
		}
	}
	fmt.Println(report)
	return min(len(report.Findings), 1)
}
