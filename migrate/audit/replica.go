package audit

import (
	"context"

	"codis/migrate/rdb"
	"codis/migrate/redis"
)

// Link is a replica, or a future replica, and its master.
type Link struct{ Replica, Master redis.Target }

// CheckReplica fails if the replica has diverged, or needs a full sync that it cannot load.
func CheckReplica(ctx context.Context, l Link) error {
	replica, err := redis.Dial(ctx, l.Replica)
	if err != nil {
		return err
	}
	defer replica.Close()
	now, err := Read(ctx, replica)
	if err != nil {
		return err
	}
	if err := now.Diverged(); err != nil || now.LinkUp {
		return err
	}
	master, err := redis.Dial(ctx, l.Master)
	if err != nil {
		return err
	}
	defer master.Close()
	version, err := rdb.VersionOf(ctx, master)
	if err != nil || version == 0 {
		return err
	}
	return rdb.CheckVersion(ctx, replica, version)
}
