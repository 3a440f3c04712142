package main

import (
	"context"
	"fmt"

	"codis/testdata/lab"
)

const (
	batchingName  = "batching"
	batchingTitle = "server CPU per GET 64 B, without pipelining"
)

// measureBatching compares the CPU time of one server when clients connect to it directly and through a node. The node sends the
// requests of many clients in one write, which saves system calls on the server.
func (b *bench) measureBatching(ctx context.Context, r *report) error {
	if err := b.build(ctx); err != nil {
		return err
	}
	server, err := b.lab.StartRedis(ctx, lab.RedisSpec{Name: "redis-server behind one node", Path: b.redisServer})
	if err != nil {
		return err
	}
	spec := lab.NodeSpec{ID: batchingName, Path: b.codis, More: []string{"--loops", fmt.Sprint(b.loops)}}
	nodes, err := b.lab.StartCluster(ctx, spec, 1, lab.Groups([]string{server.Addr}))
	if err != nil {
		return err
	}
	// Both routes measure the server's process.
	routes := []target{{name: direct, port: server.Port, proc: server.Process}, {name: codis, port: nodes[0].Port, proc: server.Process}}
	w := workload{name: batchingName, test: "get", requests: b.requests, keys: 10_000, size: 64, pipeline: 1}
	samples, err := b.sampleRounds(ctx, w, routes)
	if err != nil {
		return err
	}
	directly, throughNode := medians(samples[direct]).cpu, medians(samples[codis]).cpu
	r.addControl(batchingTitle, "direct, us", directly, 0)
	r.addControl(batchingTitle, "through a node, us", throughNode, 0)
	r.addControl(batchingTitle, "through a node / direct", throughNode/directly, 0)
	return nil
}
