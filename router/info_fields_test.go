package router

import (
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// unaggregated lists the INFO fields that have no meaningful sum or maximum, or describe a process instead of the data.
const unaggregated = `redis_git_sha1 redis_git_dirty redis_build_id monotonic_clock multiplexing_api atomicvar_api gcc_version process_supervised
	hz configured_hz lru_clock executable config_file listener0 listener1 cluster_connections total_blocking_keys_on_nokey mem_allocator
	master_failover_state master_replid master_replid2 second_repl_offset repl_backlog_first_byte_offset
	used_cpu_sys_children used_cpu_user_children used_cpu_sys_main_thread used_cpu_user_main_thread`

// TestInfoHasTheFieldsOfRedis compares the names and formats of the fields with those of a real server.
func TestInfoHasTheFieldsOfRedis(t *testing.T) {
	resptest.Reference(t)
	t.Parallel()
	numeric := regexp.MustCompile(`^-?\d+(\.\d+)?(%?)$`)
	format := func(value string) string {
		if m := numeric.FindStringSubmatch(value); m != nil {
			return "number with " + strconv.Itoa(len(m[1])) + m[2]
		}
		return "text"
	}
	for name, start := range map[string]func(testing.TB, ...string) *resptest.Server{"7.0": resptest.StartRedis, "8.0": resptest.StartNewer} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server := start(t, "--appendonly", "yes")
			got := freshInfo(t, dialWire(t, newRouter(t, Config{}, newState(t, server.Addr))))
			want := parseSections(t, server.Do(t, "INFO", "server", "clients", "memory", "persistence", "stats", "replication", "cpu", "cluster"))
			for title, fields := range want {
				for field, value := range fields {
					ours, present := got[title][field]
					if present == slices.Contains(strings.Fields(unaggregated), field) || present && field != "run_id" && format(ours) != format(value) {
						t.Errorf("%s %s: got %q, Redis has %q", title, field, ours, value)
					}
				}
			}
		})
	}
}

func TestInfoValues(t *testing.T) {
	resptest.Needs(t, 7, 0)
	t.Parallel()
	r, servers := newCluster(t, 2, Config{Loops: 2})
	r.SetState(apply(t, r.state, topology.UserSet{Name: "ann", Rules: unrestricted + " resetkeys resetchannels -@all ~a &a +get +publish"}))
	w := dialWire(t, r)
	for _, request := range []string{"SUBSCRIBE a", "SUBSCRIBE a", "SUBSCRIBE b", "PSUBSCRIBE c*", "WATCH {k}1 {k}2", "AUTH unknown wrong"} {
		dialWire(t, r).do(strings.Fields(request)...)
	}
	ann := dialWire(t, r)
	for _, request := range []string{"AUTH ann x", "SET a 1", "GET b", "GET c", "PUBLISH b x"} {
		ann.do(strings.Fields(request)...)
	}
	dialWire(t, r).send("BLPOP queue 1000\r\n")
	for _, server := range servers {
		server.Do(t, "SAVE")
		server.Do(t, "SCRIPT", "LOAD", "return 1")
	}
	servers[0].Do(t, "CONFIG", "SET", "appendonly", "yes")
	var info map[string]map[string]string
	resptest.WaitFor(t, "the blocked client and the first rates", func() bool {
		info = freshInfo(t, w)
		return info["Clients"]["blocked_clients"] == "1" && info["Stats"]["instantaneous_ops_per_sec"] != "0" && info["Stats"]["instantaneous_output_kbps"] != "0.00"
	})
	for title, fields := range map[string]string{
		"Clients":     "pubsub_clients:4 watching_clients:1 total_watched_keys:2 clients_in_timeout_table:1 total_blocking_keys:1",
		"Memory":      "number_of_cached_scripts:1",
		"Persistence": "loading:0 rdb_saves:2 aof_enabled:0 rdb_last_bgsave_status:ok",
		"Stats":       "pubsub_channels:2 pubsub_patterns:1 acl_access_denied_auth:1 acl_access_denied_cmd:1 acl_access_denied_key:2 acl_access_denied_channel:1",
	} {
		for field := range strings.FieldsSeq(fields) {
			if name, want, _ := strings.Cut(field, ":"); info[title][name] != want {
				t.Errorf("%s: got %q, want %s", name, info[title][name], want)
			}
		}
	}
}
