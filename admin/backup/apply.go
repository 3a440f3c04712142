package backup

import (
	"context"
	"errors"
	"fmt"
	"time"

	"codis/admin"
	"codis/raftstore/topology"
	"codis/router/usertext"
)

// This file has the part of a rewind that changes keys.

// maxPasses is the maximum number of times that the changes are sent if masters keep changing.
const maxPasses = 4

// apply records the start in the journal, and makes the changes.
func (r *rewinder) apply(ctx context.Context) error {
	source := "to " + r.past.name
	if r.From != "" {
		source = fmt.Sprintf("from %.80s", r.past.name)
	}
	undo, err := r.lease.begin(ctx, fmt.Sprintf("%s: keys to create %d, overwrite %d, delete %d", source, r.result.Create.Count, r.result.Overwrite.Count, r.result.Delete.Count))
	if err != nil {
		return withOutcome(err, "nothing was changed")
	}
	defer r.lease.end(ctx)
	if undo != 0 {
		r.result.Undo = r.undoCommand(undo)
		r.reportf("Writing the keys. The state before is that of %s.", topology.FormatTime(undo))
	}
	planned := r.result.Changes()
	done, err := r.writeUntilStable(ctx)
	if err == nil {
		return nil
	}
	if ctx.Err() != nil {
		err = fmt.Errorf("interrupted: %w", context.Cause(ctx))
	}
	outcome := fmt.Sprintf("the rewind may be incomplete: %d of %d changes were acknowledged; to finish it, run the command again", done, planned)
	if r.From == "" {
		outcome += " with --to " + r.past.name
	}
	if r.result.Undo != "" {
		outcome += "; to undo it, run: " + r.result.Undo
	}
	return fmt.Errorf("%v; %s", err, outcome)
}

func (r *rewinder) undoCommand(at int64) string {
	undo := []string{"codis", "rewind", "--to", topology.FormatTime(at)}
	if r.Match != "" {
		undo = append(undo, "--match", r.Match)
	}
	if r.DB != nil {
		undo = append(undo, "--db", fmt.Sprint(*r.DB))
	}
	if undo = append(undo, "--exact"); r.MakeRoom {
		undo = append(undo, "--make-room")
	}
	return usertext.Shell(undo...)
}

// writeUntilStable sends the changes, and sends them again if a master has changed meanwhile, because its successor may lack some. It
// returns the number of changes that were acknowledged.
func (r *rewinder) writeUntilStable(ctx context.Context) (done int64, _ error) {
	before, err := r.processes(ctx)
	for pass := 0; err == nil; pass++ {
		if pass == maxPasses {
			return done, errors.New("the masters keep changing")
		}
		if err := r.step("writing the keys", func(m *meter) error {
			defer func() { done = max(done, m.keys.Load()) }()
			return r.writeAll(ctx, m, pass == 0)
		}); err != nil {
			return done, err
		}
		var now map[admin.GroupID]string
		if now, err = r.processes(ctx); err != nil {
			break
		}
		changed := changedGroup(before, now)
		if changed == 0 {
			return done, nil
		}
		r.reportf("The master of group %d has changed, so the keys are written again.", changed)
		before = now
	}
	return done, err
}

// writeAll sends every batch once. Only the first pass checks the memory and counts the keys that clients have created.
func (r *rewinder) writeAll(ctx context.Context, m *meter, first bool) error {
	m.planned.Store(r.result.Changes())
	masters, checked, room, remaining := &masters{Config: r.Config, evict: r.MakeRoom}, time.Time{}, usage{}, r.need()
	write := func(b batch) error {
		// Clients use memory too, so check it again every second, and once the rewind has written as much as the last check allowed.
		if first && (time.Since(checked) > time.Second || !room.covers(b.Usage)) {
			room, checked = b.Usage.atLeast(checkEvery, remaining), time.Now()
			if err := masters.check(ctx, room); err != nil {
				return err
			}
		}
		room.subtract(b.Usage)
		remaining.subtract(b.Usage)
		if err := r.lease.renew(ctx); err != nil {
			return err
		}
		existing, err := r.cluster.write(ctx, b)
		if err != nil {
			return err
		}
		if m.keys.Add(int64(b.Keys)); first {
			r.result.Create.Count, r.result.Unchanged = r.result.Create.Count-existing, r.result.Unchanged+existing
		}
		return nil
	}
	order := []*spool{&r.writes, &r.deletions}
	if r.MakeRoom {
		order = []*spool{&r.deletions, &r.writes}
	}
	for _, changes := range order {
		if err := changes.each(write); err != nil {
			return err
		}
	}
	return nil
}

// processes returns the run ID of each group's master.
func (r *rewinder) processes(ctx context.Context) (map[admin.GroupID]string, error) {
	var groups []admin.Group
	err := r.retry(ctx, &groups, "CODIS.GROUPS")
	ids := map[admin.GroupID]string{}
	for _, g := range groups {
		for _, server := range g.Servers {
			if server.Addr == g.Master {
				ids[g.ID] = server.RunID
			}
		}
	}
	return ids, err
}

// changedGroup returns a group whose master is another process than before, or 0.
func changedGroup(before, now map[admin.GroupID]string) admin.GroupID {
	for id, runID := range before {
		if now[id] != "" && now[id] != runID {
			return id
		}
	}
	return 0
}
