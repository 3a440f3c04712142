// Command bench compares codis with twemproxy, with a direct connection to Redis and, for TLS clients, with HAProxy. The targets
// alternate within one run and the report shows medians over several rounds, so that the ratios hold on a noisy machine.
// redis-benchmark generates the load, and CPU time comes from the kernel's accounting of the proxy process. bench starts every
// target itself, on free loopback ports. With --valkey, it also compares a Codis cluster with Valkey's cluster mode under an open-loop load.
//
//	go run ./testdata/bench [--rounds 3] [--only get-p1,set-p16] [--proxies twemproxy,codis] [--markdown]
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"codis/testdata/lab"
)

// options holds the command-line flags.
type options struct {
	rounds      int
	requests    int
	clients     int
	loops       int
	idle        int
	keys        int
	rate        int
	valkey      string
	baseline    string
	bullmq      string
	only        string
	proxies     string
	codis       string
	redisServer string
	nutcracker  string
	markdown    bool
	list        bool
	pprofOut    string
	// constantPort, if set, makes the process run serveConstant instead of a benchmark.
	constantPort, constantSize int
}

func parseFlags(args []string) (options, error) {
	var o options
	f := flag.NewFlagSet("bench", flag.ContinueOnError)
	f.IntVar(&o.rounds, "rounds", 3, "rounds per workload; the median is reported")
	f.IntVar(&o.requests, "requests", 200_000, "requests of the unpipelined 64-byte workloads; the others scale with it")
	f.IntVar(&o.clients, "clients", 50, "connections of the load")
	f.IntVar(&o.loops, "loops", 1, "event loops of codis")
	f.IntVar(&o.idle, "idle", 10_000, "idle connections")
	f.IntVar(&o.keys, "keys", 1_000_000, "keys of journal-rewind and valkey")
	f.IntVar(&o.rate, "rate", 4000, "requests per second of the workloads valkey and steady-*")
	f.StringVar(&o.valkey, "valkey", "", "server binary of Valkey 9 or later, for the workload valkey")
	f.StringVar(&o.baseline, "baseline", "", "codis binary of another version, with which journal-cost, steady-proxies and app-* compare")
	f.StringVar(&o.bullmq, "bullmq", "", "directory whose node_modules has BullMQ, for the workload scripts-bullmq")
	f.StringVar(&o.only, "only", "", "comma list of workloads or their prefixes, see --list")
	f.StringVar(&o.proxies, "proxies", "direct,twemproxy,haproxy,constant,codis", "comma list of what to measure")
	f.StringVar(&o.codis, "codis", "", "codis binary; built from the current directory when empty")
	f.StringVar(&o.redisServer, "redis-server", "redis-server", "redis-server binary")
	f.StringVar(&o.nutcracker, "nutcracker", "nutcracker", "twemproxy binary")
	f.BoolVar(&o.markdown, "markdown", false, "print Markdown tables")
	f.BoolVar(&o.list, "list", false, "list the workloads")
	f.StringVar(&o.pprofOut, "pprof-out", "", "directory for one CPU profile of codis a workload; costs codis some speed")
	f.IntVar(&o.constantPort, "serve-constant", 0, "internal: run the constant-reply server on this port")
	f.IntVar(&o.constantSize, "constant-size", 64, "internal: value size of the constant-reply server")
	if err := f.Parse(args); err != nil {
		return o, err
	}
	if o.rounds < 1 || o.requests < 1000 || o.clients < 1 || o.rate < 1 || o.keys < 1 {
		return o, errors.New("--rounds, --clients, --rate and --keys must be at least 1, --requests at least 1000")
	}
	for _, p := range o.proxyList() {
		if !slices.Contains([]string{direct, twemproxy, haproxy, constant, codis}, p) {
			return o, fmt.Errorf("--proxies: no such proxy %q", p)
		}
	}
	return o, nil
}

func (o options) proxyList() []string { return strings.Split(o.proxies, ",") }

// wants reports whether --only selects a workload, by its name or a prefix.
func (o options) wants(name string) bool {
	return o.only == "" || slices.ContainsFunc(strings.Split(o.only, ","), func(p string) bool {
		return strings.HasPrefix(name, p)
	})
}

func main() { lab.Main("bench", run) }

