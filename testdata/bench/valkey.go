package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"time"

	"github.com/redis/go-redis/v9/logging"

	"codis/testdata/lab"
)

const (
	valkeyName  = "valkey"
	valkeyTitle = "Codis and Valkey's cluster mode at rest, resharding and failing over (needs --valkey)"
	// phaseWindow is the same for both systems, because percentiles depend on the share of the window that an operation takes.
	phaseWindow = 8 * time.Second
	warmUp      = 2 * time.Second
)

// phase is a window of load, at whose start an operation begins.
type phase struct {
	name      string
	operation func(*deployment, context.Context) error
	// sixths is each master's share of the keys afterwards.
	sixths [shards]int
}

var phases = []phase{
	{"at rest", func(*deployment, context.Context) error { return nil }, [shards]int{2, 2, 2}},
	{"resharding", func(d *deployment, ctx context.Context) error { return d.migrate(ctx) }, [shards]int{1, 3, 2}},
	{"failover", (*deployment).failOver, [shards]int{1, 3, 2}},
}

// phaseResult holds the measurements of one phase in one round.
type phaseResult struct {
	loopResult
	cpuPercent float64
	operation  time.Duration
}

// measureValkey compares Codis with Valkey's cluster mode. The systems alternate, and each round starts new processes.
func (b *bench) measureValkey(ctx context.Context, r *report) error {
	if b.valkey == "" {
		fmt.Fprintln(os.Stderr, "skipping the comparison with Valkey's cluster mode: pass --valkey")
		return nil
	}
	if err := b.build(ctx); err != nil {
		return err
	}
	logging.Disable() // go-redis logs every refused connection
	systems := []system{{"Codis", b.deployCodis}, {"Valkey", b.deployValkey}}
	rounds := map[[2]string][]phaseResult{}
	for range b.rounds {
		for _, s := range systems {
			results, err := b.runPhases(ctx, s)
			if err != nil {
				return fmt.Errorf("%s: %w", s.name, err)
			}
			for i, p := range phases {
				row := [2]string{p.name, s.name}
				rounds[row] = append(rounds[row], results[i])
				fmt.Fprintln(os.Stderr, row, phaseCells(results[i:i+1]))
			}
		}
	}
	r.machine = append(r.machine, fmt.Sprintf("cluster comparison: %d keys, %d requests/s, %s", b.keys, b.rate, lab.Version(ctx, b.valkey, "--version")))
	r.valkey = lab.Table{{"phase", "system", "p50 ms", "p99 ms", "p99.9 ms", "max ms", "CPU %", "operation s", "retried", "failed", "lag p50 ms", "lag p99 ms"}}
	for _, p := range phases {
		for _, s := range systems {
			row := [2]string{p.name, s.name}
			r.valkey = append(r.valkey, append(row[:], phaseCells(rounds[row])...))
		}
	}
	return nil
}

// phaseCells formats the medians of the rounds. It sums the retries and failures, which a median could hide.
func phaseCells(rounds []phaseResult) []string {
	median := func(format string, of func(phaseResult) float64) string {
		var values []float64
		for _, r := range rounds {
			values = append(values, of(r))
		}
		return fmt.Sprintf(format, lab.Median(values))
	}
	latency := func(share float64) string {
		return median("%.3f", func(r phaseResult) float64 { return milliseconds(lab.Percentile(r.latencies, share)) })
	}
	lag := func(share float64) string {
		return median("%.3f", func(r phaseResult) float64 { return milliseconds(lab.Percentile(r.lags, share)) })
	}
	retried, failed := 0, 0
	for _, r := range rounds {
		retried, failed = retried+r.retried, failed+r.failed
	}
	return []string{latency(0.5), latency(0.99), latency(0.999), latency(1),
		median("%.1f", func(r phaseResult) float64 { return r.cpuPercent }),
		median("%.2f", func(r phaseResult) float64 { return r.operation.Seconds() }),
		fmt.Sprint(retried), fmt.Sprint(failed), lag(0.5), lag(0.99)}
}

// system is one side of the comparison.
type system struct {
	name   string
	deploy func(context.Context, *lab.Lab, *deployment) error
}

// runPhases deploys a system and returns one result for each of phases.
func (b *bench) runPhases(ctx context.Context, s system) (results []phaseResult, err error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()
	l, err := lab.New(valkeyName)
	if err != nil {
		return nil, err
	}
	defer l.Close(false)
	var d deployment
	if err := s.deploy(ctx, l, &d); err != nil {
		return nil, err
	}
	for _, c := range d.clients {
		defer c.Close()
	}
	if err := d.fill(ctx, b.keys); err != nil {
		return nil, err
	}
	timer, err := newPreciseTimer()
	if err != nil {
		return nil, err
	}
	defer timer.Close()
	// The client's other threads and its garbage collector would compete with the system for every core.
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	defer debug.SetGCPercent(debug.SetGCPercent(-1))
	loop := openLoop{rate: b.rate, sleep: timer.sleep, attempt: d.attempt}
	if _, err := loop.run(ctx, func(offset time.Duration) bool { return offset < warmUp }); err != nil {
		return nil, err
	}
	for _, p := range phases {
		result, err := p.measure(ctx, &d, loop)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", p.name, err)
		}
		results = append(results, result)
	}
	return results, nil
}

// measure runs the load for phaseWindow, or until a second after the operation if that is later.
func (p phase) measure(ctx context.Context, d *deployment, loop openLoop) (r phaseResult, err error) {
	runtime.GC()
	before, err := d.cpu()
	if err != nil {
		return r, err
	}
	start := time.Now()
	done := make(chan error, 1)
	go func() {
		err := p.operation(d, ctx)
		r.operation = time.Since(start)
		lab.Sleep(ctx, time.Second) // a fork's CPU time counts only after the server has reaped it
		done <- err
	}()
	r.loopResult, err = loop.run(ctx, func(offset time.Duration) bool { return offset < phaseWindow || len(done) == 0 })
	if err := errors.Join(err, <-done); err != nil {
		return r, err
	}
	after, err := d.cpu()
	r.cpuPercent = 100 * float64(after-before) / float64(time.Since(start))
	return r, errors.Join(err, d.checkKeys(ctx, p.sixths))
}
