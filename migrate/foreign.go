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

// errLeftovers is returned when the target has keys of the slots and nobody has agreed to their deletion.
var errLeftovers = errors.New("the target has stray keys in these slots, invisible to clients")

// leftovers are keys that the target already has of slots that are about to move there. No client can reach them: they are
// from an earlier time, or were put there by hand.
type leftovers struct {
	count   int64
	example string
}

// lookFor looks through all keys of a server for those of the slots.
func lookFor(ctx context.Context, c *pipeline.Conn, match mover.Match) (found leftovers, err error) {
	err = mover.Scan(match)(ctx, c, func(db pipeline.Database, words [][]byte) error {
		if found.count == 0 {
			found.example = fmt.Sprintf("%.64q in database %d", pipeline.Text(words[0]), db.Number)
		}
		found.count += int64(len(words))
		return nil
	})
	return found, err
}

// inTheWay returns the error for what was found. about is put before the number.
func (f leftovers) inTheWay(about string) error {
	return fmt.Errorf("%w: %s%d, such as %s; recover them with CODIS.FSCK REPAIR RESCUE while no job runs, or delete them by migrating with CONSENT",
		errLeftovers, about, f.count, f.example)
}

// heldKeys is about how many keys clients can wait for, where the source does not let us follow its writes.
const heldKeys = 5000

// prepare checks what a batch depends on, and says how many slots it gets. Once for each job and target it also looks for
// keys that are in the way, and deletes them if the job has consent. unfollowed says that the source can't be followed.
func (r *run) prepare(ctx context.Context, s *topology.State, t *task) (unfollowed bool, err error) {
	report, unfollowed, err := r.c.checkPair(ctx, s, pairMoves{from: t.from, to: t.to, moves: t.moves, job: s.Jobs[t.job]})
	if err == nil {
		err = report.Err()
	}
	if err != nil {
		return false, err
	}
	// This counts the keys of the source, so only now it is certain how many slots there should be.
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
		r.most[[2]int{t.from, t.to}] = max(1, int(min(heldKeys/perSlot, topology.SlotCount)))
	}
	t.moves = firstSlots(eligible, t.moves[0], batchSlots(s, observation{perSlot: r.perSlot, slotBytes: r.slotBytes, most: r.most}, t.taskKey))
	r.mu.Unlock()
	if len(t.moves) == 0 { // the job has been cancelled since this was planned, or these slots have moved
		return false, tasks.ErrStale
	}
	if err := r.c.checkRoom(ctx, s, pairMoves{from: t.from, to: t.to, moves: t.moves}); err != nil {
		return false, err
	}
	return unfollowed, r.makeRoom(ctx, s, t, pending)
}

// makeRoom makes sure that the target has no key of the slots that the job will move there. A server that had none, lost its
// place as the master and got it back may have copies of this job again: their deletion was lost in a failover.
func (r *run) makeRoom(ctx context.Context, s *topology.State, t *task, pending []topology.SlotMove) error {
	key := foreignKey{job: t.job, from: t.from, to: t.to, runID: runIDOf(s, t.to, s.Groups[t.to].Master)}
	r.mu.Lock()
	since, again := r.clean[key]
	r.mu.Unlock()
	if again && since == s.Groups[t.to].Promoted {
		return nil
	}
	// A repair deletes keys that the target should not have. It takes no copy for one once its node has the job in its table.
	if _, err := r.c.barrier(ctx, s); err != nil {
		return err
	}
	slots := slotsOf(pending)
	match := mover.InSlots(s.Placement(), &slots)
	name, ended := r.newName()
	defer ended()
	c, err := r.own(ctx, s, t.to, name)
	if err != nil {
		return err
	}
	defer c.Close()
	found, err := lookFor(ctx, c, match)
	if err != nil {
		return err
	}
	if found.count > 0 {
		if !again && !s.Jobs[t.job].Options.Consent {
			return found.inTheWay("")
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