func run(ctx context.Context, args []string) error {
	o, err := parseFlags(args)
	if err != nil {
		return err
	}
	if o.constantPort > 0 {
		return serveConstant(o.constantPort, o.constantSize)
	}
	if o.list {
		for _, w := range workloads(o) {
			fmt.Printf("%-12s %s\n", w.name, w.title)
		}
		fmt.Printf("%-12s %s\n", idleName, idleTitle(o.idle))
		fmt.Printf("%-12s %s\n", batchingName, batchingTitle)
		fmt.Printf("%-12s %s\n", fairnessName, fairnessTitle)
		fmt.Printf("%-12s %s\n", hotName, hotTitle)
		fmt.Printf("%-12s %s\n", lightName, lightTitle)
		fmt.Printf("%-12s %s\n", valkeyName, valkeyTitle)
		for _, w := range scriptWorkloads(o) {
			fmt.Printf("%-12s %s\n", w.name, w.title)
		}
		for _, w := range controlWorkloads {
			fmt.Printf("%-12s %s\n", w.name(), w.title())
		}
		for _, w := range siteWorkloads {
			fmt.Printf("%-12s %s\n", w.name, w.title)
		}
		for _, w := range stackWorkloads {
			fmt.Printf("%-12s %s\n", w.name, w.title)
		}
		return nil
	}
	// Debian installs nutcracker in a directory that is only on root's PATH.
	os.Setenv("PATH", os.Getenv("PATH")+":/usr/local/sbin:/usr/sbin")
	if err := lab.RaiseFileLimit(); err != nil {
		return err
	}
	l, err := lab.New("bench")
	if err != nil {
		return err
	}
	defer l.Close(false)
	b := bench{options: o, lab: l}
	if err := b.start(ctx); err != nil {
		return err
	}
	r := report{machine: describeMachine(ctx, b)}
	if o.wants(idleName) {
		if err := b.measureIdle(ctx, &r); err != nil {
			return fmt.Errorf("%s: %w", idleName, err)
		}
	}
	for _, w := range workloads(o) {
		if o.wants(w.name) {
			if err := b.measure(ctx, w, &r); err != nil {
				return fmt.Errorf("%s: %w", w.name, err)
			}
		}
	}
	if o.wants(batchingName) && slices.Contains(o.proxyList(), codis) {
		if err := b.measureBatching(ctx, &r); err != nil {
			return fmt.Errorf("%s: %w", batchingName, err)
		}
	}
	if err := b.measureScripts(ctx, &r); err != nil {
		return err
	}
	if o.wants(fairnessName) {
		if err := b.measureFairness(ctx, &r); err != nil {
			return fmt.Errorf("%s: %w", fairnessName, err)
		}
	}
	if o.wants(hotName) {
		if err := b.measureHot(ctx, &r); err != nil {
			return fmt.Errorf("%s: %w", hotName, err)
		}
	}
	if o.wants(lightName) {
		if err := b.measureLight(ctx, &r); err != nil {
			return fmt.Errorf("%s: %w", lightName, err)
		}
	}
	for _, t := range b.targets {
		if rss, err := residentBytes(t.pid()); err == nil && t.name == codis && !t.tls && len(r.rows) > 0 {
			r.addControl("after the workloads", "codis RSS MB", rss/(1<<20), 50)
		}
	}
	for _, w := range controlWorkloads {
		if o.wants(w.name()) && slices.Contains(o.proxyList(), codis) {
			if err := b.measureControl(ctx, w, &r); err != nil {
				return fmt.Errorf("%s: %w", w.name(), err)
			}
		}
	}
	for _, w := range siteWorkloads {
		if o.wants(w.name) && slices.Contains(o.proxyList(), codis) {
			if err := b.measureSites(ctx, w, &r); err != nil {
				return fmt.Errorf("%s: %w", w.name, err)
			}
		}
	}
	for _, w := range stackWorkloads {
		if o.wants(w.name) && slices.Contains(o.proxyList(), codis) {
			if err := b.measureStacks(ctx, w, &r); err != nil {
				return fmt.Errorf("%s: %w", w.name, err)
			}
		}
	}
	if o.wants(valkeyName) && slices.Contains(o.proxyList(), codis) {
		if err := b.measureValkey(ctx, &r); err != nil {
			return fmt.Errorf("%s: %w", valkeyName, err)
		}
	}
	return r.write(os.Stdout, o.markdown)
}

// profilePath returns the file for the CPU profile of a workload.
func (o options) profilePath(workload string) string {
	return filepath.Join(o.pprofOut, workload+".pprof")
}
