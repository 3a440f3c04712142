package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"

	"codis/admin/demo"
)

// These workloads resemble applications, which rarely saturate a proxy, and send more than GET.

func randomKey() string { return keyName(rand.IntN(10_000)) }

func get(int, int) [][]string { return [][]string{{"GET", randomKey()}} }

// getOrSet makes every fifth operation a SET of 100 B.
func getOrSet(client, i int) [][]string {
	if i%5 == 0 {
		return [][]string{{"SET", randomKey(), strings.Repeat("0", 100)}}
	}
	return get(client, i)
}

func (j *stackBench) measureProxies(ctx context.Context) error {
	shape := demo.Shape{Nodes: 3, Groups: 3}
	return j.measureSteady(ctx, j.rate, append([]*stack{{name: twemproxy, shape: shape}}, j.versions(shape)...))
}

// measureManaged separates the cost of replicas and the AOF from that of managing the servers.
func (j *stackBench) measureManaged(ctx context.Context) error {
	bare, durable := demo.Shape{Nodes: 3, Groups: 3}, demo.Shape{Nodes: 3, Groups: 3, Replicas: 1}
	return j.measureSteady(ctx, 5*j.rate, []*stack{
		{name: twemproxy, shape: bare},
		{name: codis, binary: j.codis, shape: bare},
		{name: "twemproxy, replicas and AOF", shape: durable},
		{name: "codis, replicas and AOF", binary: j.codis, shape: durable},
		{name: "codis, managed", binary: j.codis, shape: durable, managed: true},
	})
}

func (j *stackBench) measureSteady(ctx context.Context, rate int, stacks []*stack) error {
	results, err := j.compare(ctx, stacks, steadyLoop(48, rate, getOrSet))
	for i, got := range results {
		j.add(stacks[i].name+": p50 us", 1000*got[0].p50, 0)
		j.add(stacks[i].name+": p99 us", 1000*got[0].p99, 0)
		j.add(stacks[i].name+": CPU / twemproxy", got[0].cpu/results[0][0].cpu, 0)
	}
	return err
}

func (j *stackBench) measureLimiter(ctx context.Context) error {
	return j.compareWithGet(ctx, 1.3, func(int, int) [][]string {
		key := "limit:" + randomKey()
		return [][]string{{"MULTI"}, {"INCR", key}, {"EXPIRE", key, "60"}, {"EXEC"}}
	})
}

func (j *stackBench) measureQueue(ctx context.Context) error {
	return j.compareWithGet(ctx, 1.5, func(client, _ int) [][]string {
		if client%10 == 0 {
			return [][]string{{"LPUSH", []string{"critical", "default", "low"}[rand.IntN(3)], "job"}}
		}
		return [][]string{{"BRPOP", "critical", "default", "low", "2"}}
	})
}

// compareWithGet reports a node's CPU time per operation, relative to a GET. Fewer clients, such as the producers of a queue, share fewer writes.
func (j *stackBench) compareWithGet(ctx context.Context, goal float64, next script) error {
	stacks := append([]*stack{{name: direct, shape: demo.Shape{Groups: 1}}}, j.versions(demo.Shape{Nodes: 1, Groups: 3})...)
	results, err := j.compare(ctx, stacks, closedLoop(j.clients, j.requests/4, get), closedLoop(j.clients, j.requests/4, next),
		closedLoop(max(j.clients/10, 1), j.requests/10, get))
	for i := 1; i < len(results); i++ {
		j.add(stacks[i].name+": node CPU / GET", results[i][1].cpu/results[i][0].cpu, goal)
		j.add(stacks[i].name+": node CPU / GET from a tenth of the clients", results[i][1].cpu/results[i][2].cpu, 0)
		j.add(stacks[i].name+": server CPU / plain server", results[i][1].serverCPU/results[0][1].serverCPU, 0)
		j.add(stacks[i].name+": p99 ms", results[i][1].p99, 0)
		j.add(stacks[i].name+": throughput / plain server", results[i][1].ops/results[0][1].ops, 0)
	}
	return err
}

func (j *stackBench) measureResults(ctx context.Context) error {
	stacks := append(j.versions(demo.Shape{Nodes: 1, Groups: 3}), j.versions(demo.Shape{Nodes: 1, Groups: 16})...)
	next := func(client, i int) [][]string {
		return [][]string{{[]string{"SUBSCRIBE", "UNSUBSCRIBE"}[i%2], fmt.Sprint("result:", client, ":", i/2)}}
	}
	results, err := j.compare(ctx, stacks, closedLoop(j.clients, j.requests/10, next), closedLoop(1, j.requests/100, next))
	for i, got := range results {
		for k, clients := range []int{j.clients, 1} {
			j.add(fmt.Sprintf("%s, %d groups, %d clients: server CPU per pair, us", stacks[i].name, stacks[i].shape.Groups, clients), 2*got[k].serverCPU, 0)
		}
	}
	return err
}
