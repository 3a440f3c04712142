package node

import (
	"context"
	"math"
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"codis/admin/config"
	"codis/admin/internal/warning"
	"codis/migrate/failover"
	"codis/raftstore/topology"
)

var standbyLagDesc = prometheus.NewDesc("codis_standby_lag_seconds",
	"Age of the newest write of the group that the standby site is known to have; +Inf if it has no copy. Reported by the leader and the standby's nodes.", []string{"site", "group"}, nil)

var standbyMaxLagDesc = prometheus.NewDesc("codis_standby_max_lag_seconds", "Value of the setting standby-max-lag. Reported by the leader and the standby's nodes.", nil, nil)

func (n *Node) registerSiteMetrics(context.Context, *config.Ports) error {
	return n.metrics.Register(prometheus.CollectorFunc(func(ch chan<- prometheus.Metric) {
		s := n.store.State()
		if !warning.MeasuresLag(s, n.store.ID(), n.leads.Load()) {
			return
		}
		ch <- prometheus.MustNewConstMetric(standbyMaxLagDesc, prometheus.GaugeValue, s.Settings.Duration("standby-max-lag").Seconds())
		for _, c := range warning.CopiesAt(warning.Observation{State: s, Status: n.store.Status(), Servers: n.prober.Snapshot(), Now: time.Now()}, s.Sites.Standby) {
			lag := math.Inf(1)
			if c.Lag >= 0 {
				lag = c.Lag.Seconds()
			}
			ch <- prometheus.MustNewConstMetric(standbyLagDesc, prometheus.GaugeValue, lag, s.Sites.Standby, strconv.Itoa(c.Group))
		}
	}))
}

// checkSuccessor stops this site if a probe shows that another one has taken over. The peer port, which would tell, may be blocked.
func (n *Node) checkSuccessor(ctx context.Context) {
	s := n.store.State()
	if evidence := failover.FindSuccessor(s, n.prober.Snapshot()); evidence != nil {
		_, _ = n.store.Propose(ctx, topology.Command{Who: "node " + n.store.ID(), Body: *evidence}) // the next check retries
	}
}
