package failover

import (
	"context"
	"fmt"
	"strconv"

	"codis/migrate/fence"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// databasesUsed is the number of databases in which a legacy (format 4) migration created fence keys.
const databasesUsed = 16

// checkFences returns an error if a server lacks the fence keys or migrated-key sets of a running legacy (format 4) batch (SAFETY
// F6). All replicas had acknowledged those keys, so a replica without them is stale, and requests in flight rely on the fences.
func checkFences(ctx context.Context, c *resp.Client, s *topology.State, group int) error {
	for id, j := range s.Jobs {
		for _, b := range j.Batches {
			from, to := b.Pair()
			if b.Phase != topology.BatchMigrating || from != group && to != group {
				continue
			}
			check := hasFences
			if to == group {
				check = hasMovedSets
			}
			if err := check(ctx, c, b); err != nil {
				return fmt.Errorf("batch %d of job %d: %w", b.Epoch, id, err)
			}
		}
	}
	return nil
}

// hasFences checks that the batch's fence key exists in every database.
func hasFences(ctx context.Context, c *resp.Client, b topology.Batch) error {
	get := []string{"GET", string(fence.AppendFenceKey(nil, b.Epoch))}
	return eachDatabase(ctx, c, get, func(db int, r resp.Reply) error {
		if r.Text() != strconv.FormatUint(b.Epoch, 10) {
			return fmt.Errorf("the fence in database %d is missing", db)
		}
		return nil
	})
}

// hasMovedSets checks the sets of migrated keys. They always exist in database 0, and in each other database that receives keys. A
// database must have all of them or none.
func hasMovedSets(ctx context.Context, c *resp.Client, b topology.Batch) error {
	exists := []string{"EXISTS"}
	for _, slot := range b.Slots() {
		exists = append(exists, string(fence.AppendMovedKey(nil, slot, b.Epoch)))
	}
	return eachDatabase(ctx, c, exists, func(db int, r resp.Reply) error {
		if missing := len(b.Slots()) - int(r.Int); missing > 0 && (r.Int > 0 || db == 0) {
			return fmt.Errorf("%d sets of migrated keys in database %d are missing", missing, db)
		}
		return nil
	})
}

// eachDatabase runs a command in every database, passes each reply to check, and selects database 0 again.
func eachDatabase(ctx context.Context, c *resp.Client, command []string, check func(db int, r resp.Reply) error) error {
	cmds := make([][]string, 0, 2*databasesUsed+1)
	for db := range databasesUsed {
		cmds = append(cmds, []string{"SELECT", strconv.Itoa(db)}, command)
	}
	replies, err := c.Pipeline(ctx, append(cmds, []string{"SELECT", "0"})...)
	if err != nil {
		return redis.Explain(c.Addr(), err)
	}
	for db := range databasesUsed {
		if replies[2*db].Err() != nil {
			break // the server has no more databases
		}
		r := replies[2*db+1]
		if err := r.Err(); err != nil {
			return redis.Explain(c.Addr(), err)
		}
		if err := check(db, r); err != nil {
			return err
		}
	}
	return nil
}
