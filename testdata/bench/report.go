package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"codis/testdata/lab"
)

// report collects the medians and prints them.
type report struct {
	machine   []string
	rows      []row
	idleTitle string
	idle      []idleResult
	hot       []hotResult
	control   lab.Table
	valkey    lab.Table
}

type row struct {
	workload workload
	medians  map[string]sample
}

// idleResult holds the memory per connection when idle (bytes) and when blocked in BRPOP (waiting), and the number of backend
// connections in the blocked case (atServers). Unmeasured values are 0.
type idleResult struct {
	name           string
	bytes, waiting float64
	atServers      int
}

// add records the medians of a workload's rounds for each target.
func (r *report) add(w workload, samples map[string][]sample) {
	row := row{workload: w, medians: map[string]sample{}}
	for name, list := range samples {
		row.medians[name] = medians(list)
	}
	r.rows = append(r.rows, row)
}

// medians returns the median of each field.
func medians(list []sample) sample {
	of := func(field func(sample) float64) float64 {
		values := make([]float64, len(list))
		for i, s := range list {
			values[i] = field(s)
		}
		return lab.Median(values)
	}
	return sample{
		ops:       of(func(s sample) float64 { return s.ops }),
		cpu:       of(func(s sample) float64 { return s.cpu }),
		p50:       of(func(s sample) float64 { return s.p50 }),
		p99:       of(func(s sample) float64 { return s.p99 }),
		rss:       of(func(s sample) float64 { return s.rss }),
		serverCPU: of(func(s sample) float64 { return s.serverCPU }),
		seen:      of(func(s sample) float64 { return s.seen }),
	}
}

// write prints the machine description and all non-empty tables.
func (r *report) write(out io.Writer, markdown bool) error {
	for _, line := range r.machine {
		fmt.Fprintln(out, line)
	}
	fmt.Fprintln(out)
	for _, t := range []lab.Table{r.medianTable(), r.ratioTable(), r.limitTable(), r.idleTable(), r.hotTable(), r.control, r.valkey} {
		if len(t) < 2 {
			continue
		}
		if err := t.Write(out, markdown); err != nil {
			return err
		}
		fmt.Fprintln(out)
	}
	return nil
}

func (r *report) medianTable() lab.Table {
	t := lab.Table{{"workload", "through", "ops/s", "CPU us/op", "p50 ms", "p99 ms", "RSS MB"}}
	for _, row := range r.rows {
		for _, name := range []string{direct, twemproxy, haproxy, constant, codis} {
			s, ok := row.medians[name]
			if !ok {
				continue
			}
			t = append(t, []string{row.workload.title, name, fmt.Sprintf("%.0f", s.ops), fmt.Sprintf("%.2f", s.cpu),
				fmt.Sprintf("%.3f", s.p50), fmt.Sprintf("%.3f", s.p99), fmt.Sprintf("%.1f", s.rss/(1<<20))})
		}
	}
	return t
}

// ratioTable compares codis with twemproxy, or with HAProxy for TLS workloads, and checks the ratios against the goals.
func (r *report) ratioTable() lab.Table {
	t := lab.Table{{"codis / the other proxy", "ops/s", "CPU/op", "p50", "p99", "goal"}}
	for _, row := range r.rows {
		a, okA := row.medians[codis]
		b, okB := row.medians[twemproxy]
		if row.workload.tls {
			b, okB = row.medians[haproxy]
		}
		if !okA || !okB {
			continue
		}
		t = append(t, []string{row.workload.title, ratio(a.ops, b.ops), ratio(a.cpu, b.cpu), ratio(a.p50, b.p50),
			ratio(a.p99, b.p99), row.workload.goal.verdict(a, b)})
	}
	return t
}

// limitTable compares codis with the constant server.
func (r *report) limitTable() lab.Table {
	t := lab.Table{{"codis / constant reply", "CPU/op", "goal"}}
	for _, row := range r.rows {
		a, okA := row.medians[codis]
		b, okB := row.medians[constant]
		if okA && okB {
			t = append(t, []string{row.workload.title, ratio(a.cpu, b.cpu), goal{maxCPU: row.workload.limit}.verdict(a, b)})
		}
	}
	return t
}

func ratio(a, b float64) string { return fmt.Sprintf("%.2f", a/b) }

// verdict lists each goal and whether it was met.
func (g goal) verdict(codis, other sample) string {
	var parts []string
	check := func(name string, limit, got float64, least bool) {
		if limit == 0 {
			return
		}
		sign, ok := "<=", got <= limit
		if least {
			sign, ok = ">=", got >= limit
		}
		result := "ok"
		if !ok {
			result = "MISSED"
		}
		parts = append(parts, fmt.Sprintf("%s %s %.2f %s", name, sign, limit, result))
	}
	check("CPU", g.maxCPU, codis.cpu/other.cpu, false)
	check("ops/s", g.minOps, codis.ops/other.ops, true)
	check("p99", g.maxP99, codis.p99/other.p99, false)
	return strings.Join(parts, ", ")
}

func (r *report) idleTable() lab.Table {
	t := lab.Table{{r.idleTitle, "bytes", "in BRPOP", "connections at the servers then"}}
	for _, i := range r.idle {
		line := []string{i.name, fmt.Sprintf("%.0f", i.bytes), "", ""}
		if i.waiting > 0 {
			line[2], line[3] = fmt.Sprintf("%.0f", i.waiting), fmt.Sprint(i.atServers)
		}
		t = append(t, line)
	}
	return t
}

// describeMachine describes the machine and the versions of the programs.
func describeMachine(ctx context.Context, b bench) []string {
	lines := []string{lab.DescribeMachine(ctx), lab.Version(ctx, b.redisServer, "--version")}
	if slices.Contains(b.proxyList(), twemproxy) {
		lines = append(lines, lab.Version(ctx, b.nutcracker, "--version"))
	}
	if slices.Contains(b.proxyList(), haproxy) {
		lines = append(lines, lab.Version(ctx, haproxy, "-v"))
	}
	if slices.Contains(b.proxyList(), codis) {
		lines = append(lines, lab.Version(ctx, b.codis, "version"))
	}
	return append(lines, fmt.Sprintf("%d connections, %d rounds, medians; codis with %d event loop(s)", b.clients, b.rounds, b.loops))
}
