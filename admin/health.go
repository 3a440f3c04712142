package admin

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"
)

// healthTTL is how long Health caches its result. The cache bounds the cost of unauthenticated requests.
const healthTTL = 2 * time.Second

// healthCache holds the latest result of Health.
type healthCache struct {
	mu     sync.Mutex
	status string
	at     time.Time
}

// Health returns the cluster's health: ok, degraded, critical or down.
func (o *Ops) Health(ctx context.Context) string {
	o.health.mu.Lock()
	defer o.health.mu.Unlock()
	if time.Since(o.health.at) > healthTTL {
		v, err := o.overview(ctx, Caller{}, infoRequest{})
		if err != nil {
			return "down"
		}
		o.health.status, o.health.at = v.Health, time.Now()
	}
	return o.health.status
}

// badges lists the health states of /health.svg and their colours. The image's width, badgeWidth plus the index in this list,
// encodes the state: another cluster's dashboard cannot read a cross-origin image, but can measure its width.
var badges = []struct{ health, colour string }{{"ok", "#1a7f37"}, {"degraded", "#9a6700"}, {"critical", "#c4320a"}, {"down", "#a40e26"}}

const badgeWidth = 90

// badge returns a handler that renders the cluster's health as an SVG image for embedding in other pages.
func badge(health func(context.Context) string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		status := health(r.Context())
		at := slices.IndexFunc(badges, func(b struct{ health, colour string }) bool { return b.health == status })
		if at < 0 {
			at = len(badges) - 1
		}
		w.Header().Set("Content-Type", "image/svg+xml")
		w.Header().Set("Content-Security-Policy", "default-src 'none'")
		// A write error means that the client has disconnected.
		_, _ = fmt.Fprintf(w, `<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="20" role="img" aria-label="%[2]s"><rect width="100%%" height="100%%" rx="4" fill="%[3]s"/>`+
			`<text x="50%%" y="14" text-anchor="middle" font-family="sans-serif" font-size="12" fill="#fff">%[2]s</text></svg>`, badgeWidth+at, badges[at].health, badges[at].colour)
	}
}
