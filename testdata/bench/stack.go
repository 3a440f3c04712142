package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"

	"codis/admin/demo"
	"codis/testdata/lab"
)

// stackWorkload compares stacks that it starts itself.
type stackWorkload struct {
	name, title string
	measure     func(*stackBench, context.Context) error
}

var stackWorkloads = []stackWorkload{
	{"steady-proxies", "open loop over three proxies", (*stackBench).measureProxies},
	{"steady-managed", "open loop at five times the rate, with and without persistence", (*stackBench).measureManaged},
	{"app-limiter", "MULTI, INCR, EXPIRE, EXEC in one write", (*stackBench).measureLimiter},
	{"app-queue", "5 producers, and 45 workers in BRPOP on three lists", (*stackBench).measureQueue},
	{"app-results", "SUBSCRIBE and UNSUBSCRIBE of a fresh channel", (*stackBench).measureResults},
	{"journal-cost", "managed servers, SET 64 B, pipeline 16", (*stackBench).measureCost},
	{"journal-rewind", "undoing a FLUSHALL of 100 B strings", (*stackBench).measureRewind},
}

// stackBench is the state of one stackWorkload.
type stackBench struct {
	*bench
	lab      *lab.Lab
	clusters int
	add      func(measure string, value, goal float64)
}

func (b *bench) measureStacks(ctx context.Context, w stackWorkload, r *report) error {
	return b.withManagedLab(ctx, w.name, func(l *lab.Lab) error {
		return w.measure(&stackBench{bench: b, lab: l, add: func(measure string, value, goal float64) { r.addControl(w.title, measure, value, goal) }}, ctx)
	})
}

// stack is a set of proxies with their servers.
type stack struct {
	name string
	// binary is the path of codis, or empty for twemproxy. A shape without nodes is a plain server.
	binary string
	// Servers with replicas also have an AOF.
	shape   demo.Shape
	managed bool

	addrs []string
	// proxies and masters are process IDs. masters is empty for managed servers.
	proxies, masters []int
}

// versions returns a stack for codis, and one for --baseline if that is set.
func (j *stackBench) versions(shape demo.Shape) []*stack {
	all := []*stack{{name: codis, binary: j.codis, shape: shape}}
	if j.baseline != "" {
		all = append(all, &stack{name: "baseline", binary: j.baseline, shape: shape})
	}
	return all
}

func (j *stackBench) startStack(ctx context.Context, s *stack) (err error) {
	var nodes []*lab.Node
	defer func() {
		for _, n := range nodes {
			s.addrs, s.proxies = append(s.addrs, n.Addr), append(s.proxies, n.PID())
		}
	}()
	if s.managed {
		if nodes, err = j.start(ctx, s.binary, false); err != nil {
			return err
		}
		return demo.Scale(ctx, nodes[0].Addr, s.shape)
	}
	j.clusters++
	groups, masters := make([][]string, s.shape.Groups), []string(nil)
	for i := range groups {
		spec := lab.RedisSpec{Path: j.redisServer}
		if s.shape.Replicas > 0 {
			spec.More = []string{"--appendonly", "yes", "--repl-diskless-sync-delay", "0"}
		}
		for k := range 1 + s.shape.Replicas {
			spec.Name = fmt.Sprintf("stack %d group %d server %d", j.clusters, i+1, k+1)
			server, err := j.lab.StartRedis(ctx, spec)
			if err != nil {
				return err
			}
			if groups[i] = append(groups[i], server.Addr); k == 0 {
				masters, s.masters = append(masters, server.Addr), append(s.masters, server.PID())
				spec.More = append(spec.More, "--replicaof", "127.0.0.1", strconv.Itoa(server.Port))
			}
		}
	}
	switch {
	case s.shape.Nodes == 0:
		s.addrs, s.proxies = masters, s.masters
	case s.binary != "":
		spec := lab.NodeSpec{ID: fmt.Sprintf("c%dn", j.clusters), Path: s.binary, More: []string{"--loops", strconv.Itoa(j.loops)}}
		nodes, err = j.lab.StartCluster(ctx, spec, s.shape.Nodes, lab.Groups(groups...))
	default:
		for range s.shape.Nodes {
			t, err := j.launchTwemproxy(ctx, j.lab, masters)
			if err != nil {
				return err
			}
			s.addrs, s.proxies = append(s.addrs, t.addr()), append(s.proxies, t.pid())
		}
	}
	return err
}

// stackLoad runs a number of operations against a stack.
type stackLoad struct {
	operations int
	run        func(ctx context.Context, addrs []string) (sample, error)
}

// compare starts the stacks, and returns the medians by stack and load. The stacks alternate, after one round for warming up.
func (j *stackBench) compare(ctx context.Context, stacks []*stack, loads ...stackLoad) ([][]sample, error) {
	for _, s := range stacks {
		if err := j.startStack(ctx, s); err != nil {
			return nil, fmt.Errorf("%s: %w", s.name, err)
		}
	}
	rounds := map[[2]int][]sample{}
	for turn := range (1 + j.rounds) * len(stacks) {
		i := (turn + turn/len(stacks)) % len(stacks)
		for k, load := range loads {
			got, err := stacks[i].measure(ctx, load)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", stacks[i].name, err)
			}
			rounds[[2]int{i, k}] = append(rounds[[2]int{i, k}], got)
			fmt.Fprintf(os.Stderr, "%-9s load %d  %8.0f ops/s  %6.2f us CPU/op  p50 %.3f ms  p99 %.3f ms\n", stacks[i].name, k+1, got.ops, got.cpu, got.p50, got.p99)
		}
	}
	results := make([][]sample, len(stacks))
	for i := range stacks {
		for k := range loads {
			results[i] = append(results[i], medians(rounds[[2]int{i, k}][1:]))
		}
	}
	return results, nil
}

func (s *stack) measure(ctx context.Context, load stackLoad) (got sample, err error) {
	micros := func(pids []int) float64 {
		used, failed := totalCPU(pids)
		err = errors.Join(err, failed)
		return float64(used.Microseconds()) / float64(load.operations)
	}
	proxies, masters := micros(s.proxies), micros(s.masters)
	got, failed := load.run(ctx, s.addrs)
	got.cpu, got.serverCPU = micros(s.proxies)-proxies, micros(s.masters)-masters
	return got, errors.Join(err, failed)
}
