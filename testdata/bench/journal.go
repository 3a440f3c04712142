package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"codis/admin"
	"codis/admin/demo"
	"codis/router/resp"
	"codis/testdata/lab"
)

var journalShape = demo.Shape{Nodes: 3, Groups: 2, Replicas: 1}

// start starts the nodes of a cluster. It also creates the groups if scale is set.
func (j *stackBench) start(ctx context.Context, binary string, scale bool) (nodes []*lab.Node, err error) {
	var addrs []string
	j.clusters++
	for i := range journalShape.Nodes {
		port, err := lab.FreeRange(10)
		if err != nil {
			return nil, err
		}
		spec := lab.NodeSpec{ID: fmt.Sprintf("c%dn%d", j.clusters, i+1), Path: binary, Port: port,
			More: []string{"--loops", "1", "--servers", "3", "--server-port", strconv.Itoa(port + 3), "--redis-server", j.redisServer}}
		if i > 0 {
			spec.Join = addrs[0]
		}
		n, err := j.lab.StartNode(ctx, spec)
		if err != nil {
			return nil, err
		}
		nodes, addrs = append(nodes, n), append(addrs, n.Addr)
	}
	if err = demo.WaitVoters(ctx, addrs); err == nil && scale {
		err = demo.Scale(ctx, addrs[0], journalShape)
	}
	return nodes, err
}

// clusterCPU returns the CPU time of some nodes and their servers.
func clusterCPU(ctx context.Context, nodes []*lab.Node) (total time.Duration, err error) {
	var f admin.Fleet
	err = demo.Query(ctx, nodes[0].Addr, &f, "CODIS.SERVERS")
	count := func(pid int) {
		used, failed := lab.CPUTime(pid)
		total, err = total+used, errors.Join(err, failed)
	}
	for _, n := range nodes {
		count(n.PID())
		for _, m := range f.Machines {
			for _, server := range m.Servers {
				if m.Node == n.ID && server.PID != nil {
					count(*server.PID)
				}
			}
		}
	}
	return total, err
}

// loadCluster runs a workload through the first node. Its CPU time is that of all the nodes and their servers.
func (b *bench) loadCluster(ctx context.Context, w workload, nodes []*lab.Node) (sample, error) {
	before, errBefore := clusterCPU(ctx, nodes)
	result, err := b.benchmark(ctx, w, target{port: nodes[0].Port})
	after, errAfter := clusterCPU(ctx, nodes)
	result.cpu = float64((after - before).Microseconds()) / float64(w.requests)
	return result, errors.Join(errBefore, err, errAfter)
}

// measureCost alternates between this version and --baseline, if that is set. Each round causes at least one AOF rewrite.
func (j *stackBench) measureCost(ctx context.Context) error {
	w := workload{test: "set", requests: 10 * j.requests, keys: 100_000, size: 64, pipeline: 16}
	var clusters [][]*lab.Node
	for _, binary := range []string{j.codis, j.baseline} {
		if binary != "" {
			nodes, err := j.start(ctx, binary, true)
			if clusters = append(clusters, nodes); err != nil {
				return err
			}
		}
	}
	samples := make([][]sample, len(clusters))
	for round := range j.rounds {
		for i := range clusters {
			i = (i + round) % len(clusters)
			result, err := j.loadCluster(ctx, w, clusters[i])
			if samples[i] = append(samples[i], result); err != nil {
				return err
			}
		}
	}
	now := medians(samples[0])
	if j.add("CPU us/op of all nodes and servers", now.cpu, 0); j.baseline != "" {
		j.add("CPU per op / baseline", now.cpu/medians(samples[1]).cpu, 1.03)
		j.add("ops/s / baseline", now.ops/medians(samples[1]).ops, 0)
	}
	return nil
}

// measureRewind compares a rewind with the restore of a backup of the same keys onto new nodes.
func (j *stackBench) measureRewind(ctx context.Context) error {
	var rewinds, restores []float64
	timed := func(times *[]float64, n *lab.Node, args ...string) error {
		began := time.Now()
		_, err := n.Command(ctx, append(args, "--addr", n.Addr)...)
		*times = append(*times, time.Since(began).Seconds())
		if size, failed := query(ctx, n.Addr, "DBSIZE"); err != nil || failed != nil || size.Int != int64(j.keys) {
			return errors.Join(fmt.Errorf("%d keys after codis %s", size.Int, args[0]), err, failed)
		}
		return nil
	}
	dir := filepath.Join(j.lab.Dir, "backup")
	for range j.rounds {
		nodes, err := j.start(ctx, j.codis, true)
		if err != nil {
			return err
		}
		at, err := j.fillAndFlush(ctx, nodes[0], dir)
		if err == nil {
			err = errors.Join(timed(&rewinds, nodes[0], "rewind", "--yes", "--to", at), lab.PowerOff(nodes...))
		}
		if err == nil {
			nodes, err = j.start(ctx, j.codis, false)
		}
		if err == nil {
			err = errors.Join(timed(&restores, nodes[0], "restore", dir), lab.PowerOff(nodes...), os.RemoveAll(dir))
		}
		if err != nil {
			return err
		}
	}
	j.add(fmt.Sprintf("rewind of %d keys, s", j.keys), lab.Median(rewinds), 0)
	j.add("restore, s", lab.Median(restores), 0)
	j.add("rewind / restore", lab.Median(rewinds)/lab.Median(restores), 2)
	return nil
}

// fillAndFlush writes the keys, backs them up and flushes them. It returns a time before the flush.
func (j *stackBench) fillAndFlush(ctx context.Context, n *lab.Node, dir string) (at string, err error) {
	c, err := resp.Dial(ctx, resp.ClientOptions{Addr: n.Addr, Timeout: time.Minute})
	if err != nil {
		return "", err
	}
	defer c.Close()
	for i := 0; i < j.keys && err == nil; {
		var commands [][]string
		for ; i < j.keys && len(commands) < 1000; i++ {
			commands = append(commands, []string{"SET", fmt.Sprint("key:", i), fmt.Sprintf("%0100d", i)})
		}
		_, err = c.Pipeline(ctx, commands...)
	}
	if err == nil {
		_, err = n.Command(ctx, "backup", dir, "--addr", n.Addr)
	}
	if err != nil {
		return "", err
	}
	const tolerance = 2 * time.Second // of a rewind
	lab.Sleep(ctx, tolerance)
	at = time.Now().Format(time.RFC3339Nano)
	lab.Sleep(ctx, tolerance)
	_, err = c.Do(ctx, "FLUSHALL", "ASYNC")
	return at, err
}
