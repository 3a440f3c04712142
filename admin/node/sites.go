package node

import (
	"context"
	"math"
	"slices"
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

// recordSiteOutages adds to the history when another site becomes unreachable, and when it returns. It runs on the leader.
func (n *Node) recordSiteOutages(ctx context.Context) {
	repeat(ctx, func() {
		s := n.store.State()
		if s.Sites.Primary == "" || s.Format < topology.JournalFormat {
			return
		}
		status := n.store.Status()
		away := warning.UnreachableSites(warning.Observation{State: s, Status: status, Servers: n.prober.Snapshot(), Now: time.Now()})
		for _, site := range s.SiteNames() {
			note := topology.SiteNote{Site: site, Unreachable: slices.Contains(away, site)}
			leased := slices.ContainsFunc(s.NodesAt(site), func(id string) bool { return status.Nodes[id].Left > 0 && status.Nodes[id].Age < checkInterval })
			if note.Unreachable != s.NotedUnreachable(site) && (note.Unreachable || leased) { // a new leader has not heard from any node yet
				_, _ = n.store.Propose(ctx, topology.Command{Who: "leader " + n.store.ID(), Body: note}) // the next check retries
			}
		}
	})
}
