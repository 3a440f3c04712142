package main

import (
	"context"
	"errors"
	"slices"
	"time"

	"codis/router/resp"
	"codis/testdata/lab"
)

const (
	fairnessName  = "fairness"
	fairnessTitle = "GET beside a pipeline of 16,000 slow commands"
	slowCommands  = 16_000
)

// measureFairness measures how long one client waits while another pipelines BITCOUNT of a large string, and that pipeline's throughput.
func (b *bench) measureFairness(ctx context.Context, r *report) error {
	targets := slices.DeleteFunc(slices.Clone(b.targets), func(t target) bool { return t.tls || t.name == constant })
	waits, rates := map[string][]time.Duration{}, map[string][]float64{}
	for range b.rounds {
		for _, t := range targets {
			some, took, err := besideSlowPipeline(ctx, t.addr())
			if err != nil {
				return err
			}
			waits[t.name], rates[t.name] = append(waits[t.name], some...), append(rates[t.name], slowCommands/took.Seconds())
		}
	}
	for _, t := range targets {
		r.addControl(fairnessTitle, t.name+" p50 ms", milliseconds(lab.Percentile(waits[t.name], 0.5)), 0)
		r.addControl(fairnessTitle, t.name+" p99 ms", milliseconds(lab.Percentile(waits[t.name], 0.99)), 0)
		r.addControl(fairnessTitle, t.name+" slow commands/s", lab.Median(rates[t.name]), 0)
	}
	return nil
}

// besideSlowPipeline returns the latencies of the other client, and the duration of the pipeline. The keys share a hash tag, and so a server.
func besideSlowPipeline(ctx context.Context, addr string) (waits []time.Duration, took time.Duration, err error) {
	var clients [2]*resp.Client
	for i := range clients {
		if clients[i], err = resp.Dial(ctx, resp.ClientOptions{Addr: addr, Timeout: time.Minute}); err != nil {
			return nil, 0, err
		}
		defer clients[i].Close()
	}
	// A large SET would grow the server's query buffer, and with it the number of commands that it runs at a time.
	if _, err := clients[0].Do(ctx, "SETRANGE", "{f}bits", "500000", "x"); err != nil {
		return nil, 0, err
	}
	done := make(chan error, 1)
	go func() {
		began := time.Now()
		replies, err := clients[0].Pipeline(ctx, slices.Repeat([][]string{{"BITCOUNT", "{f}bits"}}, slowCommands)...)
		if took = time.Since(began); err == nil {
			err = replies[slowCommands-1].Err()
		}
		done <- err
	}()
	for lab.Sleep(ctx, 5*time.Millisecond) && len(done) == 0 && err == nil {
		began := time.Now()
		_, err = clients[1].Do(ctx, "GET", "{f}small")
		waits = append(waits, time.Since(began))
	}
	err = errors.Join(err, <-done)
	return waits, took, err
}
