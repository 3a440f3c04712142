package admin

import (
	"context"
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"codis/admin/internal/warning"
)

const (
	// healthTTL is how long the problems are cached. The cache bounds the cost of unauthenticated requests.
	healthTTL = 2 * time.Second
	// healthTimeout limits the wait for the leader, so that a frozen leader does not fail the scrapes of the other nodes.
	healthTimeout = 500 * time.Millisecond
)

// healthCache holds the latest result of cachedHealth.
type healthCache struct {
	mu       sync.Mutex
	status   string
	problems []Warning
	at       time.Time
}

// Health returns the cluster's health: ok, degraded, critical or down.
func (o *Ops) Health(ctx context.Context) string {
	status, _ := o.cachedHealth(ctx)
	return status
}

// cachedHealth returns the health and the problems that CODIS.INFO shows on this node.
func (o *Ops) cachedHealth(ctx context.Context) (string, []Warning) {
	o.health.mu.Lock()
	defer o.health.mu.Unlock()
	if time.Since(o.health.at) > healthTTL {
		// A caller that disconnects must not leave the others with a result that lacks the leader's problems.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), healthTimeout)
		defer cancel()
		v, err := o.overview(ctx, Caller{}, infoRequest{})
		if err != nil {
			return "down", nil
		}
		o.health.status, o.health.problems, o.health.at = v.Health, v.Warnings, time.Now()
	}
	return o.health.status, o.health.problems
}

var (
	healthDesc  = prometheus.NewDesc("codis_health", "Cluster health as codis info shows it on this node: 0 ok, 1 degraded, 2 critical, 3 down.", nil, nil)
	problemDesc = prometheus.NewDesc("codis_problem", "Number of such problems that codis info shows on this node; absent if there are none.",
		[]string{"code", "level", "node_id", "group", "server", "caused_by"}, nil)
	nodeInfoDesc = prometheus.NewDesc("codis_node_info", "Always 1, labeled with this node's ID and the URL of its dashboard.", []string{"node_id", "url"}, nil)
)

// HealthCollector exports the cluster's health and problems. url is the base URL of this node's HTTP port, to which alerts link.
func (o *Ops) HealthCollector(url string) prometheus.Collector { return healthCollector{o, url} }

type healthCollector struct {
	ops *Ops
	url string
}

func (healthCollector) Describe(out chan<- *prometheus.Desc) {
	out <- healthDesc
	out <- problemDesc
	out <- nodeInfoDesc
}

func (c healthCollector) Collect(out chan<- prometheus.Metric) {
	status, problems := c.ops.cachedHealth(context.Background())
	out <- prometheus.MustNewConstMetric(healthDesc, prometheus.GaugeValue, float64(healthIndex(status)))
	out <- prometheus.MustNewConstMetric(nodeInfoDesc, prometheus.GaugeValue, 1, c.ops.cfg.Store.Status().ID, c.url)
	for s, n := range warning.CountSeries(problems) {
		out <- prometheus.MustNewConstMetric(problemDesc, prometheus.GaugeValue, float64(n), s.Code, s.Level, s.Node, s.Group, s.Server, s.CausedBy)
	}
}

// healthIndex returns the position of a health state in badges. An unknown state counts as down.
func healthIndex(status string) int {
	for at, b := range badges {
		if b.health == status {
			return at
		}
	}
	return len(badges) - 1
}

// badges lists the health states of /health.svg and their colours. The image's width, badgeWidth plus the index in this list,
// encodes the state: another cluster's dashboard cannot read a cross-origin image, but can measure its width.
var badges = []struct{ health, colour string }{{"ok", "#1a7f37"}, {"degraded", "#9a6700"}, {"critical", "#c4320a"}, {"down", "#a40e26"}}

const badgeWidth = 90

// badge returns a handler that renders the cluster's health as an SVG image for embedding in other pages.
func badge(health func(context.Context) string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		at := healthIndex(health(r.Context()))
		w.Header().Set("Content-Type", "image/svg+xml")
		w.Header().Set("Content-Security-Policy", "default-src 'none'")
		// A write error means that the client has disconnected.
		_, _ = fmt.Fprintf(w, `<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="20" role="img" aria-label="%[2]s"><rect width="100%%" height="100%%" rx="4" fill="%[3]s"/>`+
			`<text x="50%%" y="14" text-anchor="middle" font-family="sans-serif" font-size="12" fill="#fff">%[2]s</text></svg>`, badgeWidth+at, badges[at].health, badges[at].colour)
	}
}
