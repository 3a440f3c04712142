package main

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"time"

	"codis/testdata/lab"
)

const (
	// scriptGoal is the highest acceptable ratio of the servers' CPU time to that of a plain server.
	scriptGoal = 1.25

	limiter = "local key, limit = KEYS[1], tonumber(ARGV[1]) local n = redis.call('incr', key) " +
		"if n == 1 then redis.call('expire', key, 60) end return {n <= limit and 1 or 0, redis.call('ttl', key)}"
	hashes = "for i = 1, 30 do redis.call('hset', KEYS[1] .. ':' .. i, 'field', ARGV[1]) end"
	// opaqueHashes builds the same keys in a way that the analysis does not follow.
	opaqueHashes = "for i = 1, 30 do redis.call('hset', table.concat({KEYS[1], i}, ':'), 'field', ARGV[1]) end"
)

//go:embed bullmq.mjs
var bullMQ string

// scriptWorkloads returns the workloads that measure the cost of script-keys check. The one without a command runs BullMQ.
func scriptWorkloads(o options) []workload {
	call := func(name, title string, share int, command, code string) workload {
		return workload{name: "scripts-" + name, title: title + ", pipeline 16", requests: o.requests / share, keys: 1000, size: 1, pipeline: 16,
			command: []string{command, code, "1", "{user:__rand_int__}", "100"}}
	}
	return []workload{
		call("eval", "rate limiter by EVAL", 1, "EVAL", limiter),
		call("fcall", "rate limiter by FCALL", 1, "FCALL", "limiter"),
		call("hset", "30 HSETs on computed keys", 8, "EVAL", hashes),
		call("fenced", "30 HSETs in the fence", 8, "EVAL", opaqueHashes),
		// This comes last, because the job for its rule makes the servers keep a replication backlog.
		{name: "scripts-bullmq", title: "BullMQ job", requests: o.requests * 3 / 40},
	}
}

// measureScripts compares the CPU time of three groups behind a node with that of one plain server.
func (b *bench) measureScripts(ctx context.Context, r *report) error {
	wanted := slices.DeleteFunc(scriptWorkloads(b.options), func(w workload) bool { return !b.wants(w.name) })
	if len(wanted) == 0 || !slices.Contains(b.proxyList(), codis) {
		return nil
	}
	routes, pids, err := b.startScriptTargets(ctx)
	if err != nil {
		return err
	}
	for _, w := range wanted {
		var samples [3][]sample // plain, checked and unchecked
		for turn := range 3 * b.rounds {
			variant := (turn + turn/3) % 3
			i := min(variant, 1)
			if _, err := lab.Do(ctx, routes[1].addr(), time.Minute, "CODIS.CONFIG", "SET", "script-keys", []string{"check", "check", "allow"}[variant]); err != nil {
				return err
			}
			before, failed := totalCPU(pids[i])
			err := b.runScripts(ctx, w, routes[i])
			after, failedAgain := totalCPU(pids[i])
			if err = errors.Join(err, failed, failedAgain); err != nil {
				return fmt.Errorf("%s: %s: %w", w.name, routes[i].name, err)
			}
			samples[variant] = append(samples[variant], sample{cpu: float64((after - before).Microseconds()) / float64(w.requests)})
		}
		plain, checked := medians(samples[0]).cpu, medians(samples[1]).cpu
		r.addControl(w.title, "plain server CPU, us", plain, 0)
		r.addControl(w.title, "servers behind a node / plain", checked/plain, scriptGoal)
		r.addControl(w.title, "the same with script-keys allow", medians(samples[2]).cpu/plain, 0)
	}
	return nil
}

// startScriptTargets returns a plain server and a node, and the processes of the servers behind each.
func (b *bench) startScriptTargets(ctx context.Context) (routes []target, pids [2][]int, _ error) {
	var groups [][]string
	for i := range 4 {
		server, err := b.lab.StartRedis(ctx, lab.RedisSpec{Name: fmt.Sprint("redis-server for scripts ", i), Path: b.redisServer})
		if err != nil {
			return nil, pids, err
		}
		t := target{name: direct, port: server.Port, proc: server.Process}
		routes, groups, pids[min(i, 1)] = append(routes, t), append(groups, []string{server.Addr}), append(pids[min(i, 1)], t.pid())
	}
	nodes, err := b.lab.StartCluster(ctx, lab.NodeSpec{ID: "scripts", Path: b.codis, More: []string{"--loops", fmt.Sprint(b.loops)}}, 1, lab.Groups(groups[1:]...))
	if err != nil {
		return nil, pids, err
	}
	routes = []target{routes[0], {name: codis, port: nodes[0].Port}}
	for _, t := range routes {
		if _, err := lab.Do(ctx, t.addr(), time.Minute, "FUNCTION", "LOAD", "#!lua name=bench\nredis.register_function('limiter', function(KEYS, ARGV) "+limiter+" end)"); err != nil {
			return nil, pids, err
		}
	}
	return routes, pids, nil
}

func (b *bench) runScripts(ctx context.Context, w workload, t target) error {
	cmd := b.redisBenchmark(ctx, t, w.load(b.clients)...)
	if w.command == nil {
		cmd = exec.CommandContext(ctx, "node", "--input-type=module", "--eval", bullMQ)
		cmd.Dir, cmd.Env = b.bullmq, append(os.Environ(), fmt.Sprint("PORT=", t.port), fmt.Sprint("JOBS=", w.requests))
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}

func totalCPU(pids []int) (sum time.Duration, _ error) {
	for _, pid := range pids {
		used, err := lab.CPUTime(pid)
		if err != nil {
			return 0, err
		}
		sum += used
	}
	return sum, nil
}
