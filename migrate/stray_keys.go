package migrate

import (
	"context"
	"errors"
	"fmt"

	"codis/migrate/mover"
	"codis/migrate/pipeline"
	"codis/migrate/tasks"
	"codis/raftstore/topology"
)

// errLeftovers is returned when the target has keys in the migrating slots and the job has no consent to delete them.
var errLeftovers = errors.New("the target has stray keys in these slots, invisible to clients")

// leftovers describes the keys that a target already has in the slots that are about to migrate to it. Clients cannot reach them;
// they remain from an earlier migration or were written directly.
type leftovers struct {
	count   int64
	example string
}

// findLeftovers scans a server for keys that match.
func findLeftovers(ctx context.Context, c *pipeline.Conn, match mover.Match) (found leftovers, err error) {
	err = mover.Scan(match)(ctx, c, func(db pipeline.Database, names [][]byte) error {
		if found.count == 0 {
			found.example = fmt.Sprintf("%.64q in database %d", pipeline.Text(names[0]), db.Number)
		}
		found.count += int64(len(names))
		return nil
	})
	return found, err
}

// asError returns an error that describes the stray keys. The about argument is printed before their count.
func (f leftovers) asError(about string) error {
	return fmt.Errorf("%w: %s%d, such as %s; recover them with CODIS.FSCK REPAIR RESCUE while no job runs, or delete them by migrating with CONSENT",
		errLeftovers, about, f.count, f.example)
}

// unfollowedBatchKeys is the approximate number of keys that can be copied during a pause. It limits the batch size if the source
// denies access to its replication stream.
const unfollowedBatchKeys = 5000

// prepare runs the preflight checks for a batch and chooses its slots. Once per job and target, it also checks for stray keys and
// deletes them if the job has consent. unfollowed reports that the source denies access to its stream.
func (r *run) prepare(ctx context.Context, s *topology.State, t *task) (unfollowed bool, err error) {
	report, unfollowed, err := r.c.checkPair(ctx, s, pairMoves{from: t.from, to: t.to, moves: t.moves, job: s.Jobs[t.job]})
	if err == nil {
		err = report.Err()
	}
	if err != nil {
		return false, err
	}
	// takeOver also counts the source's keys, which determines the batch size below.
	if err := r.takeOver(ctx, s, t.from); err != nil {
		return false, err
	}
	if s.Jobs[t.job].Rule != "" {
		return unfollowed, r.prepareRule(ctx, s, t)
	}
	pending := firstSlots(s.Pending(s.Jobs[t.job]), t.moves[0], topology.SlotCount)
	eligible := r.c.progressOf(t.job).postponed.eligible(pending)
	r.mu.Lock()
	if perSlot := r.perSlot[t.from]; unfollowed && perSlot > 0 {
		r.maxSlots[[2]int{t.from, t.to}] = max(1, int(min(unfollowedBatchKeys/perSlot, topology.SlotCount)))
	}
	t.moves = firstSlots(eligible, t.moves[0], batchSlots(s, observation{perSlot: r.perSlot, slotBytes: r.slotBytes, maxSlots: r.maxSlots}, t.taskKey))
	r.mu.Unlock()
	if len(t.moves) == 0 { // since the task was planned, the job was cancelled or the slots have migrated
		return false, tasks.ErrStale
	}
	if err := r.c.checkRoom(ctx, s, pairMoves{from: t.from, to: t.to, moves: t.moves}); err != nil {
		return false, err
	}
	return unfollowed, r.clearTarget(ctx, s, t, pending)
}

// clearTarget ensures that the target has no keys in the slots that the job will migrate to it. A master that was demoted and
// promoted again is rescanned, because a failover may have lost the deletion of this job's copies.
func (r *run) clearTarget(ctx context.Context, s *topology.State, t *task, pending []topology.SlotMove) error {
	key := foreignKey{job: t.job, from: t.from, to: t.to, runID: runIDOf(s, t.to, s.Groups[t.to].Master)}
	r.mu.Lock()
	since, again := r.clean[key]
	r.mu.Unlock()
	if again && since == s.Groups[t.to].Promoted {
		return nil
	}
	// A repair deletes misplaced keys. After this barrier, every node knows of the job, so no repair can mistake the job's copies
	// for such keys.
	if _, err := r.c.barrier(ctx, s); err != nil {
		return err
	}
	slots := slotsOf(pending)
	match := mover.InSlots(s.Placement(), &slots)
	name, release := r.newName()
	defer release()
	c, err := r.connectAsOwner(ctx, s, t.to, name)
	if err != nil {
		return err
	}
	defer c.Close()
	found, err := findLeftovers(ctx, c, match)
	if err != nil {
		return err
	}
	if found.count > 0 {
		if !again && !s.Jobs[t.job].Options.Consent {
			return found.asError("")
		}
		if err := r.confirm(ctx); err != nil {
			return err
		}
		deleted, err := mover.Drop(ctx, c, mover.Scan(match))
		if err != nil {
			return err
		}
		r.c.log.Info("deleted stray keys on the target", "job", t.job, "group", t.to, "keys", deleted)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.clean[key] = s.Groups[t.to].Promoted
	return nil
}
