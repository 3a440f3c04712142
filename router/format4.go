package router

import (
	"github.com/prometheus/client_golang/prometheus"

	"codis/raftstore/topology"
	"codis/router/internal/stats"
)

// This file holds what remains of the migration protocol of storage format 4, which moved keys one by one while clients
// used the target. Such a job may still be running after an upgrade. Its slots stay paused until the leader has finished
// or reverted it.

// format4Split reports whether the keys of a paused slot are spread over both groups, so that scans must wait.
func format4Split(s *topology.Slot) bool { return format4Migrating(s) || s != nil && s.Reverse }

// format4Migrating reports whether clients have already used the migration's target. That phase began with a barrier, so requests
// from this node's earlier processes need no draining.
func format4Migrating(s *topology.Slot) bool { return s != nil && s.Phase == topology.PhaseMigrating }

var (
	format4Descs = []*prometheus.Desc{
		stats.Describe("big_key_reads_total", "Deprecated, always 0. Storage format 4 counted reads of large keys from a migration's source group."),
		stats.Describe("big_key_waits_total", "Deprecated, always 0. Storage format 4 counted requests that waited for a large key to migrate."),
		stats.Describe("moved_on_access_total", "Deprecated, always 0. Storage format 4 counted keys migrated on client access."),
	}
	format4Gauge     = stats.Describe("keys_moving_on_access", "Deprecated, always 0. See codis_moved_on_access_total.")
	format4Histogram = stats.Describe("move_on_access_seconds", "Deprecated, always empty. See codis_moved_on_access_total.")
)

// emitFormat4Metrics keeps existing dashboards and alerts valid.
func emitFormat4Metrics(out stats.Emitter) {
	for _, d := range format4Descs {
		out.Counter(d, 0)
	}
	out.Gauge(format4Gauge, 0)
	out.Histogram(format4Histogram, &stats.Histogram{})
}
