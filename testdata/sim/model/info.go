package model

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"time"
)

func (s *Server) info(_ *client, args []string) []byte {
	var out []byte
	section := func(name string) bool {
		return len(args) == 0 && name != "commandstats" || slices.ContainsFunc(args, func(arg string) bool { return strings.EqualFold(arg, name) })
	}
	add := func(format string, args ...any) { out = fmt.Appendf(out, format, args...) }
	if section("server") {
		add("redis_version:%s\r\nredis_mode:standalone\r\nrun_id:%s\r\ntcp_port:%s\r\nserver_time_usec:%d\r\nuptime_in_seconds:%d\r\nconfig_file:%s\r\n",
			Version, s.RunID, s.config["port"], s.now().UnixMicro(), seconds(s.started), s.ConfigFile)
	}
	if section("clients") {
		add("connected_clients:%d\r\n", len(s.clients))
	}
	if section("memory") {
		size := 2 * keyOverhead * len(s.data)
		add("used_memory:%d\r\nused_memory_dataset:%d\r\nmaxmemory:%s\r\nmaxmemory_policy:%s\r\n", 1<<20+size, size, s.config["maxmemory"], s.config["maxmemory-policy"])
	}
	if section("persistence") {
		add("loading:%d\r\nrdb_changes_since_last_save:%d\r\nrdb_bgsave_in_progress:0\r\nrdb_saves:0\r\nrdb_last_load_keys_loaded:%d\r\n", bit(s.loading()), s.dirty, s.aof.loaded)
		add("aof_enabled:%d\r\naof_rewrite_in_progress:%d\r\naof_rewrite_scheduled:0\r\naof_last_write_status:%s\r\naof_delayed_fsync:%d\r\n",
			bit(s.aof.dir != ""), bit(s.aof.rewriting > 0), []string{"ok", "err"}[bit(s.diskFull())], s.aof.delayed)
		if s.aof.dir != "" {
			add("aof_current_size:%d\r\naof_base_size:%d\r\n", s.aof.baseSize+s.aof.size, s.aof.baseSize)
		}
	}
	if section("stats") {
		add("total_net_repl_input_bytes:%d\r\nsync_full:%d\r\nunexpected_error_replies:0\r\n", s.received, s.fullSyncs)
	}
	if section("replication") {
		s.describeReplication(add)
	}
	if section("commandstats") && s.rewrites > 0 {
		add("cmdstat_config|rewrite:calls=%d\r\n", s.rewrites)
	}
	if section("keyspace") {
		counts := s.keyCounts()
		for _, db := range slices.Sorted(maps.Keys(counts)) {
			add("db%d:keys=%d,expires=0,avg_ttl=0\r\n", db, counts[db])
		}
	}
	return bulk(string(out))
}

func (s *Server) describeReplication(add func(string, ...any)) {
	if host, port, err := net.SplitHostPort(s.master); err != nil {
		add("role:master\r\n")
	} else {
		status, idle, offset := "down", -1, int64(1)
		if !s.linkedAt.IsZero() {
			status, idle = "up", seconds(s.heardAt)
		}
		if s.resumable {
			offset = s.offset
		}
		add("role:slave\r\nmaster_host:%s\r\nmaster_port:%s\r\nmaster_link_status:%s\r\nmaster_last_io_seconds_ago:%d\r\n", host, port, status, idle)
		add("master_sync_in_progress:%d\r\nslave_repl_offset:%d\r\nslave_priority:%s\r\n", bit(s.syncing), offset, s.config["replica-priority"])
		if status == "down" {
			add("master_link_down_since_seconds:%d\r\n", secondsOrNever(s.downSince))
		}
	}
	replicas := s.replicas()
	add("connected_slaves:%d\r\n", len(replicas))
	for i, c := range replicas {
		ip, _, _ := net.SplitHostPort(c.conn.RemoteAddr().String())
		f := c.replica
		add("slave%d:ip=%s,port=%d,state=%s,offset=%d,lag=%d\r\n", i, cmp.Or(f.ip, ip), f.port, f.state, f.acked, seconds(f.ackedAt))
	}
	first := int64(0)
	if s.backlog != nil {
		first = s.offset - int64(len(s.backlog)) + 1
	}
	add("master_replid:%s\r\nmaster_replid2:%040s\r\nmaster_repl_offset:%d\r\nsecond_repl_offset:%d\r\n", s.replID, s.replID2, s.offset, s.offset2)
	add("repl_backlog_active:%d\r\nrepl_backlog_size:%s\r\nrepl_backlog_first_byte_offset:%d\r\nrepl_backlog_histlen:%d\r\n",
		bit(s.backlog != nil), s.config["repl-backlog-size"], first, len(s.backlog))
}

func secondsOrNever(since time.Time) int {
	if since.IsZero() {
		return -1
	}
	return seconds(since)
}

func bit(set bool) int {
	if set {
		return 1
	}
	return 0
}
