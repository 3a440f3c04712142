// Package trial runs a cluster of real processes under a recorded load, while slots move
// and faults hit every part. Then it checks whether a promise was broken: an acknowledged
// write is lost, a deleted key is back, a key is on two groups, or a read was stale or
// torn. The chaos program and a short test of package main call it.
package trial

import (
	"context"
	"fmt"
	"io"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"codis/raftstore/topology"
	"codis/testdata/lab"
)

const adminTimeout = 5 * time.Second

// Options are the options of a trial.
type Options struct {
	// Seed decides the plan of faults and moves, and what clients do. The timing depends on
	// the machine.
	Seed     uint64
	Duration time.Duration
	// Faults are the names of faults that may happen, or prefixes of them. Empty means all,
	// and "none" means none.
	Faults []string
	// Nodes, Groups and Clients are how many there are.
	Nodes, Groups, Clients int
	// Rate is operations a second of all clients together.
	Rate int
	// Keys is how many keys there are that never change.
	Keys int
	// Slots is the largest number of slots that one job moves.
	Slots int
	// Loops is how many event loops each node has.
	Loops int
	// Lease is the lease of the nodes.
	Lease time.Duration
	// Replicas is how many replicas each group has.
	Replicas int
	// Failover says whether a replica is promoted when its master fails.
	Failover bool
	// SwitchEvery is about how often there is a planned switchover; 0 for never.
	SwitchEvery time.Duration
	// RuleEvery is the time between changes of co-location rules; 0 for none.
	RuleEvery time.Duration
	// Durability is how many replicas must have a write before it is acknowledged.
	Durability int
	// JobPatience is how long a job may take, faults included.
	JobPatience time.Duration
	// Codis and RedisServer are the programs; an empty Codis is built.
	Codis, RedisServer string
	// Keep keeps the directory with the logs even when nothing was found.
	Keep bool
	// Out gets the events and findings as they come.
	Out io.Writer
}

// DefaultOptions returns the options for a run of one minute.
func DefaultOptions() Options {
	return Options{Seed: 1, Duration: time.Minute, Nodes: 3, Groups: 3, Clients: 24, Rate: 3000, Keys: 20_000, Slots: 120, Loops: 1,
		Replicas: 1, Failover: true, SwitchEvery: 4 * time.Second, RuleEvery: 3 * time.Second, Lease: 2 * time.Second, JobPatience: 2 * time.Minute, RedisServer: "redis-server", Out: io.Discard}
}

// Validate returns an error for options that are invalid.
func (o Options) Validate() error {
	if o.Duration <= 0 || o.Lease < 500*time.Millisecond || o.Rate < 1 || o.Keys < 10 || o.Slots < 1 || o.Slots >= 512 {
		return fmt.Errorf("duration and rate must be above 0, the lease at least 500ms, keys at least 10, slots from 1 to 511")
	}
	if o.Nodes < 1 || o.Groups < 2 || o.Clients < 3 || o.Replicas < 1 || o.Durability < 0 || o.Durability > o.Replicas {
		return fmt.Errorf("there must be a node, two groups with a replica and three clients at least, and as many replicas as a write waits for")
	}
	if slices.Equal(o.Faults, []string{"none"}) {
		return nil
	}
	return checkFaults(o.Faults)
}

// faults returns the faults that may happen, in the order of allFaults.
func (o Options) faults() []string {
	if len(o.Faults) == 0 {
		return slices.Clone(allFaults)
	}
	var list []string
	for _, f := range allFaults {
		if slices.ContainsFunc(o.Faults, func(w string) bool { return strings.HasPrefix(f, w) }) {
			list = append(list, f)
		}
	}
	return list
}

// downAfter is short for a quick failover, but long enough for answers of a loaded
// machine.
func (o Options) downAfter() time.Duration { return time.Second }

// settings returns settings with which the cluster notices faults within a short run.
// They also make some of the objects and strings count as big keys.
func (o Options) settings() map[string]string {
	failover := "no"
	if o.Failover {
		failover = "yes"
	}
	return map[string]string{"lease": o.Lease.String(), "lease-renew": (o.Lease / 5).String(), "backend-timeout": "2s", "backend-dial-timeout": "500ms",
		"migrate-big-elements": "5", "migrate-big-bytes": "600",
		"failover": failover, "failover-interval": "0", "down-after": o.downAfter().String(), "busy-after": o.downAfter().String(),
		"durability-replicas": strconv.Itoa(o.Durability), "durability-timeout": "500ms",
		"hot-key-cache": "1mb", "hot-key-reads": strconv.Itoa(o.hotKeyReads())}
}

