package journal

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// Collector returns the journal's metrics.
func (s *Store) Collector() prometheus.Collector {
	return collector{
		store:  s,
		bytes:  prometheus.NewDesc("codis_journal_bytes", "Size of the replaced AOF files that this node keeps, without kept copies.", nil, nil),
		window: prometheus.NewDesc("codis_journal_window_seconds", "Time for which this node has journal files of all of its servers; 0 if it has none.", nil, nil),
		maxAge: prometheus.NewDesc("codis_journal_max_age_seconds", "Value of the setting journal-max-age.", nil, nil),
	}
}

type collector struct {
	store                 *Store
	bytes, window, maxAge *prometheus.Desc
}

func (c collector) Describe(to chan<- *prometheus.Desc) { prometheus.DescribeByCollect(c, to) }

func (c collector) Collect(to chan<- prometheus.Metric) {
	state, _ := c.store.cfg.State()
	status, window := c.store.Status(), 0.0
	if status.From != 0 {
		window = time.Since(time.UnixMilli(status.From)).Seconds()
	}
	to <- prometheus.MustNewConstMetric(c.bytes, prometheus.GaugeValue, float64(status.Bytes))
	to <- prometheus.MustNewConstMetric(c.window, prometheus.GaugeValue, window)
	to <- prometheus.MustNewConstMetric(c.maxAge, prometheus.GaugeValue, state.Settings.Duration("journal-max-age").Seconds())
}
