// Package backend checks Redis servers and configures their replication before they join a group.
// Its callers commit the topology change.
package backend

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"codis/migrate/audit"
	"codis/migrate/failover"
	"codis/migrate/keyspace"
	"codis/migrate/redis"
	"codis/migrate/writefence"
	"codis/raftstore/topology"
)

// Redis holds the functions that contact Redis servers, so that tests can inject faults. They must be safe for concurrent use, and
// may block until their context is done.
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

// TrySetting checks whether a server accepts a configuration value. It restores the old value in the same transaction, so no other
// client can observe the change.
func TrySetting(ctx context.Context, t redis.Target, name, value string) error {
	client, err := redis.Dial(ctx, t)
	if err != nil {
		return err
	}
	defer client.Close()
	old, err := client.Do(ctx, "CONFIG", "GET", name)
	if err != nil || len(old.Array) != 2 {
		return cmp.Or(err, errors.New("unknown parameter"))
	}
	replies, err := client.Pipeline(ctx, []string{"MULTI"}, []string{"CONFIG", "SET", name, value}, []string{"CONFIG", "SET", name, old.Array[1].Text()}, []string{"EXEC"})
	if err != nil {
		return err
	}
	if results := replies[3].Array; len(results) > 0 {
		return results[0].Err()
	}
	return replies[3].Err()
}

// SyncProgress describes the progress of a full sync.
func SyncProgress(r redis.Replication) string {
	if r.SyncTotal == 0 {
		return fmt.Sprintf("%d bytes so far", r.SyncRead)
	}
	return fmt.Sprintf("%d of %d bytes", r.SyncRead, r.SyncTotal)
}
