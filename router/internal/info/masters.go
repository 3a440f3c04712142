package info

import (
	"fmt"
	"math"
	"strconv"
	"strings"
)

// masterFields lists the fields of a section that are computed from the masters' INFO, by operation. Names are separated by white
// space. A field that no master reports is left out, as it would be on a server of that version.
type masterFields struct {
	// bytes are sums that also have a _human form.
	sum, bytes, max, min string
	// status fields are "ok" only if they are on all masters.
	status string
}

var (
	memoryFields = masterFields{
		bytes: "used_memory_lua used_memory_vm_total used_memory_scripts",
		sum: `used_memory_overhead used_memory_startup used_memory_vm_eval used_memory_scripts_eval used_memory_vm_functions used_memory_functions
			allocator_allocated allocator_active allocator_resident allocator_muzzy allocator_frag_bytes allocator_rss_bytes rss_overhead_bytes
			mem_fragmentation_bytes mem_not_counted_for_evict mem_replication_backlog mem_total_replication_buffers mem_replica_full_sync_buffer
			mem_clients_slaves mem_clients_normal mem_cluster_links mem_aof_buffer mem_overhead_db_hashtable_rehashing
			lazyfree_pending_objects lazyfreed_objects`,
		max: "number_of_cached_scripts number_of_functions number_of_libraries active_defrag_running", // all masters have the same scripts
	}
	persistenceFields = masterFields{
		sum: `current_cow_peak current_cow_size current_save_keys_processed current_save_keys_total rdb_changes_since_last_save rdb_saves
			rdb_last_cow_size rdb_last_load_keys_expired rdb_last_load_keys_loaded aof_rewrites aof_last_cow_size module_fork_last_cow_size
			aof_current_size aof_base_size aof_buffer_length aof_pending_bio_fsync aof_delayed_fsync`,
		max: `current_cow_size_age current_fork_perc rdb_bgsave_in_progress rdb_last_bgsave_time_sec rdb_current_bgsave_time_sec
			aof_rewrite_in_progress aof_rewrite_scheduled aof_last_rewrite_time_sec aof_current_rewrite_time_sec aof_rewrites_consecutive_failures
			aof_pending_rewrite module_fork_in_progress`,
		min:    "rdb_last_save_time aof_enabled",
		status: "rdb_last_bgsave_status aof_last_bgrewrite_status aof_last_write_status",
	}
	statsFields = masterFields{
		sum: `total_net_repl_input_bytes total_net_repl_output_bytes instantaneous_input_repl_kbps instantaneous_output_repl_kbps
			sync_full sync_partial_ok sync_partial_err expired_subkeys expired_time_cap_reached_count expire_cycle_cpu_milliseconds evicted_scripts
			total_eviction_exceeded_time total_forks migrate_cached_sockets slave_expires_tracked_keys active_defrag_hits active_defrag_misses
			active_defrag_key_hits active_defrag_key_misses total_active_defrag_time unexpected_error_replies dump_payload_sanitizations
			tracking_total_keys tracking_total_items total_reads_processed total_writes_processed io_threaded_reads_processed
			io_threaded_writes_processed reply_buffer_shrinks reply_buffer_expands eventloop_cycles eventloop_duration_sum
			eventloop_duration_cmd_sum instantaneous_eventloop_cycles_per_sec`,
		// Each master has the subscriptions and prefixes of all nodes (COMMANDS P1, I5).
		max: `pubsub_channels pubsub_patterns pubsubshard_channels tracking_total_prefixes expired_stale_perc current_eviction_exceeded_time
			latest_fork_usec current_active_defrag_time instantaneous_eventloop_duration_usec`,
	}
	replicationFields = masterFields{sum: "master_repl_offset repl_backlog_size repl_backlog_histlen", max: "repl_backlog_active"}
)

func (r *report) putMasterFields(f masterFields) {
	add := func(a, b float64) float64 { return a + b }
	for name := range strings.FieldsSeq(f.bytes) {
		if total, _, ok := r.fold(name, add); ok {
			r.putBytes(name, int64(total))
		}
	}
	r.putFolded(f.sum, add)
	r.putFolded(f.max, math.Max)
	r.putFolded(f.min, math.Min)
	for name := range strings.FieldsSeq(f.status) {
		status := ""
		for _, sample := range r.masters().Samples {
			if status == "" || sample.Info[name] == "err" {
				status = sample.Info[name]
			}
		}
		if status != "" {
			r.put(name, status)
		}
	}
}

func (r *report) putFolded(names string, op func(a, b float64) float64) {
	for name := range strings.FieldsSeq(names) {
		if total, decimals, ok := r.fold(name, op); ok {
			r.put(name, strconv.FormatFloat(total, 'f', decimals, 64))
		}
	}
}

// fold combines the masters' values of a numeric field. It also returns the number of decimals that they have.
func (r *report) fold(name string, op func(a, b float64) float64) (total float64, decimals int, ok bool) {
	for _, sample := range r.masters().Samples {
		value, err := strconv.ParseFloat(sample.Info[name], 64)
		if err != nil {
			continue
		}
		if value >= math.MaxInt64 { // an unsigned difference has underflowed
			value = 0
		}
		if ok {
			value = op(total, value)
		}
		_, fraction, _ := strings.Cut(sample.Info[name], ".")
		total, decimals, ok = value, len(fraction), true
	}
	return total, decimals, ok
}

// putMemoryRatios computes Redis's ratios from the sums.
func (r *report) putMemoryRatios() {
	sum := func(name string) float64 {
		total, _, _ := r.fold(name, func(a, b float64) float64 { return a + b })
		return total
	}
	ratio := func(name, format string, part, whole float64) {
		if whole <= 0 {
			part, whole = 0, 1
		}
		r.put(name, fmt.Sprintf(format, part/whole))
	}
	used, rss := sum("used_memory"), sum("used_memory_rss")
	ratio("used_memory_peak_perc", "%.2f%%", 100*used, sum("used_memory_peak"))
	ratio("used_memory_dataset_perc", "%.2f%%", 100*sum("used_memory_dataset"), used-sum("used_memory_startup"))
	ratio("mem_fragmentation_ratio", "%.2f", rss, rss-sum("mem_fragmentation_bytes"))
	ratio("allocator_frag_ratio", "%.2f", sum("allocator_allocated")+sum("allocator_frag_bytes"), sum("allocator_allocated"))
	ratio("allocator_rss_ratio", "%.2f", sum("allocator_resident"), sum("allocator_active"))
	ratio("rss_overhead_ratio", "%.2f", rss, sum("allocator_resident"))
}
