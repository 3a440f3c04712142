package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"codis/router/resp"
	"codis/testdata/lab"
)

const (
	hotName  = "hot"
	hotTitle = "GET of one key of 100 B, with hot-key-cache"
	hotNodes = 3
	hotSize  = 100 // value size in bytes
	// maxSeen is the highest acceptable percentage of reads that reach the server. minOfLimit is the lowest acceptable ratio of a
	// node's pipelined reads per core to those of the constant server.
	maxSeen, minOfLimit = 1.0, 0.8
)

// hotRoute is a way of reading the hot key: directly from the server, or through nodes among which the client connections are
// divided.
type hotRoute struct {
	name    string
	targets []target
}

// hotResult holds the median results for one route and pipeline depth.
type hotResult struct {
	route    string
	pipeline int
	sample
}

// measureHot measures all connections reading the same key.
func (b *bench) measureHot(ctx context.Context, r *report) error {
	server, routes, err := b.startHot(ctx)
	if err != nil {
		return err
	}
	for _, pipeline := range []int{1, 16} {
		samples := make([][]sample, len(routes))
		for round := range b.rounds {
			for i := range routes {
				i = (i + round) % len(routes)
				s, err := b.readHot(ctx, server, routes[i].targets, pipeline)
				if err != nil {
					return fmt.Errorf("%s: %w", routes[i].name, err)
				}
				samples[i] = append(samples[i], s)
				fmt.Fprintf(os.Stderr, "%-8s round %d  %-9s  %8.0f ops/s  %6.2f us CPU/op  pipeline %d, %.3f %% at the server\n",
					hotName, round+1, routes[i].name, s.ops, s.cpu, pipeline, 100*s.seen)
			}
		}
		for i, route := range routes {
			r.hot = append(r.hot, hotResult{route.name, pipeline, medians(samples[i])})
		}
	}
	return b.profile(ctx, hotWorkload(b.requests, 16), routes[2].targets[0])
}

func hotWorkload(requests, pipeline int) workload {
	return workload{name: hotName, test: "get", requests: requests, keys: 1, size: hotSize, pipeline: pipeline}
}

// startHot starts a dedicated server and nodes with the hot-key cache enabled.
func (b *bench) startHot(ctx context.Context) (server string, routes []hotRoute, err error) {
	if err := b.build(ctx); err != nil {
		return "", nil, err
	}
	redis, err := b.lab.StartRedis(ctx, lab.RedisSpec{Name: "redis-server of the hot key", Path: b.redisServer})
	if err != nil {
		return "", nil, err
	}
	spec := lab.NodeSpec{ID: "hot", Path: b.codis, More: []string{"--loops", fmt.Sprint(b.loops), "--pprof"}}
	cluster, err := b.lab.StartCluster(ctx, spec, hotNodes, lab.Groups([]string{redis.Addr}))
	if err != nil {
		return "", nil, err
	}
	var nodes []target
	for _, n := range cluster {
		nodes = append(nodes, target{name: codis, port: n.Port, proc: n.Process, http: n.HTTP})
	}
	if _, err := query(ctx, cluster[0].Addr, "CODIS.CONFIG", "SET", "hot-key-cache", "64mb"); err != nil {
		return "", nil, err
	}
	at := target{name: direct, port: redis.Port, proc: redis.Process}
	if out, err := b.redisBenchmark(ctx, at, hotWorkload(b.requests, 1).fill()...).CombinedOutput(); err != nil {
		return "", nil, fmt.Errorf("fill: %w: %s", err, out)
	}
	limit, err := b.startConstant(ctx, hotSize)
	if err != nil {
		return "", nil, err
	}
	return redis.Addr, []hotRoute{{direct, []target{at}}, {constant, []target{limit}}, {"one node", nodes[:1]}, {fmt.Sprintf("%d nodes", hotNodes), nodes}}, nil
}

// readHot runs one round across the targets, after a warm-up of a tenth as many requests that makes the key hot.
func (b *bench) readHot(ctx context.Context, server string, targets []target, pipeline int) (sum sample, err error) {
	requests := b.requests * min(pipeline, 5) / len(targets)
	if _, err := b.loadAll(ctx, targets, hotWorkload(requests/10, pipeline)); err != nil {
		return sum, err
	}
	before, err := gets(ctx, server)
	if err != nil {
		return sum, err
	}
	sum, err = b.loadAll(ctx, targets, hotWorkload(requests, pipeline))
	after, counted := gets(ctx, server)
	sum.seen = float64(after-before) / float64(requests*len(targets))
	return sum, errors.Join(err, counted)
}

// loadAll loads the targets concurrently, dividing the connections among them.
func (b *bench) loadAll(ctx context.Context, targets []target, w workload) (sum sample, err error) {
	part := *b
	part.clients = max(b.clients/len(targets), 1)
	samples, errs := make([]sample, len(targets)), make([]error, len(targets))
	var wg sync.WaitGroup
	for i, t := range targets {
		wg.Go(func() { samples[i], errs[i] = part.round(ctx, w, t) })
	}
	wg.Wait()
	for _, s := range samples {
		sum.ops += s.ops
		sum.cpu += s.cpu / float64(len(targets))
		sum.p99 = max(sum.p99, s.p99)
	}
	return sum, errors.Join(errs...)
}

// gets returns the number of GET commands that a server has executed.
func gets(ctx context.Context, addr string) (calls int, err error) {
	info, err := query(ctx, addr, "INFO", "commandstats")
	if err == nil {
		if get, found := resp.ParseInfo(info.Text())["cmdstat_get"]; found {
			_, err = fmt.Sscanf(get, "calls=%d,", &calls)
		}
	}
	return calls, err
}

// hotTable compares a node's throughput per core with that of Redis and of the constant server.
func (r *report) hotTable() lab.Table {
	t := lab.Table{{hotTitle, "through", "ops/s", "CPU us/op", "p99 ms", "ops for each core / direct", "/ constant", "at the server", "goal"}}
	var server, limit sample
	for _, h := range r.hot {
		line := []string{"pipeline " + fmt.Sprint(h.pipeline), h.route, fmt.Sprintf("%.0f", h.ops), fmt.Sprintf("%.2f", h.cpu), fmt.Sprintf("%.3f", h.p99), "", "", "", ""}
		switch h.route {
		case direct:
			server = h.sample
		case constant:
			limit = h.sample
			line[5] = ratio(server.cpu, h.cpu)
		default:
			goals := []string{"% at the server " + lab.Verdict(100*h.seen, "<=", maxSeen)}
			if h.pipeline > 1 {
				goals = append(goals, "for each core / constant "+lab.Verdict(limit.cpu/h.cpu, ">=", minOfLimit))
			}
			line[5], line[6], line[7], line[8] = ratio(server.cpu, h.cpu), ratio(limit.cpu, h.cpu), fmt.Sprintf("%.3f %%", 100*h.seen), strings.Join(goals, ", ")
		}
		t = append(t, line)
	}
	return t
}

// query sends one command on a new connection.
func query(ctx context.Context, addr string, args ...string) (resp.Reply, error) {
	return lab.Do(ctx, addr, 10*time.Second, args...)
}
