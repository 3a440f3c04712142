package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"codis/admin/demo"
	"codis/router/resp/resptest"
	"codis/testdata/lab"
	"codis/testdata/lab/ledger"
	"codis/testdata/lab/link"
)

const roundTrip = 80 * time.Millisecond

// siteWorkload measures a cluster with three nodes at each of two sites, and three managed groups.
type siteWorkload struct {
	name, title string
	// linked sends all traffic through the proxies of a link.Link, which would dominate a throughput measurement.
	linked  bool
	measure func(*siteBench, context.Context) error
}

var siteWorkloads = []siteWorkload{
	{"sites-cost", "two sites, SET 64 B, pipeline 16", false, (*siteBench).measureCost},
	{"sites-link", "two sites, 80 ms round trip", true, (*siteBench).measureLink},
}

type siteBench struct {
	*bench
	*link.Cluster
	link *link.Link
	// add adds a result. A goal of 0 means none.
	add func(measure string, value, goal float64)
}

// withManagedLab runs work in a new lab, and stops the managed servers that it leaves.
func (b *bench) withManagedLab(ctx context.Context, name string, work func(*lab.Lab) error) (err error) {
	l, err := lab.New(name)
	if err != nil {
		return err
	}
	defer l.Close(false)
	if err := b.build(ctx); err != nil {
		return err
	}
	janitor := demo.Janitor{Codis: b.codis, Dir: l.Dir}
	if err := janitor.Start(); err != nil {
		return err
	}
	defer func() { l.Stop(); err = errors.Join(err, janitor.Close()) }()
	return work(l)
}

func (b *bench) measureSites(ctx context.Context, w siteWorkload, r *report) error {
	s := &siteBench{bench: b, add: func(measure string, value, goal float64) { r.addControl(w.title, measure, value, goal) }}
	if w.linked {
		s.link = link.New()
		defer s.link.Close()
	}
	return b.withManagedLab(ctx, w.name, func(l *lab.Lab) (err error) {
		ctx, cancel := context.WithTimeout(ctx, time.Duration(2+b.rounds)*time.Minute)
		defer cancel()
		if s.Cluster, err = link.StartCluster(ctx, l, link.ClusterSpec{Codis: b.codis, RedisServer: b.redisServer, Groups: 3, Link: s.link}); err != nil {
			return err
		}
		return w.measure(s, ctx)
	})
}

// run runs a codis command on a node of a site, and returns once its work is done.
func (s *siteBench) run(ctx context.Context, site link.Site, args ...string) error {
	_, err := site.Nodes[0].Command(ctx, append(args, "--addr", site.Nodes[0].Addr)...)
	return err
}

// await polls until a condition holds.
func await(ctx context.Context, condition func(context.Context) error) error {
	for {
		if err := condition(ctx); err == nil || !lab.Sleep(ctx, 200*time.Millisecond) {
			return err
		}
	}
}

// measureCost alternates between a cluster with and without standby replicas. Those compete for the same cores, so it also
// measures the CPU time of the primary site alone.
func (s *siteBench) measureCost(ctx context.Context) error {
	w := workload{test: "set", requests: 5 * s.requests, keys: 10_000, size: 64, pipeline: 16}
	samples := map[string][]sample{}
	for range s.rounds {
		for _, standby := range []string{"none", s.Standby.Name} {
			settled := s.Protected
			if standby == "none" {
				settled = s.Redundant
			}
			if err := s.run(ctx, s.Primary, "site", "standby", standby); err != nil {
				return err
			}
			lab.Sleep(ctx, 2*time.Second) // lets the leader plan the change, so that the old layout does not count as settled
			if err := await(ctx, settled); err != nil {
				return err
			}
			result, err := s.loadCluster(ctx, w, s.Primary.Nodes)
			if err != nil {
				return err
			}
			samples[standby] = append(samples[standby], result)
		}
	}
	with, without := medians(samples[s.Standby.Name]), medians(samples["none"])
	s.add("ops/s without a standby", without.ops, 0)
	s.add("ops/s, with / without", with.ops/without.ops, 0)
	s.add("primary site's CPU per op, with / without", with.cpu/without.cpu, 0)
	return nil
}

func (s *siteBench) measureLink(ctx context.Context) error {
	if err := errors.Join(s.run(ctx, s.Primary, "site", "standby", s.Standby.Name), await(ctx, s.Protected)); err != nil {
		return err
	}
	fast, err := s.cutoverPause(ctx)
	if err != nil {
		return err
	}
	s.link.Delay(roundTrip)
	slow, err := s.cutoverPause(ctx)
	if err != nil {
		return err
	}
	s.add("cutover pause without the delay, ms", fast, 0)
	s.add("cutover pause, ms", slow, fast+2*float64(roundTrip.Milliseconds()))
	if err := s.measureLag(ctx); err != nil {
		return err
	}
	var planned, pauses, forced []float64
	for range s.rounds {
		seen, err := s.during(ctx, probes(64, 448, 576, 960), func() error { return s.run(ctx, s.Primary, "site", "promote", s.Standby.Name) })
		if s.Swap(); err != nil {
			return err
		}
		planned, pauses = append(planned, seen.took.Seconds()), append(pauses, seen.pause)
		if err := await(ctx, s.Protected); err != nil {
			return err
		}
	}
	s.add("planned promotion, s", lab.Median(planned), 0)
	s.add("its longest pause, ms", lab.Median(pauses), 0)
	for range s.rounds {
		took, err := s.loseSite(ctx)
		if err != nil {
			return err
		}
		forced = append(forced, took.Seconds())
	}
	s.add("forced promotion until all slots are served, s", lab.Median(forced), 15)
	return nil
}

