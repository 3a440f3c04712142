package raftstore

import (
	"os"
	"path/filepath"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sys/unix"
)

// Collector returns a Prometheus collector for the store's metrics.
func (s *Store) Collector() prometheus.Collector { return collector{s} }

type collector struct{ store *Store }

// commitTimes holds the leader's commit latency histograms.
type commitTimes struct {
	// change times state changes, and lease times no-op entries.
	change, lease prometheus.Observer
	all           *prometheus.HistogramVec
}

func newCommitTimes() commitTimes {
	all := prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name:    "codis_raft_commit_seconds",
		Help:    "Time for the leader to commit and apply a Raft log entry, for cluster state changes and for the no-op entries that accompany lease renewals.",
		Buckets: prometheus.ExponentialBuckets(0.0005, 2, 15), // 0.5 ms to 8.2 s
	}, []string{"kind"})
	return commitTimes{change: all.WithLabelValues("change"), lease: all.WithLabelValues("lease"), all: all}
}

// metric defines one metric. It is omitted from a scrape if value returns false.
type metric struct {
	desc  *prometheus.Desc
	kind  prometheus.ValueType
	value func(l sample) (value float64, ok bool)
}

// sample is the data from which metrics are computed, gathered once per scrape.
type sample struct {
	*Store
	Status
	// first and last are the log's first and last indexes, or 0 if unreadable.
	first, last uint64
	disk        unix.Statfs_t
	diskErr     error
}

func (s *Store) sample() sample {
	l := sample{Store: s, Status: s.Status()}
	l.first, _ = s.logs.FirstIndex() // 0 on an error
	l.last, _ = s.logs.LastIndex()
	l.diskErr = unix.Statfs(s.cfg.Dir, &l.disk)
	return l
}

func row(name, help string, kind prometheus.ValueType, value func(sample) (float64, bool)) metric {
	return metric{prometheus.NewDesc("codis_raft_"+name, help, nil, nil), kind, value}
}

func gauge(name, help string, value func(sample) float64) metric {
	return row(name, help, prometheus.GaugeValue, func(l sample) (float64, bool) { return value(l), true })
}

func counter(name, help string, value func(sample) float64) metric {
	return row(name, help, prometheus.CounterValue, func(l sample) (float64, bool) { return value(l), true })
}

var metrics = []metric{
	gauge("is_leader", "1 if this node is the leader.", func(l sample) float64 { return number(l.Role == RoleLeader) }),
	gauge("has_leader", "1 if this node knows the current leader.", func(l sample) float64 { return number(l.LeaderID != "") }),
	counter("leader_changes_total", "Total leader changes seen by this node.", func(l sample) float64 { return float64(l.events.leaderChanges.Load()) }),
	gauge("joined", "1 if this node is a cluster member.", func(l sample) float64 { return number(l.Joined) }),
	gauge("failed", "1 if this node has stopped participating in the cluster.", func(l sample) float64 { return number(l.Err() != nil) }),
	gauge("term", "Current Raft term.", func(l sample) float64 { return float64(l.Term) }),
	gauge("commit_index", "Index of the last entry known to be committed.", func(l sample) float64 { return float64(l.CommitIndex) }),
	gauge("applied_index", "Index of the last applied entry, including no-op entries.", func(l sample) float64 { return float64(l.AppliedIndex) }),
	gauge("table_epoch", "Epoch of the cluster state on this node.", func(l sample) float64 { return float64(l.State().Epoch) }),
	gauge("nodes", "Number of cluster members.", func(l sample) float64 { return float64(len(l.State().Nodes)) }),
	gauge("unprotected_nodes", "Number of nodes with weaker client authentication than their peers and without --allow-unprotected.", func(l sample) float64 { return float64(unprotected(l.State())) }),
	gauge("voters", "Number of voting members.", func(l sample) float64 { return float64(len(l.Voters)) }),
	gauge("nonvoters", "Number of non-voting members (learners).", func(l sample) float64 { return float64(len(l.Nonvoters)) }),
	gauge("lease_seconds", "Time until this node's lease expires unless it is renewed.", func(l sample) float64 { return l.LeaseLeft.Seconds() }),
	row("lease_age_seconds", "Time since this node sent its last successful lease renewal; absent before the first.", prometheus.GaugeValue,
		func(l sample) (float64, bool) {
			sent := l.RenewedAt()
			return time.Duration(l.now() - sent).Seconds(), sent > 0
		}),
	row("unreachable_nodes", "Number of nodes whose heartbeats fail; reported by the leader only.", prometheus.GaugeValue,
		func(l sample) (float64, bool) { return float64(len(l.Unreachable)), l.Role == RoleLeader }),
	row("unleased_nodes", "Number of members without a lease; reported by the leader only.", prometheus.GaugeValue, unleased),
	row("last_contact_seconds", "Time since the last contact with the leader; 0 on the leader, absent before the first contact.", prometheus.GaugeValue,
		func(l sample) (float64, bool) { return l.LastContact.Seconds(), l.LastContact >= 0 }),
	row("log_entries", "Number of Raft log entries not yet compacted into a snapshot.", prometheus.GaugeValue,
		func(l sample) (float64, bool) { return float64(l.last - l.first + 1), l.first > 0 && l.last >= l.first }),
	row("log_bytes", "Size of the Raft log file.", prometheus.GaugeValue, func(l sample) (float64, bool) {
		info, err := os.Stat(filepath.Join(l.cfg.Dir, raftFile))
		if err != nil {
			return 0, false
		}
		return float64(info.Size()), true
	}),
	row("disk_free_bytes", "Space available to this process on the file system of --dir.", prometheus.GaugeValue,
		func(l sample) (float64, bool) {
			return float64(l.disk.Bavail) * float64(l.disk.Bsize), l.diskErr == nil
		}),
	row("disk_bytes", "Size of the file system of --dir.", prometheus.GaugeValue,
		func(l sample) (float64, bool) {
			return float64(l.disk.Blocks) * float64(l.disk.Bsize), l.diskErr == nil
		}),
	counter("refused_connections_total", "Total connections to the peer port that failed authentication.", func(l sample) float64 { return float64(l.peers.port.Strangers()) }),
}

// unleased returns the number of members that the leader knows to have no lease.
func unleased(l sample) (float64, bool) {
	if l.Role != RoleLeader || l.Status.Nodes == nil {
		return 0, false
	}
	n := 0
	for id := range l.State().Nodes {
		if l.Status.Nodes[id].Left <= 0 {
			n++
		}
	}
	return float64(n), true
}

// Describe implements prometheus.Collector.
func (c collector) Describe(out chan<- *prometheus.Desc) {
	for _, m := range metrics {
		out <- m.desc
	}
	c.store.proposer.commits.all.Describe(out)
}

// Collect implements prometheus.Collector.
func (c collector) Collect(out chan<- prometheus.Metric) {
	l := c.store.sample()
	for _, m := range metrics {
		if value, ok := m.value(l); ok {
			out <- prometheus.MustNewConstMetric(m.desc, m.kind, value)
		}
	}
	c.store.proposer.commits.all.Collect(out)
}

func number(yes bool) float64 {
	if yes {
		return 1
	}
	return 0
}
