package router

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"codis/router/command"
	"codis/router/internal/masterinfo"
	"codis/router/internal/stats"
	"codis/router/resp"
)

// infoTimeout bounds how long INFO waits for the event loops.
const infoTimeout = 2 * time.Second

// infoSections are the sections of INFO, in Redis's order. The last one, which describes
// the cluster, is the text of CODIS.INFO. As with Redis, commandstats has to be asked for.
var infoSections = []struct {
	name  string
	write func(r *infoReport, ctx context.Context, b *strings.Builder)
}{
	{"server", (*infoReport).infoServer},
	{"clients", (*infoReport).infoClients},
	{"memory", (*infoReport).infoMemory},
	{"stats", (*infoReport).infoStats},
	{"replication", (*infoReport).infoReplication},
	{"cpu", (*infoReport).infoCPU},
	{"commandstats", (*infoReport).infoCommands},
	{"errorstats", (*infoReport).infoErrors},
	{"cluster", (*infoReport).infoCluster},
	{"keyspace", (*infoReport).infoKeyspace},
	{"codis", (*infoReport).infoCodis},
}

// infoReport writes one reply to INFO.
type infoReport struct {
	*Router
	// masters queries the masters on its first call.
	masters func() masterinfo.Totals
	// topology reports whether the client may see the Codis section, which names servers.
	topology bool
}

// info handles INFO [section ...].
func (s *session) info(cmd *command.Command, args [][]byte) {
	wanted := make([]string, 0, len(args))
	for _, arg := range args[1:] {
		wanted = append(wanted, command.OptionName(arg))
	}
	r := &infoReport{Router: s.l.r, topology: s.login.account == nil || s.login.account.MaySeeServers()}
	protocol, at := s.protocol, s.discovery.port
	s.inBackground(cmd, func(ctx context.Context) []byte {
		ctx, cancel := context.WithTimeout(ctx, infoTimeout)
		defer cancel()
		r.masters = sync.OnceValue(func() masterinfo.Totals { return r.samples.Query(ctx, r.table.Load()) })
		text := r.infoText(ctx, wanted)
		if at != clientPort {
			text = strings.Replace(text, "redis_mode:standalone", "redis_mode:"+at.mode(), 1)
		}
		if at == clusterPort {
			text = strings.Replace(text, "cluster_enabled:0", "cluster_enabled:1", 1)
		}
		return protocol.AppendAs(nil, resp.AppendVerbatim(nil, text))
	})
}

func (r *infoReport) infoText(ctx context.Context, wanted []string) string {
	all := slices.Contains(wanted, "all") || slices.Contains(wanted, "everything")
	usual := all || len(wanted) == 0 || slices.Contains(wanted, "default")
	var b strings.Builder
	for _, section := range infoSections {
		if !all && !(usual && section.name != "commandstats") && !slices.Contains(wanted, section.name) {
			continue
		}
		if b.Len() > 0 {
			b.WriteString("\r\n")
		}
		section.write(r, ctx, &b)
	}
	return b.String()
}

func put(b *strings.Builder, name string, value any) {
	fmt.Fprintf(b, "%s:%v\r\n", name, value)
}

// putBytes writes a size, and its _human form with Redis's units.
func putBytes(b *strings.Builder, name string, size int64) {
	human := fmt.Sprintf("%dB", size)
	for i, letter := range "KMGTP" {
		if unit := int64(1024) << (10 * i); size >= unit {
			human = fmt.Sprintf("%.2f%c", float64(size)/float64(unit), letter)
		}
	}
	put(b, name, size)
	put(b, name+"_human", human)
}

func (r *infoReport) infoServer(_ context.Context, b *strings.Builder) {
	b.WriteString("# Server\r\n")
	put(b, "redis_version", r.redisVersion())
	put(b, "redis_mode", "standalone")
	put(b, "codis_version", r.cfg.Version)
	put(b, "os", runtime.GOOS+" "+runtime.GOARCH)
	put(b, "arch_bits", strconv.IntSize)
	put(b, "go_version", runtime.Version())
	put(b, "process_id", os.Getpid())
	put(b, "run_id", r.cfg.NodeID)
	put(b, "tcp_port", r.port())
	put(b, "server_time_usec", time.Now().UnixMicro())
	up := time.Since(r.started)
	put(b, "uptime_in_seconds", int64(up.Seconds()))
	put(b, "uptime_in_days", int64(up.Hours()/24))
	put(b, "io_threads_active", len(r.loops))
}

func (r *Router) port() string {
	addr := r.Addr()
	return addr[strings.LastIndexByte(addr, ':')+1:]
}

func (r *infoReport) infoClients(ctx context.Context, b *strings.Builder) {
	blocked, tracking := 0, 0
	_ = r.eachLoop(ctx, func(l *loop) {
		tracking += l.tracker.clients
		for _, s := range l.sessions {
			if s.blocked != nil && s.blocked.waiting { // not during its first attempt
				blocked++
			}
		}
	})
	b.WriteString("# Clients\r\n")
	put(b, "connected_clients", r.clients.Load())
	put(b, "maxclients", r.maxClients())
	put(b, "blocked_clients", blocked)
	put(b, "tracking_clients", tracking)
}

func (r *infoReport) infoMemory(_ context.Context, b *strings.Builder) {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	b.WriteString("# Memory\r\n")
	masters := r.masters()
	for _, field := range []string{"used_memory", "used_memory_rss", "used_memory_peak", "used_memory_dataset"} {
		putBytes(b, field, masters.Sum(field))
	}
	putBytes(b, "maxmemory", masters.MaxMemory())
	put(b, "maxmemory_policy", masters.Policy())
	put(b, "stale_masters", masters.Stale)
	putBytes(b, "proxy_used_memory", int64(m.HeapInuse))
	putBytes(b, "proxy_used_memory_rss", residentBytes())
	put(b, "client_buffers", r.bufferBytes())
	put(b, "proxy_maxmemory", r.table.Load().Limits.NodeMemory)
}

