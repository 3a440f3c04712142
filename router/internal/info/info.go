// Package info writes the replies to INFO and CONFIG GET, in RESP3.
package info

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"codis/raftstore/topology"
	"codis/router/command"
	"codis/router/internal/masterinfo"
	"codis/router/internal/routing"
	"codis/router/internal/stats"
	"codis/router/resp"
)

// timeout bounds how long INFO waits for the event loops.
const timeout = 2 * time.Second

// Node holds the node state that INFO and CONFIG GET show to one client.
type Node struct {
	Commands *command.Catalog
	stats.Node
	ID, Addr, Port, Unix, Mode string
	Started                    time.Time
	Loops                      int
	Clients                    int64
	Masters                    *masterinfo.Sampler
	Rates                      *stats.Window
	Snapshot                   func(context.Context) (*stats.Snapshot, error)
	// Admin runs CODIS.INFO for the last section. It is nil if the client may not see server addresses.
	Admin func(ctx context.Context, caller string, args [][]byte) []byte
}

// report builds one reply to INFO. It queries the masters and the loops at most once.
type report struct {
	*Node
	text     []byte
	masters  func() masterinfo.Totals
	snapshot func() error // sets loops
	loops    *stats.Snapshot
	// sampled is set once masters has been called.
	sampled bool
}

// sections lists the INFO sections in Redis's order.
var sections = []struct {
	title      string
	write      func(*report)
	needsLoops bool
}{
	{"Server", (*report).server, false},
	{"Clients", (*report).clients, false},
	{"Memory", (*report).memory, false},
	{"Persistence", (*report).persistence, false},
	{"Stats", (*report).stats, true},
	{"Replication", (*report).replication, false},
	{"CPU", (*report).cpu, false},
	{"Commandstats", (*report).commands, true},
	{"Errorstats", (*report).errors, true},
	{"Cluster", (*report).cluster, false},
	{"Keyspace", (*report).keyspace, false},
}

// Info handles INFO [section ...]. As in Redis, commandstats is not a default section.
func (n *Node) Info(ctx context.Context, names [][]byte) []byte {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	named := func(name string) bool {
		return slices.ContainsFunc(names, func(arg []byte) bool { return command.OptionName(arg) == name })
	}
	all, defaults := named("all") || named("everything"), len(names) == 0 || named("default")
	wanted := func(name string) bool { return all || defaults && name != "commandstats" || named(name) }
	r := &report{Node: n}
	r.masters = sync.OnceValue(func() masterinfo.Totals {
		r.sampled = true
		return n.Masters.Query(ctx, n.Table)
	})
	r.snapshot = sync.OnceValue(func() (err error) {
		r.loops, err = n.Snapshot(ctx)
		return err
	})
	for _, section := range sections {
		if wanted(strings.ToLower(section.title)) && (!section.needsLoops || r.snapshot() == nil) {
			r.text = fmt.Appendf(r.text, "\r\n# %s\r\n", section.title)
			section.write(r)
		}
	}
	if wanted("codis") && n.Admin != nil {
		reply, _, err := resp.ParseReply(n.Admin(ctx, "info", [][]byte{[]byte("CODIS.INFO"), []byte("LOCAL")}))
		if err == nil && reply.Err() == nil {
			r.text = fmt.Appendf(r.text, "\r\n%s", reply.Str)
		}
	}
	return resp.AppendVerbatim(nil, strings.TrimPrefix(string(r.text), "\r\n"))
}

func (r *report) put(name string, value any) { r.text = fmt.Appendf(r.text, "%s:%v\r\n", name, value) }

// putBytes writes a size, and its _human form with Redis's units.
func (r *report) putBytes(name string, size int64) {
	human := fmt.Sprintf("%dB", size)
	for i, letter := range "KMGTP" {
		if unit := int64(1024) << (10 * i); size >= unit {
			human = fmt.Sprintf("%.2f%c", float64(size)/float64(unit), letter)
		}
	}
	r.put(name, size)
	r.put(name+"_human", human)
}

func (r *report) server() {
	r.put("redis_version", r.Table.Version)
	r.put("redis_mode", r.Mode)
	r.put("codis_version", r.Version)
	r.put("os", runtime.GOOS+" "+runtime.GOARCH)
	r.put("arch_bits", strconv.IntSize)
	r.put("go_version", runtime.Version())
	r.put("process_id", os.Getpid())
	r.put("run_id", r.ID)
	r.put("tcp_port", r.Port)
	r.put("server_time_usec", time.Now().UnixMicro())
	up := time.Since(r.Started)
	r.put("uptime_in_seconds", int64(up.Seconds()))
	r.put("uptime_in_days", int64(up.Hours()/24))
	r.put("io_threads_active", r.Loops)
}

