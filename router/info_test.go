package router

import (
	"context"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"

	"codis/migrate/fence"
	"codis/router/acl"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// infoAdmin replies to every command with a CODIS.INFO text.
type infoAdmin struct{}

func (infoAdmin) ServeRESP(_ context.Context, _ string, args [][]byte) []byte {
	return resp.AppendBulkString(nil, "# Codis\r\ncluster_id:c1\r\nleader:n1\r\n")
}

func (a infoAdmin) ServeAs(ctx context.Context, who acl.Caller, args [][]byte) []byte {
	return a.ServeRESP(ctx, who.Name, args)
}

// infoKeys are the fields that redis_exporter and dashboards made for it read.
var infoKeys = map[string][]string{
	"Server":      {"redis_version", "redis_mode", "os", "process_id", "run_id", "tcp_port", "uptime_in_seconds", "uptime_in_days"},
	"Clients":     {"connected_clients", "blocked_clients", "maxclients"},
	"Memory":      {"used_memory", "used_memory_rss", "maxmemory", "maxmemory_policy"},
	"Stats":       {"total_connections_received", "total_commands_processed", "total_net_input_bytes", "total_net_output_bytes", "rejected_connections"},
	"Replication": {"role", "connected_slaves"},
	"CPU":         {"used_cpu_sys", "used_cpu_user"},
	"Cluster":     {"cluster_enabled"},
	"Keyspace":    {"db0"},
}

// parseSections parses INFO as redis_exporter does: sections begin with "# ", and other lines are empty or name:value.
func parseSections(tb testing.TB, text string) map[string]map[string]string {
	tb.Helper()
	sections := make(map[string]map[string]string)
	var section map[string]string
	for line := range strings.SplitSeq(text, "\r\n") {
		if title, ok := strings.CutPrefix(line, "# "); ok {
			if sections[title] != nil {
				tb.Errorf("section %s comes twice", title)
			}
			section = make(map[string]string)
			sections[title] = section
			continue
		}
		if line == "" {
			continue
		}
		name, value, ok := strings.Cut(line, ":")
		if !ok || section == nil || strings.ContainsAny(line, "\r\n") {
			tb.Errorf("line %q", line)
			continue
		}
		if _, twice := section[name]; twice {
			tb.Errorf("%s comes twice", name)
		}
		section[name] = value
	}
	return sections
}

func TestInfoSections(t *testing.T) {
	t.Parallel()
	one, two := resptest.StartRedis(t), resptest.StartRedis(t)
	r := newRouterFor(t, Config{Version: "1.2.3"}, newState(t, one.Addr, two.Addr), infoAdmin{})
	w := dialWire(t, r)
	w.wantReply("+OK\r\n", "MSET", "a", "1", "b", "2", "c", "3", "d", "4")
	all := freshInfo(t, w)
	for title, names := range infoKeys {
		for _, name := range names {
			if all[title][name] == "" {
				t.Errorf("%s: no %s in %v", title, name, all[title])
			}
		}
		one := parseSections(t, textOf(t, w.do("INFO", strings.ToLower(title))))
		if len(one) != 1 || one[title] == nil {
			t.Errorf("INFO %s: sections %v", title, one)
		}
	}
	if all["Server"]["redis_version"] != "7.0.15" || all["Server"]["codis_version"] != "1.2.3" || all["Codis"]["leader"] != "n1" {
		t.Errorf("got %v %v", all["Server"], all["Codis"])
	}
	if addr := r.Addr(); !strings.HasSuffix(addr, ":"+all["Server"]["tcp_port"]) {
		t.Errorf("tcp_port %s, listening on %s", all["Server"]["tcp_port"], addr)
	}
	for args, more := range map[string]int{"all": 1, "everything": 1, "default": 0, "server all": 1} {
		if got := parseSections(t, textOf(t, w.do(append([]string{"INFO"}, strings.Fields(args)...)...))); len(got) != len(all)+more {
			t.Errorf("%q: %d sections, want %d", args, len(got), len(all)+more)
		}
	}
	if got := parseSections(t, textOf(t, w.do("INFO", "CPU", "nosuch", "Clients"))); len(got) != 2 {
		t.Errorf("two sections: got %v", got)
	}
	if got := textOf(t, w.do("INFO", "nosuch")); got != "" {
		t.Errorf("an unknown section: got %q", got)
	}
	for _, c := range []struct{ section, name, want string }{
		{"Clients", "connected_clients", "1"}, {"Cluster", "cluster_enabled", "0"}, {"Replication", "role", "master"},
	} {
		if got := all[c.section][c.name]; got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

// keyspaceLine is the pattern that redis_exporter uses.
var keyspaceLine = regexp.MustCompile(`^keys=(\d+),expires=(\d+),avg_ttl=(\d+)$`)

// TestInfoKeyspace compares the sums with what was written.
func TestInfoKeyspace(t *testing.T) {
	t.Parallel()
	r, servers := newCluster(t, 3, Config{})
	w := dialWire(t, r)
	servers[1].Do(t, "SET", fence.GroupKey, "7") // a reserved key, hidden from clients
	if got := parseSections(t, textOf(t, w.do("INFO", "keyspace"))); len(got["Keyspace"]) != 0 {
		t.Errorf("empty: %v", got)
	}
	want := map[int][2]int{0: {50, 10}, 3: {20, 0}, 15: {7, 7}}
	for db, n := range want {
		w.wantReply("+OK\r\n", "SELECT", strconv.Itoa(db))
		for i := range n[0] {
			args := []string{"SET", fmt.Sprintf("key%d", i), "v"}
			if i < n[1] {
				args = append(args, "EX", "1000")
			}
			w.wantReply("+OK\r\n", args...)
		}
	}
	got := freshInfo(t, w)["Keyspace"]
	if len(got) != len(want) {
		t.Errorf("got %v", got)
	}
	for db, n := range want {
		m := keyspaceLine.FindStringSubmatch(got[fmt.Sprintf("db%d", db)])
		if m == nil || m[1] != strconv.Itoa(n[0]) || m[2] != strconv.Itoa(n[1]) {
			t.Errorf("db%d: got %q, want %v", db, got[fmt.Sprintf("db%d", db)], n)
			continue
		}
		// Each server updates its estimate periodically, starting from 0.
		if ttl, _ := strconv.Atoi(m[3]); ttl > 1000_000 || ttl > 0 && n[1] == 0 {
			t.Errorf("db%d: average ttl %d ms", db, ttl)
		}
		w.wantReply("+OK\r\n", "SELECT", strconv.Itoa(db))
		w.wantReply(fmt.Sprintf(":%d\r\n", n[0]), "DBSIZE")
	}
	servers[0].Kill() // INFO must still report the other servers
	if got := parseSections(t, textOf(t, w.do("INFO"))); got["Server"] == nil || got["Keyspace"] == nil {
		t.Errorf("one server down: %v", got)
	}
}

// TestInfoOfTools sends the introspection commands of go-redis and of GUIs.
func TestInfoOfTools(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 2, Config{})
	ctx := t.Context()
	c := redis.NewClient(&redis.Options{Addr: r.Addr(), ReadTimeout: testTimeout})
	defer c.Close()
	if err := c.Set(ctx, "a", "1", 0).Err(); err != nil {
		t.Fatal(err)
	}
	freshInfo(t, dialWire(t, r))
	info, err := c.InfoMap(ctx).Result()
	if err != nil || info["Server"]["redis_version"] != "7.0.15" || info["Keyspace"]["db0"] == "" {
		t.Errorf("InfoMap: %v, %v", info, err)
	}
	config, err := c.ConfigGet(ctx, "*").Result()
	if err != nil || config["maxclients"] != "10000" || config["databases"] != "16" || config["cluster-enabled"] != "no" {
		t.Errorf("ConfigGet: %v, %v", config, err)
	}
	for pattern, want := range map[string]int{"max*": 3, "MAXCLIENTS": 1, "nosuch": 0, "time???": 1, "[dp]atabases": 1, "[": 0} {
		if got, err := c.ConfigGet(ctx, pattern).Result(); err != nil || len(got) != want {
			t.Errorf("CONFIG GET %s: %v, %v, want %d", pattern, got, err, want)
		}
	}
	if got, err := c.Do(ctx, "CONFIG", "GET", "port", "max*", "maxclients").Result(); err != nil || len(got.(map[any]any)) != 4 {
		t.Errorf("CONFIG GET of three patterns: %v, %v", got, err)
	}
	if n, err := c.DBSize(ctx).Result(); err != nil || n != 1 {
		t.Errorf("DBSIZE: %d, %v", n, err)
	}
	if keys, err := c.Command(ctx).Result(); err != nil || keys["get"] == nil || keys["get"].FirstKeyPos != 1 {
		t.Errorf("COMMAND: %v", err)
	}
	// GUIs send these on connect. The errors must leave the connection usable.
	pinned := c.Conn()
	defer pinned.Close()
	for _, args := range [][]any{{"LATENCY", "DOCTOR"}, {"CLUSTER", "INFO"}, {"MEMORY", "STATS"}} {
		if err := pinned.Do(ctx, args...).Err(); err == nil || !strings.HasPrefix(err.Error(), "ERR ") {
			t.Errorf("%v: %v", args, err)
		}
	}
	if err := pinned.Ping(ctx).Err(); err != nil {
		t.Error(err)
	}
}

// TestInfoCounts checks that commands and errors are counted under the same names as in Redis.
func TestInfoCounts(t *testing.T) {
	t.Parallel()
	one := resptest.StartRedis(t)
	r := newRouterFor(t, Config{}, newState(t, one.Addr), infoAdmin{})
	w := dialWire(t, r)
	w.wantReply("+OK\r\n", "SET", "a", "x")
	w.do("INCR", "a") // not an integer
	w.do("LPUSH", "a", "1")
	w.do("DBSIZE")
	w.do("SELECT", "no")
	w.do("CLIENT", "GETNAME")
	info := parseSections(t, textOf(t, w.do("INFO", "commandstats", "errorstats")))
	for name, want := range map[string]string{
		"set": "calls=1,", "incr": "calls=1,", "dbsize": "calls=1,", "select": "calls=0,", "client|getname": "calls=1,",
	} {
		if got := info["Commandstats"]["cmdstat_"+name]; !strings.HasPrefix(got, want) {
			t.Errorf("%s: got %q, want %s", name, got, want)
		}
	}
	if got := info["Commandstats"]["cmdstat_incr"]; !strings.HasSuffix(got, "rejected_calls=0,failed_calls=1") {
		t.Errorf("INCR of a text: %s", got)
	}
	if got := info["Commandstats"]["cmdstat_select"]; !strings.HasSuffix(got, "rejected_calls=1,failed_calls=0") {
		t.Errorf("SELECT of no number: %s", got)
	}
	if got := info["Errorstats"]; got["errorstat_WRONGTYPE"] != "count=1" || got["errorstat_ERR"] != "count=2" {
		t.Errorf("errors: %v", got)
	}
}
