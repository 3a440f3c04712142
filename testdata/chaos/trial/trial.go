// Package trial runs a cluster of real processes under a recorded load, while slots migrate and faults hit nodes, servers and
// links. It then checks for lost acknowledged writes, resurrected keys, keys in more than one group, and stale or torn reads.
package trial

import (
	"context"
	"errors"
	"fmt"
	"io"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"codis/raftstore/topology"
	"codis/testdata/chaos/driver"
	"codis/testdata/lab"
)

const adminTimeout = 5 * time.Second

// Options configure a trial.
type Options struct {
	driver.Options
	Duration time.Duration
	// Faults lists the names or name prefixes of the faults to inject. Empty means all faults, and "none" disables them.
	Faults []string
	// Nodes, Groups and Clients are the sizes of the cluster and of the load.
	Nodes, Groups, Clients int
	// Rate is the total number of operations per second.
	Rate int
	// Keys is the number of static keys.
	Keys int
	// Slots is the maximum number of slots per migration job.
	Slots int
	// Loops is the number of event loops per node.
	Loops int
	// Lease is the value of the lease setting.
	Lease time.Duration
	// Replicas is the number of replicas per group.
	Replicas int
	// Failover enables automatic failover.
	Failover bool
	// SwitchEvery is the mean interval between switchovers, or 0 for none.
	SwitchEvery time.Duration
	// RuleEvery is the time between changes of co-location rules; 0 for none.
	RuleEvery time.Duration
	// Durability is the number of replicas that must have a write before it is acknowledged.
	Durability int
	// JobTimeout is the maximum duration of a job, including faults.
	JobTimeout time.Duration
}

// DefaultOptions returns the options for a run of one minute.
func DefaultOptions() Options {
	return Options{Options: driver.Options{Seed: 1, RedisServer: "redis-server", Out: io.Discard},
		Duration: time.Minute, Nodes: 3, Groups: 3, Clients: 24, Rate: 3000, Keys: 20_000, Slots: 120, Loops: 1,
		Replicas: 1, Failover: true, SwitchEvery: 4 * time.Second, RuleEvery: 3 * time.Second, Lease: 2 * time.Second, JobTimeout: 2 * time.Minute}
}

// Validate returns an error if the options are invalid.
func (o Options) Validate() error {
	if o.Duration <= 0 || o.Lease < 500*time.Millisecond || o.Rate < 1 || o.Keys < 10 || o.Slots < 1 || o.Slots >= 512 {
		return fmt.Errorf("duration and rate must be above 0, the lease at least 500ms, keys at least 10, slots from 1 to 511")
	}
	if o.Nodes < 1 || o.Groups < 2 || o.Clients < 3 || o.Replicas < 1 || o.Durability < 0 || o.Durability > o.Replicas {
		return fmt.Errorf("a trial needs at least one node, two groups, three clients, and one replica or as many as durability requires")
	}
	if slices.Equal(o.Faults, []string{"none"}) {
		return nil
	}
	return checkFaults(o.Faults)
}

// faults returns the selected faults, in the order of allFaults.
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

// downAfter returns the down-after setting. It is short enough for quick failovers, but tolerates a loaded machine.
func (o Options) downAfter() time.Duration { return time.Second }

// settings returns cluster settings that detect faults quickly enough for a short run. They also make some objects and strings
// count as big keys.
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

// clientTimeout returns a timeout that exceeds the longest legitimate wait for a reply.
func (o Options) clientTimeout() time.Duration { return 6 * time.Second }

// trial holds the state of one run.
type trial struct {
	opt   Options
	rec   *recorder
	site  *site
	load  *load
	moves moves
	watch *watch
	taps  map[*member]*tap

	pausesMu sync.Mutex
	pauses   []int64 // switchover pauses as reported by the cluster

	// The following fields are set after the faults have stopped.
	promotions []promotion
	losses     losses
	placement  *topology.Placement
}

// Scenario returns the scenario "trial". The driver's options replace the embedded ones.
func (o Options) Scenario() driver.Scenario {
	with := func(common driver.Options) Options {
		o := o
		o.Options = common
		return o
	}
	return driver.Scenario{
		Name: "trial",
		Plan: func(common driver.Options) string { return strings.Join(with(common).Plan(), "\n") },
		Play: func(ctx context.Context, l *lab.Lab, common driver.Options) (driver.Report, error) {
			return play(ctx, l, with(common))
		},
	}
}

func play(ctx context.Context, l *lab.Lab, o Options) (report driver.Report, err error) {
	if err := o.Validate(); err != nil {
		return report, err
	}
	if runtime.GOOS != "linux" {
		return report, errors.New("a trial needs Linux, because it identifies links through /proc")
	}
	t := &trial{opt: o, rec: newRecorder(o.Out), watch: newWatch(), losses: newLosses()}
	t.site, err = newSite(ctx, o, l)
	defer t.site.close()
	if err != nil {
		return report, fmt.Errorf("start the cluster: %w", err)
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
		return report, err
	}
	t.settle(ctx) // the replicas must have everything before the first fault
	quiet := t.storm(ctx)
	if err := ctx.Err(); err != nil {
		return report, err
	}
	t.promotions = t.watch.promotions(t.site)
	final, err := t.site.layout(ctx)
	if !quiet {
		err = errors.New("the cluster did not settle")
	}
	if err == nil {
		err = t.audit(ctx, final)
	}
	if err != nil {
		return t.inconclusive(err), nil
	}
	t.checkRegisters(l.Dir)
	if err := t.checkObjects(ctx); err != nil {
		return report, err
	}
	t.checkMissed()
	t.checkPopular()
	t.checkLedger(t.lostParts())
	t.checkLosses()
	return t.report(), nil
}

// storm runs the load, migrations and faults for the configured duration. It then keeps the load running until the cluster has
// settled, and reports whether it has.
func (t *trial) storm(ctx context.Context) (quiet bool) {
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
	for track := range tracks {
		plan := newPlan(t.opt, track)
		rest.Go(func() { t.runFaults(storming, plan) })
	}
	rest.Go(func() { t.runSwitchovers(storming) })
	rest.Go(func() { t.runRules(storming) })
	rest.Wait()
	t.rec.event("the faults are over")
	quiet = t.settle(ctx)
	t.checkCaches(ctx)
	stopLoad()
	clients.Wait()
	stopWatch()
	watching.Wait()
	for _, p := range t.taps {
		p.reading.Wait()
	}
	return quiet
}