func (r *report) clients() {
	r.put("connected_clients", r.Clients)
	r.put("maxclients", r.MaxClients)
	if r.snapshot() == nil {
		r.put("blocked_clients", r.loops.Blocked)
		r.put("tracking_clients", r.loops.Tracking)
		r.put("pubsub_clients", r.loops.Subscribed)
		r.put("watching_clients", r.loops.Watching)
		r.put("clients_in_timeout_table", r.loops.BlockedWithTimeout)
		r.put("total_watched_keys", r.loops.WatchedKeys)
		r.put("total_blocking_keys", r.loops.BlockingKeys)
		r.put("client_recent_max_input_buffer", r.loops.MaxInput)
		r.put("client_recent_max_output_buffer", r.loops.MaxOutput)
	}
}

func (r *report) memory() {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	masters := r.masters()
	for _, field := range []string{"used_memory", "used_memory_rss", "used_memory_peak", "used_memory_dataset"} {
		r.putBytes(field, masters.Sum(field))
	}
	r.putMasterFields(memoryFields)
	r.putMemoryRatios()
	if largest, _, ok := r.fold("total_system_memory", math.Max); ok { // no sum, because masters may share a host
		r.putBytes("total_system_memory", int64(largest))
	}
	r.putBytes("maxmemory", masters.MaxMemory())
	r.put("maxmemory_policy", masters.Policy())
	r.put("stale_masters", masters.Stale)
	r.putBytes("proxy_used_memory", int64(m.HeapInuse))
	r.putBytes("proxy_used_memory_rss", ResidentBytes())
	r.put("client_buffers", r.BufferBytes)
	r.put("proxy_maxmemory", r.Table.Limits.NodeMemory)
}

// ResidentBytes returns the resident set size, or 0 if /proc is unavailable.
func ResidentBytes() int64 {
	var size, pages int64
	text, _ := os.ReadFile("/proc/self/statm")
	_, _ = fmt.Sscan(string(text), &size, &pages)
	return pages * int64(os.Getpagesize())
}

// persistence never reports loading: libraries would wait for the whole cluster while one group loads.
func (r *report) persistence() {
	r.put("loading", 0)
	r.put("async_loading", 0)
	r.putMasterFields(persistenceFields)
}

func (r *report) stats() {
	total := &r.loops.Total
	var requests, failed uint64
	for i := range total.Family {
		requests += total.Family[i].Count
		failed += total.Family[i].Failed()
	}
	r.put("total_connections_received", total.Accepted)
	r.put("rejected_connections", r.Rejected)
	r.put("total_commands_processed", requests)
	r.put("total_error_replies", failed)
	r.put("total_net_input_bytes", total.BytesIn)
	r.put("total_net_output_bytes", total.BytesOut)
	recent, over := r.Rates.Recent()
	seconds := cmp.Or(over.Seconds(), 1)
	r.put("instantaneous_ops_per_sec", int64(math.Round(float64(recent.Requests)/seconds)))
	r.put("instantaneous_input_kbps", fmt.Sprintf("%.2f", float64(recent.BytesIn)/1024/seconds))
	r.put("instantaneous_output_kbps", fmt.Sprintf("%.2f", float64(recent.BytesOut)/1024/seconds))
	r.put("protocol_errors", total.ProtocolErrors)
	for event, n := range total.Events {
		r.put(stats.Event(event).String(), n)
	}
	for _, field := range []string{"keyspace_hits", "keyspace_misses", "evicted_keys", "expired_keys"} {
		r.put(field, r.masters().Sum(field))
	}
	r.putMasterFields(statsFields)
	var servers stats.Server
	for _, s := range r.loops.Servers {
		servers.Add(&s.Server)
	}
	var lost uint64
	for _, n := range servers.Lost {
		lost += n
	}
	r.put("backend_connections_received", servers.Dials)
	r.put("backend_connection_errors", servers.DialErrors)
	r.put("backend_lost_requests", lost)
}

func (r *report) replication() {
	r.put("role", "master")
	r.put("connected_slaves", 0)
	if r.sampled { // health checks request this section alone, and must not wait for a master
		r.putMasterFields(replicationFields)
	}
}

func (r *report) cpu() {
	var use unix.Rusage
	if unix.Getrusage(unix.RUSAGE_SELF, &use) != nil {
		return
	}
	r.put("used_cpu_sys", fmt.Sprintf("%.6f", time.Duration(use.Stime.Nano()).Seconds()))
	r.put("used_cpu_user", fmt.Sprintf("%.6f", time.Duration(use.Utime.Nano()).Seconds()))
}