// clientTimeout is longer than a node may take for any answer.
func (o Options) clientTimeout() time.Duration { return 6 * time.Second }

// trial is one run.
type trial struct {
	opt   Options
	rec   *recorder
	site  *site
	load  *load
	moves moves
	watch *watch
	taps  map[*member]*tap

	pausesMu sync.Mutex
	pauses   []int64 // of switchovers, as the cluster reports them

	// These are known only at the end.
	promotions []promotion
	losses     losses
	placement  *topology.Placement
}

// Run runs a trial to its end. An error means that the trial could not be run. What it
// has found is in the report.
func Run(ctx context.Context, o Options) (report *Report, err error) {
	if err := o.Validate(); err != nil {
		return nil, err
	}
	if runtime.GOOS != "linux" {
		return nil, fmt.Errorf("it needs Linux: links are told apart by way of /proc")
	}
	if err := lab.RaiseFileLimit(); err != nil {
		return nil, err
	}
	l, err := lab.New("chaos")
	if err != nil {
		return nil, err
	}
	t := &trial{opt: o, rec: newRecorder(o.Out), watch: newWatch(), losses: newLosses()}
	keep := true // unless nothing is found
	defer func() {
		l.Close(keep)
		if t.site != nil {
			t.site.close()
		}
	}()
	if t.opt.Codis == "" {
		if t.opt.Codis, err = l.BuildCodis(ctx); err != nil {
			return nil, err
		}
	}
	t.site, err = newSite(ctx, t.opt, l)
	if err != nil {
		return nil, fmt.Errorf("start the cluster (logs are in %s): %w", l.Dir, err)
	}
	t.taps = map[*member]*tap{}
	for _, g := range t.site.groups {
		for _, m := range g.servers {
			t.taps[m] = &tap{m: m}
		}
	}
	t.load = newLoad(t.rec, o, t.site.addrs())
	t.moves.current = slices.Repeat([]move{{from: 1, to: 2}}, movers)
	if err := t.load.fill(ctx); err != nil {
		return nil, err
	}
	t.settle(ctx) // the replicas must have everything before the first fault
	t.storm(ctx)
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	t.promotions = t.watch.promotions(t.site)
	t.audit(ctx)
	t.checkRegisters(l.Dir)
	if err := t.checkObjects(ctx); err != nil {
		return nil, err
	}
	t.checkMissed()
	t.checkPopular()
	t.checkLedger(t.lostParts())
	t.checkLosses()
	report = t.report(l.Dir)
	keep = o.Keep || len(report.Findings) > 0
	return report, nil
}

// storm runs load, moves and faults for the time in the options. Then it lets the last
// jobs end without faults, still under load.
func (t *trial) storm(ctx context.Context) {
	loading, stopLoad := context.WithCancel(ctx)
	defer stopLoad()
	storming, cancel := context.WithTimeout(ctx, t.opt.Duration)
	defer cancel()
	var clients, rest, watching sync.WaitGroup
	watchable, stopWatch := context.WithCancel(ctx)
	defer stopWatch()
	watching.Go(func() { t.watch.run(watchable, t) })
	for i := range t.opt.Clients {
		clients.Go(func() { t.load.run(loading, i) })
	}
	clients.Go(func() { t.load.writePopular(loading) })
	for node := range t.load.nodes {
		clients.Go(func() { t.load.readPopular(loading, node) })
	}
	for i := range movers {
		rest.Go(func() { t.runMoves(storming, i) })
	}
	for lane := range lanes {
		plan := newPlan(t.opt, lane)
		rest.Go(func() { t.runFaults(storming, plan) })
	}
	rest.Go(func() { t.runSwitchovers(storming) })
	rest.Go(func() { t.runRules(storming) })
	rest.Wait()
	t.rec.event("the faults are over")
	t.settle(ctx)
	t.checkCaches(ctx)
	stopLoad()
	clients.Wait()
	stopWatch()
	watching.Wait()
	for _, p := range t.taps {
		p.reading.Wait()
	}
}
