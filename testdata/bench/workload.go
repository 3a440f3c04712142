package main

import "fmt"

// workload describes a load and the performance goal for it.
type workload struct {
	name  string
	title string
	// requests is the number of requests per round.
	requests int
	// keys is the number of keys, and size is the value size in bytes.
	keys, size int
	pipeline   int
	// test is a built-in test of redis-benchmark; command is used when it is empty.
	test    string
	command []string
	// resp3 makes redis-benchmark use RESP3, and exchange replaces redis-benchmark. twemproxy supports neither kind of workload and
	// is skipped.
	resp3    bool
	exchange *exchange
	goal     goal
	// besideLarge adds a client that reads 1 MB values in the background.
	besideLarge bool
	// limit is the highest acceptable ratio of CPU time to that of the constant server. If it is 0, that server is not measured.
	limit float64
	// tls makes clients use TLS. The goal is then relative to HAProxy.
	tls bool
}

// supports reports whether the workload can run against a target.
func (w workload) supports(t target) bool {
	return t.tls == w.tls && (t.name != constant || w.limit > 0) && (t.name != twemproxy || !w.resp3 && w.exchange == nil)
}

// goal bounds the ratios of codis to twemproxy; 0 means no goal.
type goal struct {
	maxCPU float64 // maximum ratio of CPU time per operation
	minOps float64 // minimum ratio of throughput
	maxP99 float64 // maximum ratio of 99th percentile latency
}

func workloads(o options) []workload {
	n := o.requests
	single := goal{maxCPU: 1.0, minOps: 1.0, maxP99: 1.1}
	pipelined := goal{maxCPU: 0.35, minOps: 2.0}
	multi := goal{maxCPU: 0.7}
	big := goal{minOps: 1.1, maxCPU: 0.8}
	mget := []string{"MGET"}
	for range 10 {
		mget = append(mget, "key:__rand_int__")
	}
	list := []workload{
		{name: "get-p1", title: "GET 64 B", test: "get", requests: n, keys: 10_000, size: 64, pipeline: 1, goal: single, limit: 1.15},
		{name: "set-p1", title: "SET 64 B", test: "set", requests: n, keys: 10_000, size: 64, pipeline: 1, goal: single, limit: 1.15},
		{name: "get-p16", title: "GET 64 B, pipeline 16", test: "get", requests: 5 * n, keys: 10_000, size: 64, pipeline: 16, goal: pipelined},
		{name: "set-p16", title: "SET 64 B, pipeline 16", test: "set", requests: 5 * n, keys: 10_000, size: 64, pipeline: 16, goal: pipelined},
		{name: "mget", title: "MGET 10 keys of 64 B", command: mget, requests: n / 2, keys: 10_000, size: 64, pipeline: 1, goal: multi},
		{name: "mset", title: "MSET 10 keys of 64 B", test: "mset", requests: n / 2, keys: 10_000, size: 64, pipeline: 1, goal: multi},
		{name: "get-1k", title: "GET 1 KB", test: "get", requests: n, keys: 10_000, size: 1 << 10, pipeline: 1, goal: big},
		{name: "set-1k", title: "SET 1 KB", test: "set", requests: n, keys: 10_000, size: 1 << 10, pipeline: 1, goal: big},
		{name: "get-64k", title: "GET 64 KB", test: "get", requests: n / 10, keys: 500, size: 64 << 10, pipeline: 1, goal: big},
		{name: "set-64k", title: "SET 64 KB", test: "set", requests: n / 10, keys: 500, size: 64 << 10, pipeline: 1, goal: big},
		{name: "get-1m", title: "GET 1 MB", test: "get", requests: n / 100, keys: 50, size: largeValue, pipeline: 1, goal: big},
		{name: "set-1m", title: "SET 1 MB", test: "set", requests: n / 100, keys: 50, size: largeValue, pipeline: 1, goal: big},
		{name: "beside-1m", title: "GET 64 B beside a stream of 1 MB values", test: "get", requests: n / 2, keys: 10_000, size: 64, pipeline: 1, besideLarge: true, goal: goal{maxP99: 1.0}},
		{name: "resp3-get", title: "GET 64 B in RESP3", test: "get", requests: n, keys: 10_000, size: 64, pipeline: 1, resp3: true},
		{name: "transaction", title: "MULTI, 5 commands, EXEC", requests: n / 4, exchange: &exchange{o.clients, transaction}},
		{name: "brpop", title: "BRPOP that is woken", requests: n / 20, exchange: &exchange{min(o.clients, 10), wake}},
		{name: "publish", title: fmt.Sprintf("PUBLISH to %d subscribers", subscribers), requests: n / 40, exchange: &exchange{1, publish}},
		{name: "tls-p1", title: "GET 64 B, TLS", test: "get", requests: n / 2, keys: 10_000, size: 64, pipeline: 1, tls: true, goal: single},
		{name: "tls-p16", title: "GET 64 B, TLS, pipeline 16", test: "get", requests: 2 * n, keys: 10_000, size: 64, pipeline: 16, tls: true, goal: single},
		{name: "tls-64k", title: "GET 64 KB, TLS", test: "get", requests: n / 20, keys: 500, size: 64 << 10, pipeline: 1, tls: true, goal: single},
	}
	return list
}

// load returns the arguments of redis-benchmark for one round.
func (w workload) load(clients int) []string {
	args := []string{"-c", fmt.Sprint(clients), "-n", fmt.Sprint(w.requests), "-r", fmt.Sprint(w.keys),
		"-d", fmt.Sprint(w.size), "-P", fmt.Sprint(w.pipeline)}
	if w.resp3 {
		args = append(args, "-3")
	}
	if w.test != "" {
		return append(args, "-t", w.test)
	}
	return append(args, w.command...)
}

// fill returns the redis-benchmark arguments that preload the keys. Keys are chosen at random, so with 8 writes per key about one
// in 3000 is never written.
func (w workload) fill() []string {
	return []string{"-c", "20", "-n", fmt.Sprint(8 * w.keys), "-r", fmt.Sprint(w.keys),
		"-d", fmt.Sprint(w.size), "-P", "4", "-t", "set"}
}