// residentBytes returns the resident set size, or 0 if /proc is unavailable.
func residentBytes() int64 {
	text, err := os.ReadFile("/proc/self/statm")
	if err != nil {
		return 0
	}
	fields := strings.Fields(string(text))
	if len(fields) < 2 {
		return 0
	}
	pages, _ := strconv.ParseInt(fields[1], 10, 64)
	return pages * int64(os.Getpagesize())
}

func (r *infoReport) infoStats(ctx context.Context, b *strings.Builder) {
	v, err := r.snapshot(ctx)
	if err != nil {
		return
	}
	total := &v.Total
	var requests, failed uint64
	for i := range total.Family {
		requests += total.Family[i].Count
		failed += total.Family[i].Failed()
	}
	b.WriteString("# Stats\r\n")
	put(b, "total_connections_received", total.Accepted)
	put(b, "rejected_connections", r.rejected.Load())
	put(b, "total_commands_processed", requests)
	put(b, "total_error_replies", failed)
	put(b, "total_net_input_bytes", total.BytesIn)
	put(b, "total_net_output_bytes", total.BytesOut)
	put(b, "protocol_errors", total.ProtocolErrors)
	for _, field := range []string{"keyspace_hits", "keyspace_misses", "evicted_keys", "expired_keys"} {
		put(b, field, r.masters().Sum(field))
	}
	var servers stats.Server
	for _, s := range v.Servers {
		servers.Add(&s.Server)
	}
	var lost uint64
	for _, n := range servers.Lost {
		lost += n
	}
	put(b, "backend_connections_received", servers.Dials)
	put(b, "backend_connection_errors", servers.DialErrors)
	put(b, "backend_lost_requests", lost)
}

func (r *infoReport) infoReplication(_ context.Context, b *strings.Builder) {
	b.WriteString("# Replication\r\n")
	put(b, "role", "master")
	put(b, "connected_slaves", 0)
}

func (r *infoReport) infoCPU(_ context.Context, b *strings.Builder) {
	var use unix.Rusage
	if unix.Getrusage(unix.RUSAGE_SELF, &use) != nil {
		return
	}
	b.WriteString("# CPU\r\n")
	put(b, "used_cpu_sys", fmt.Sprintf("%.6f", time.Duration(use.Stime.Nano()).Seconds()))
	put(b, "used_cpu_user", fmt.Sprintf("%.6f", time.Duration(use.Utime.Nano()).Seconds()))
}

// infoCommands shows how often each command was called, as Redis does.
func (r *infoReport) infoCommands(ctx context.Context, b *strings.Builder) {
	v, err := r.snapshot(ctx)
	if err != nil {
		return
	}
	b.WriteString("# Commandstats\r\n")
	for cmd := range command.All() {
		if c := v.Total.Commands[cmd.ID]; c.Calls+c.Rejected > 0 {
			usec := c.Nanos / 1000
			put(b, "cmdstat_"+cmd.Name, fmt.Sprintf("calls=%d,usec=%d,usec_per_call=%.2f,rejected_calls=%d,failed_calls=%d",
				c.Calls, usec, float64(usec)/float64(max(c.Calls, 1)), c.Rejected, c.Failed))
		}
	}
}

// infoErrors shows how often clients got each error, as Redis does.
func (r *infoReport) infoErrors(ctx context.Context, b *strings.Builder) {
	v, err := r.snapshot(ctx)
	if err != nil {
		return
	}
	b.WriteString("# Errorstats\r\n")
	for code, name := range stats.ErrorCodes {
		var n uint64
		for i := range v.Total.Family {
			n += v.Total.Family[i].Errors[code]
		}
		if n > 0 {
			put(b, "errorstat_"+name, fmt.Sprintf("count=%d", n))
		}
	}
}

func (r *infoReport) infoCluster(_ context.Context, b *strings.Builder) {
	b.WriteString("# Cluster\r\n")
	put(b, "cluster_enabled", 0)
}

func (r *infoReport) infoCodis(ctx context.Context, b *strings.Builder) {
	if !r.topology {
		return
	}
	reply, _, err := resp.ParseReply(r.admin.ServeRESP(ctx, "info", [][]byte{[]byte("CODIS.INFO"), []byte("LOCAL")}))
	if err == nil && reply.Err() == nil {
		b.Write(reply.Str)
	}
}

// databaseSize is one database's line of INFO keyspace.
type databaseSize struct{ keys, expires, ttl int64 }

// infoKeyspace adds up the databases of the masters that own slots.
func (r *infoReport) infoKeyspace(_ context.Context, b *strings.Builder) {
	var dbs [maxDatabases]databaseSize
	for _, sample := range r.masters().Samples {
		dbs[0].keys -= sample.OwnKeys
		for name, value := range sample.Info {
			db, err := strconv.Atoi(strings.TrimPrefix(name, "db"))
			if err != nil || db < 0 || db >= maxDatabases {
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
	b.WriteString("# Keyspace\r\n")
	for db, k := range dbs {
		if k.keys > 0 {
			put(b, "db"+strconv.Itoa(db), fmt.Sprintf("keys=%d,expires=%d,avg_ttl=%d", k.keys, k.expires, k.ttl/max(k.expires, 1)))
		}
	}
}

// redisVersion returns the oldest server version, so that clients use only what every server supports.
func (r *Router) redisVersion() string {
	return r.table.Load().Version
}
