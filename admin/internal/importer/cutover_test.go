package importer

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"codis/admin/admintest"
	"codis/migrate/failover"
	"codis/migrate/redis"
)

// TestAwaitReady checks that a timeout during a query still reports what blocked the cutover.
func TestAwaitReady(t *testing.T) {
	t.Parallel()
	queries := 0
	im := &Importer{Log: slog.New(slog.DiscardHandler)}
	admintest.NewServers().Fill(&im.Redis)
	im.Redis.Stand = func(ctx context.Context, _ failover.Succession) (failover.Standing, error) {
		if queries++; queries > 1 {
			<-ctx.Done()
			return failover.Standing{}, ctx.Err()
		}
		return failover.Standing{Heir: redis.Replication{LinkUp: true}, Users: []string{"10.0.0.9:4711 (get)"}}, nil
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if err := im.awaitReady(ctx, make([]handover, 1)); err == nil || !strings.Contains(err.Error(), "10.0.0.9:4711") {
		t.Errorf("got %v", err)
	}
}