// probes returns a load in which one client writes to each slot every 2 ms.
func probes(slots ...int) ledger.Load {
	var keys []string
	for _, slot := range slots {
		keys = append(keys, "probe{"+resptest.Tag(slot)+"}")
	}
	return ledger.Load{Clients: len(keys), Interval: 2 * time.Millisecond, Command: func(client, _ int) []string { return []string{"INCR", keys[client]} }}
}

// observation is what clients saw during some work.
type observation struct {
	took time.Duration
	// pause is the longest time between two replies to one client, in ms.
	pause  float64
	writes int
}

// during runs a load at the primary site while work runs. A client error is an error.
func (s *siteBench) during(ctx context.Context, load ledger.Load, work func() error) (seen observation, err error) {
	var (
		l       ledger.Ledger
		clients sync.WaitGroup
	)
	load.Addrs, load.Timeout = s.Primary.Addrs, 10*time.Second
	loading, stop := context.WithCancel(ctx)
	clients.Go(func() { l.Run(loading, load) })
	began := time.Now()
	err = work()
	seen.took = time.Since(began)
	stop()
	clients.Wait()
	for _, p := range l.Progress() {
		seen.pause, seen.writes = max(seen.pause, p.LongestGap.Seconds()*1000), seen.writes+p.Acknowledged
	}
	return seen, errors.Join(append(l.TakeFailures(), err)...)
}

// cutoverPause moves three slots back and forth, and returns the median of each migration's longest pause, in ms.
func (s *siteBench) cutoverPause(ctx context.Context) (float64, error) {
	var pauses []float64
	for i := range 2 * s.rounds {
		seen, err := s.during(ctx, probes(0, 1, 2), func() error {
			job, err := query(ctx, s.Primary.Nodes[0].Addr, "CODIS.MIGRATE", "0", "2", strconv.Itoa(2+i%2))
			if err != nil {
				return err
			}
			status, err := query(ctx, s.Primary.Nodes[0].Addr, "CODIS.JOB", job.Text(), "WAIT", "20")
			if state := lab.Fields(status)["state"]; err == nil && state != "done" {
				err = fmt.Errorf("job %s is %s", job.Text(), state)
			}
			return err
		})
		if err != nil {
			return 0, err
		}
		pauses = append(pauses, seen.pause)
	}
	return lab.Median(pauses), nil
}

// measureLag samples the lag that a standby node reports under a write load.
func (s *siteBench) measureLag(ctx context.Context) error {
	var lags []float64
	load := ledger.Load{Clients: 12, Depth: 16, Interval: 10 * time.Millisecond, Command: func(_, i int) []string { return []string{"INCR", fmt.Sprint("key:", i%10_000)} }}
	seen, err := s.during(ctx, load, func() error {
		for len(lags) < 100 && lab.Sleep(ctx, 100*time.Millisecond) {
			site, err := s.Standby.Status(ctx, s.Standby.Nodes[0])
			if err != nil || site.LagSeconds == nil {
				return errors.Join(errors.New("the lag is unknown"), err)
			}
			lags = append(lags, *site.LagSeconds)
		}
		return ctx.Err()
	})
	if err == nil {
		s.add("writes/s while the lag is sampled", float64(seen.writes)/seen.took.Seconds(), 0)
		s.add("reported lag, median, s", lab.Median(lags), 0)
		s.add("reported lag, maximum, s", slices.Max(lags), 0)
	}
	return err
}

// loseSite powers the primary site off behind a link that drops everything, and times the forced promotion. It then restores the site.
func (s *siteBench) loseSite(ctx context.Context) (time.Duration, error) {
	heal := s.link.Stall()
	if err := lab.PowerOff(s.Primary.Nodes...); err != nil {
		return 0, err
	}
	s.Swap()
	began := time.Now()
	if err := errors.Join(s.run(ctx, s.Primary, "site", "promote", s.Primary.Name, "--force"), demo.WaitServed(ctx, s.Primary.Addrs())); err != nil {
		return 0, err
	}
	took := time.Since(began)
	heal()
	for _, n := range s.Standby.Nodes {
		if err := n.Start(ctx); err != nil {
			return 0, err
		}
	}
	return took, await(ctx, s.Protected)
}