// commands writes the commandstats section.
func (r *report) commands() {
	for cmd := range r.Commands.All() {
		if c := r.loops.Total.Commands[cmd.ID]; c.Calls+c.Rejected > 0 {
			usec := c.Nanos / 1000
			r.put("cmdstat_"+cmd.Name, fmt.Sprintf("calls=%d,usec=%d,usec_per_call=%.2f,rejected_calls=%d,failed_calls=%d",
				c.Calls, usec, float64(usec)/float64(max(c.Calls, 1)), c.Rejected, c.Failed))
		}
	}
}

// errors writes the errorstats section.
func (r *report) errors() {
	for code, name := range stats.ErrorCodes {
		var n uint64
		for i := range r.loops.Total.Family {
			n += r.loops.Total.Family[i].Errors[code]
		}
		if n > 0 {
			r.put("errorstat_"+name, fmt.Sprintf("count=%d", n))
		}
	}
}

func (r *report) cluster() {
	enabled := 0
	if r.Mode == "cluster" {
		enabled = 1
	}
	r.put("cluster_enabled", enabled)
}

// databaseSize is one database's line of INFO keyspace.
type databaseSize struct{ keys, expires, ttl int64 }

// keyspace sums the database sizes of the masters that own slots.
func (r *report) keyspace() {
	var dbs [topology.MaxDatabases]databaseSize
	for _, sample := range r.masters().Samples {
		dbs[0].keys -= sample.OwnKeys
		for name, value := range sample.Info {
			db, err := strconv.Atoi(strings.TrimPrefix(name, "db"))
			if err != nil || db < 0 || db >= topology.MaxDatabases {
				continue
			}
			var k databaseSize
			if n, _ := fmt.Sscanf(value, "keys=%d,expires=%d,avg_ttl=%d", &k.keys, &k.expires, &k.ttl); n == 3 {
				dbs[db].ttl += k.ttl * k.expires
				dbs[db].keys += k.keys
				dbs[db].expires += k.expires
			}
		}
	}
	for db, k := range dbs {
		if k.keys > 0 {
			r.put("db"+strconv.Itoa(db), fmt.Sprintf("keys=%d,expires=%d,avg_ttl=%d", k.keys, k.expires, k.ttl/max(k.expires, 1)))
		}
	}
}

// ConfigGet handles CONFIG GET for the Redis parameters that apply to a proxy.
func (n *Node) ConfigGet(ctx context.Context, patterns [][]byte) []byte {
	found := matchParameters(n.parameters(), patterns)
	if len(matchParameters(masterinfo.Totals{}.Parameters(), patterns)) > 0 {
		found = append(found, matchParameters(n.Masters.Query(ctx, n.Table).Parameters(), patterns)...)
	}
	b := resp.AppendMap(nil, len(found))
	for _, p := range found {
		b = resp.AppendStrings(b, p[:]...)
	}
	return b
}

func matchParameters(parameters [][2]string, patterns [][]byte) [][2]string {
	return slices.DeleteFunc(parameters, func(p [2]string) bool {
		return !slices.ContainsFunc(patterns, func(pattern []byte) bool { return command.Glob(command.OptionName(pattern), p[0]) })
	})
}

// parameters returns the names and values that describe the node.
func (n *Node) parameters() [][2]string {
	limits := &n.Table.Limits
	output := strconv.FormatInt(limits.OutputBuffer, 10)
	return [][2]string{
		{"bind", n.Addr},
		{"client-output-buffer-limit", "normal " + output + " 0 0"},
		{"client-query-buffer-limit", strconv.FormatInt(limits.QueryBuffer, 10)},
		{"cluster-enabled", "no"},
		{"databases", strconv.Itoa(n.Table.Databases)},
		{"maxclients", strconv.Itoa(n.MaxClients)},
		{routing.EventsParameter, limits.Events},
		{"port", n.Port},
		{"proto-max-bulk-len", strconv.Itoa(limits.MaxBulk)},
		{"save", ""},
		{"slowlog-log-slower-than", slowLogParameter(limits.SlowerThan)},
		{"slowlog-max-len", strconv.Itoa(limits.SlowLogLen)},
		{"tcp-keepalive", strconv.Itoa(int(limits.KeepAlive.Seconds()))},
		{"timeout", strconv.Itoa(int(limits.IdleTimeout.Seconds()))},
		{"unixsocket", n.Unix},
	}
}

// slowLogParameter formats a threshold as Redis does: microseconds, or -1 if disabled.
func slowLogParameter(slowerThan int64) string {
	if slowerThan == routing.NoSlowLog {
		return "-1"
	}
	return strconv.FormatInt(slowerThan/1000, 10)
}
