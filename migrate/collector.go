package migrate

import (
	"math"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"codis/raftstore/topology"
)

// moved counts the keys and bytes that this process has migrated.
type moved struct{ keys, bytes atomic.Int64 }

var (
	slotsDesc = prometheus.NewDesc("codis_slots",
		"Number of slots by phase: unassigned, serving, holding, migrating.", []string{"phase"}, nil)
	jobsDesc = prometheus.NewDesc("codis_jobs",
		"Number of jobs by state, including retained finished jobs.", []string{"state"}, nil)
	blockedDesc = prometheus.NewDesc("codis_jobs_hindered",
		"Number of running jobs that are blocked. CODIS.JOBS shows the reason.", nil, nil)
	leftDesc = prometheus.NewDesc("codis_job_slots_left",
		"Number of slots that unfinished jobs have yet to migrate.", nil, nil)
	quietDesc = prometheus.NewDesc("codis_job_quiet_seconds",
		"Longest time since a running job reported progress or a reason for waiting; 0 if no job is running.", nil, nil)
	keysDesc = prometheus.NewDesc("codis_mover_keys_total",
		"Total keys migrated by this node as leader.", nil, nil)
	bytesDesc = prometheus.NewDesc("codis_mover_bytes_total",
		"Total bytes migrated by this node as leader.", nil, nil)
	rateDesc = prometheus.NewDesc("codis_mover_keys_per_second",
		"Migration throughput of this node across all jobs, in keys per second.", nil, nil)
	etaDesc = prometheus.NewDesc("codis_mover_eta_seconds",
		"Estimated time until all jobs that this node runs are finished; NaN if unknown.", nil, nil)
)

// Collector returns the Prometheus collector for slots and jobs. Every node exports the table metrics; the mover metrics advance
// only on the leader.
func (c *Controller) Collector() prometheus.Collector { return collector{c} }

type collector struct{ c *Controller }

// Describe implements prometheus.Collector.
func (c collector) Describe(out chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{slotsDesc, jobsDesc, blockedDesc, leftDesc, quietDesc, keysDesc, bytesDesc, rateDesc, etaDesc} {
		out <- d
	}
}

// Collect implements prometheus.Collector.
func (c collector) Collect(out chan<- prometheus.Metric) {
	gauge := func(d *prometheus.Desc, v float64, labels ...string) {
		out <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
	}
	s := c.c.store.State()
	sum := summarize(s, time.Now())
	for phase, n := range sum.slots {
		gauge(slotsDesc, float64(n), topology.Phase(phase).String())
	}
	for _, state := range jobStates {
		gauge(jobsDesc, float64(sum.jobs[state]), string(state))
	}
	gauge(blockedDesc, float64(sum.blocked))
	gauge(leftDesc, float64(sum.left))
	gauge(quietDesc, sum.quiet.Seconds())
	rate, eta := 0.0, 0.0
	for id := range s.Jobs {
		live, ok := c.c.Live(id)
		switch {
		case !ok:
		case live.ETA < 0:
			eta = math.NaN()
		default:
			eta = max(eta, float64(live.ETA)) // max propagates NaN
		}
		rate += live.KeysPerSecond
	}
	gauge(rateDesc, rate)
	gauge(etaDesc, eta)
	out <- prometheus.MustNewConstMetric(keysDesc, prometheus.CounterValue, float64(c.c.moved.keys.Load()))
	out <- prometheus.MustNewConstMetric(bytesDesc, prometheus.CounterValue, float64(c.c.moved.bytes.Load()))
}

var jobStates = []topology.JobState{
	topology.JobRunning, topology.JobPaused, topology.JobCancelling, topology.JobDone, topology.JobCancelled, topology.JobFailed,
}

// summary holds the metrics that are derived from a table.
type summary struct {
	slots         [topology.PhaseMigrating + 1]int
	jobs          map[topology.JobState]int
	blocked, left int
	// quiet is the longest time since a running job reported anything.
	quiet time.Duration
}

func summarize(s *topology.State, now time.Time) summary {
	sum := summary{jobs: map[topology.JobState]int{}}
	for i := range s.Slots {
		sum.slots[s.Slots[i].Phase]++
	}
	for _, j := range s.Jobs {
		sum.jobs[j.State]++
		if j.State.Finished() {
			continue
		}
		sum.left += max(0, j.Progress.SlotsTotal-j.Progress.SlotsDone)
		if j.State == topology.JobPaused {
			continue
		}
		if j.Reason != "" {
			sum.blocked++
		}
		sum.quiet = max(sum.quiet, now.Sub(time.UnixMilli(max(j.CreatedAt, j.Progress.At))))
	}
	return sum
}
