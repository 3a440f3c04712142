// Package backend checks Redis servers and configures their replication before they join a group.
// Its callers commit the topology change.
package backend

import (
	"context"
	"fmt"
	"time"

	"codis/migrate/audit"
	"codis/migrate/failover"
	"codis/migrate/keyspace"
	"codis/migrate/redis"
	"codis/migrate/writefence"
	"codis/raftstore/topology"
)

// Redis holds the functions that reach Redis servers; tests replace them to inject faults.
// Calls may overlap, and block until their context ends.
type Redis struct {
	Inspect                func(context.Context, redis.Target) (redis.Facts, error)
	BeginFollow, AwaitCopy func(context.Context, failover.FollowRequest) (failover.FollowProgress, error)
	Release                func(context.Context, redis.Target) error
	Stand                  func(context.Context, failover.Succession) (failover.Standing, error)
	Succeed                func(context.Context, failover.Succession) error
	Users                  func(context.Context, redis.Target) ([]string, error)
	Sample                 func(context.Context, redis.Target) (audit.Sample, error)
	CheckReplica           func(context.Context, audit.Link) error
	PrepareFence           func(context.Context, redis.Target) (*writefence.Fence, error)
	ForgetPromotion        func(context.Context, failover.Forget) error
	GiveFunctions          func(context.Context, *topology.State, int) (failover.Functions, error)
	Measure                func(context.Context, keyspace.Survey) (keyspace.Load, error)
	InspectKeys            func(context.Context, keyspace.Question) (keyspace.Findings, error)
	DropReserved           func(context.Context, redis.Target, []keyspace.Reserved) (int64, error)
	DropOthers             func(context.Context, redis.Target, []keyspace.Reserved, keyspace.Guard) (int64, error)
	DeleteForeign          func(context.Context, redis.Target, keyspace.Guard) (int64, error)
	Bring                  func(context.Context, keyspace.Rescue) (keyspace.Rescued, error)
}

// WithTimeFraction returns a context that expires after a fraction of ctx's remaining time.
func WithTimeFraction(ctx context.Context, part float64) (context.Context, context.CancelFunc) {
	deadline, ok := ctx.Deadline()
	if !ok {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, time.Duration(part*float64(time.Until(deadline))))
}

// SyncProgress describes the progress of a full sync.
func SyncProgress(r redis.Replication) string {
	if r.SyncTotal == 0 {
		return fmt.Sprintf("%d bytes so far", r.SyncRead)
	}
	return fmt.Sprintf("%d of %d bytes", r.SyncRead, r.SyncTotal)
}
