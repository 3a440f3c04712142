package main

import (
	"bytes"
	"context"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strconv"
	"time"

	"codis/testdata/lab"
)

// sample is the result of one round of a workload against one target.
type sample struct {
	ops       float64 // operations per second
	cpu       float64 // CPU time of the target process per operation, in microseconds
	p50, p99  float64 // milliseconds
	rss       float64 // bytes, at the end of the round
	serverCPU float64 // like cpu, for the masters of a stack
	seen      float64 // fraction of reads that reached the server (hot-key workload only)
}

// measure runs a workload against every target that supports it.
func (b *bench) measure(ctx context.Context, w workload, r *report) error {
	targets := slices.DeleteFunc(slices.Clone(b.targets), func(t target) bool { return !w.supports(t) })
	samples, err := b.sampleRounds(ctx, w, targets)
	if err != nil {
		return err
	}
	r.add(w, samples)
	if i := slices.IndexFunc(targets, func(t target) bool { return t.name == codis }); i >= 0 && w.exchange == nil {
		return b.profile(ctx, w, targets[i])
	}
	return nil
}

// sampleRounds preloads the keys, runs all rounds of a workload, and returns the samples by target name. The order of the targets
// rotates each round, so that a brief disturbance does not always hit the same target.
func (b *bench) sampleRounds(ctx context.Context, w workload, targets []target) (map[string][]sample, error) {
	for _, t := range targets {
		if w.exchange != nil || t.name == constant {
			continue // no keys to preload
		}
		if out, err := b.redisBenchmark(ctx, t, w.fill()...).CombinedOutput(); err != nil {
			return nil, fmt.Errorf("fill through %s: %w: %s", t.name, err, out)
		}
	}
	samples := map[string][]sample{}
	for round := range b.rounds {
		for i := range targets {
			t := targets[(i+round)%len(targets)]
			s, err := b.round(ctx, w, t)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", t.name, err)
			}
			samples[t.name] = append(samples[t.name], s)
			fmt.Fprintf(os.Stderr, "%-8s round %d  %-9s  %8.0f ops/s  %6.2f us CPU/op  p99 %.3f ms\n",
				w.name, round+1, t.name, s.ops, s.cpu, s.p99)
		}
	}
	return samples, nil
}

func (b *bench) round(ctx context.Context, w workload, t target) (s sample, err error) {
	if w.besideLarge {
		end, failed := stream(ctx, t.addr())
		if failed != nil {
			return s, failed
		}
		defer func() { err = errors.Join(err, end()) }()
	}
	before, err := lab.CPUTime(t.pid())
	if err != nil {
		return s, err
	}
	if w.exchange != nil {
		s, err = w.exchange.run(ctx, t.addr(), w.requests)
	} else {
		s, err = b.benchmark(ctx, w, t)
	}
	if err != nil {
		return s, err
	}
	after, err := lab.CPUTime(t.pid())
	if err != nil {
		return s, err
	}
	s.cpu = float64((after - before).Nanoseconds()) / 1e3 / float64(w.requests)
	s.rss, err = residentBytes(t.pid())
	return s, err
}

// benchmark runs one round of redis-benchmark and parses the result.
func (b *bench) benchmark(ctx context.Context, w workload, t target) (sample, error) {
	cmd := b.redisBenchmark(ctx, t, w.load(b.clients)...)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return sample{}, fmt.Errorf("redis-benchmark: %w: %s", err, stderr.Bytes())
	}
	s, err := parseCSV(out)
	if err != nil {
		err = fmt.Errorf("redis-benchmark printed %q: %w", out, err)
	}
	return s, err
}

// parseCSV parses the output of redis-benchmark --csv: a header and one row.
func parseCSV(out []byte) (sample, error) {
	reader := csv.NewReader(bytes.NewReader(out))
	reader.LazyQuotes = true
	rows, err := reader.ReadAll()
	if err != nil {
		return sample{}, err
	}
	if len(rows) != 2 || len(rows[0]) != len(rows[1]) {
		return sample{}, fmt.Errorf("%d rows", len(rows))
	}
	var s sample
	for column, to := range map[string]*float64{"rps": &s.ops, "p50_latency_ms": &s.p50, "p99_latency_ms": &s.p99} {
		i := slices.Index(rows[0], column)
		if i < 0 {
			return sample{}, fmt.Errorf("no column %s", column)
		}
		if *to, err = strconv.ParseFloat(rows[1][i], 64); err != nil {
			return sample{}, err
		}
	}
	return s, nil
}

// profile saves a CPU profile of codis during an extra round, whose results are discarded.
func (b *bench) profile(ctx context.Context, w workload, t target) error {
	if b.pprofOut == "" {
		return nil
	}
	if err := os.MkdirAll(b.pprofOut, 0o755); err != nil {
		return err
	}
	const seconds = 5
	ctx, cancel := context.WithTimeout(ctx, (seconds+10)*time.Second)
	defer cancel()
	loading, stopLoad := context.WithCancel(ctx)
	defer stopLoad()
	cmd := b.redisBenchmark(loading, t, append([]string{"-l"}, w.load(b.clients)...)...)
	if err := cmd.Start(); err != nil {
		return err
	}
	err := download(ctx, fmt.Sprintf("http://%s/debug/pprof/profile?seconds=%d", t.http, seconds), b.profilePath(w.name))
	stopLoad()
	_ = cmd.Wait() // fails because the load was canceled
	return err
}

func download(ctx context.Context, url, path string) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("GET %s: %s", url, resp.Status)
	}
	file, err := os.Create(path)
	if err != nil {
		return err
	}
	if _, err := io.Copy(file, resp.Body); err != nil {
		file.Close()
		return err
	}
	return file.Close()
}
