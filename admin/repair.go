package admin

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"codis/admin/internal/operation"
	"codis/migrate/fence"
	"codis/migrate/keyspace"
	"codis/raftstore/topology"
)

// Repair says what to do about orphans: keys of slots that another group serves.
type Repair struct {
	Rescue  bool `words:"[RESCUE|" json:"rescue" doc:"Also move orphaned keys to the group that owns them, unless the key already exists there"`
	Orphans bool `words:"ORPHANS]" json:"orphans" doc:"Also delete orphaned keys, which may be the only copies"`
	Force   bool `words:"[FORCE]" json:"force" doc:"Move or delete orphaned keys even if a script is known to use them"`
}

func (r Repair) Validate() error {
	if r.Rescue && r.Orphans {
		return operation.BadArg("RESCUE and ORPHANS are mutually exclusive")
	}
	return nil
}

// fsckRepair deletes reserved keys that moves, or another cluster, have left behind. On
// demand it also moves orphans to the groups that serve their slots, or deletes them. It
// refuses while a job is unfinished, and stops when one begins. The report says what was
// found, and how much of it was repaired.
func (o *Ops) fsckRepair(ctx context.Context, _ Caller, r Repair) (List[Finding], error) {
	if !o.repair.TryLock() {
		return nil, operation.Refuse(topology.CodeBusy, "retry when it has finished", "a repair is already in progress")
	}
	defer o.repair.Unlock()
	before := o.cfg.Store.State()
	if err := noJob(before); err != nil {
		return nil, err
	}
	if err := o.protectScriptKeys(ctx, r); err != nil {
		return nil, err
	}
	report, found := o.inspectAll(ctx)
	state := o.cfg.Store.State()
	for i, f := range report {
		var repaired int64
		var err error
		group := f.group()
		master, guard := state.Groups[group].Master, &orphanGuard{o: o, group: group, master: state.Groups[group].Master}
		switch {
		case f.Kind == FindLeftOver:
			repaired, err = o.cfg.Redis.DropReserved(ctx, masterOf(state, group), found[group].LeftOver)
		case f.Kind == FindOthers:
			repaired, err = o.cfg.Redis.DropOthers(ctx, masterOf(state, group), found[group].Others, guard)
		case r.Rescue && (f.Kind == FindOrphans || f.Kind == FindRescue):
			report[i] = o.rescue(ctx, before, f)
			continue
		case f.Kind == FindOrphans && r.Orphans:
			repaired, err = o.cfg.Redis.DeleteForeign(ctx, masterOf(state, group), guard)
		default:
			continue
		}
		report[i].Repaired = repaired
		report[i].Text = fmt.Sprintf("%s: %d of about %d keys were deleted", master, repaired, f.Count)
		if err != nil {
			report[i].Text += fmt.Sprintf(" before an error: %v", err)
		}
		o.log.Info("fsck repair finished", "kind", string(f.Kind), "group", group, "deleted", repaired, "error", err)
	}
	return report, nil
}

// noJob returns an error while a job is unfinished, since slots may then move at any
// time.
func noJob(s *topology.State) error {
	for _, id := range sortedKeys(s.Jobs) {
		if j := s.Jobs[id]; !j.State.Finished() {
			return operation.Refuse(topology.CodeBusy, fmt.Sprintf("see CODIS.JOB %d; wait for it to finish, or run CODIS.JOB %d CANCEL", id, id),
				"job %d is %s, and keys cannot be deleted during a migration", id, j.State)
		}
	}
	return nil
}

// maxPermit bounds a Permit. A move that begins meanwhile has to wait that long.
const maxPermit = time.Second

// errNoLease is returned by a Guard when its node has no lease.
var errNoLease = operation.Refuse(CodeNoLeader, "retry when CODIS.INFO shows a lease", "this node has no lease")

// orphanGuard lets a repair delete keys under the rules for a client's request (SAFETY
// L): the node must have a lease, and acknowledges no newer table before the deletion is
// done.
type orphanGuard struct {
	o      *Ops
	group  int
	master string
	// start is set for a rescue, which also writes keys. A rescue continues only while the
	// slots and rules are as they were at its start, the group keeps its master, and this node leads.
	// So a new leader can begin another rescue.
	start *topology.State
}

// Enter implements Guard. It closes the gate before it reads the table. So it sees every
// table that was acknowledged before, and the acknowledgement of a later one waits.
func (g *orphanGuard) Enter() (keyspace.Permit, error) {
	g.o.acks.close()
	permit, err := g.permit()
	if err != nil {
		g.o.acks.open()
	}
	return permit, err
}

func (g *orphanGuard) permit() (keyspace.Permit, error) {
	state := g.o.cfg.Store.State()
	if err := noJob(state); err != nil {
		return keyspace.Permit{}, err
	}
	group := state.Groups[g.group]
	if group.Master != g.master {
		return keyspace.Permit{}, operation.Refuse(topology.CodeStale, "", "%s is no longer the master of group %d", g.master, g.group)
	}
	if g.start != nil && (state.Slots != g.start.Slots || rulesChanged(g.start, state)) {
		return keyspace.Permit{}, operation.Refuse(topology.CodeStale, "", "slots were migrated during the repair")
	}
	if g.start != nil && group.Promotion != nil {
		return keyspace.Permit{}, operation.Refuse(topology.CodeBusy, "", "group %d has a failover or switchover in progress", g.group)
	}
	if g.start != nil && !g.o.cfg.Store.IsLeader() {
		return keyspace.Permit{}, operation.Refuse(CodeNoLeader, "", "this node is no longer the leader")
	}
	left := g.o.cfg.Store.Status().LeaseLeft
	if left <= 0 {
		return keyspace.Permit{}, errNoLease
	}
	p := keyspace.Permit{Placement: state.Placement(), Left: min(left, maxPermit), Epoch: group.Epoch, Replicas: len(group.Servers) - 1}
	if group.Promotion != nil {
		p.Epoch = group.Promoted // the promotion's own epoch would say that the promotion is done
	}
	p.Foreign = func(slot int) bool { return state.Slots[slot].Group != 0 && state.Slots[slot].Group != g.group }
	// The epochs of groups and moves are written at servers only after a barrier, when all nodes have
	// the promotion or the job in their tables. So this node's table has reached every one of its own
	// cluster that can be found there.
	p.Beyond = func(epoch uint64) bool { return epoch > state.Epoch }
	return p, nil
}

// Leave implements Guard.
func (g *orphanGuard) Leave() { g.o.acks.open() }

// rescueTold is how often the log says how far a rescue is.
const rescueTold = 10 * time.Second

// rescue moves the orphans of a group to the groups that serve their slots in the table
// by. It returns the finding with the result.
func (o *Ops) rescue(ctx context.Context, by *topology.State, f Finding) Finding {
	from := f.group()
	r := keyspace.Rescue{From: from, Placement: by.Placement(), Masters: map[int]keyspace.Master{}, Owner: func(slot int) int { return by.Slots[slot].Group },
		Limits: fence.Limits{Bytes: by.Settings.Bytes("migrate-big-bytes"), Elements: int64(by.Settings.Int("migrate-big-elements"))}}
	for id, g := range by.Groups {
		r.Masters[id] = keyspace.Master{Target: masterOf(by, id), Guard: &orphanGuard{o: o, group: id, master: g.Master, start: by}}
	}
	told := time.Now()
	r.Progress = func(home int64) {
		if time.Since(told) >= rescueTold {
			told = time.Now()
			o.log.Info("moving orphaned keys", "group", from, "keys", home)
		}
	}
	done, err := o.cfg.Redis.Bring(ctx, r)
	o.log.Info("finished moving orphaned keys", "group", from, "keys", done.Home, "taken", done.Taken.Keys, "big", done.Big.Keys, "refused", done.Refused.Keys, "error", err)
	f.Repaired = done.Home
	if f.Kind == FindRescue && err == nil {
		f.Repaired = f.Count
	}
	f.Text = rescuedText(done, by.Groups[from].Master, err)
	return f
}

// rescuedText says what became of the keys of a master, and what to do about those that stay
// there.
func rescuedText(r keyspace.Rescued, master string, err error) string {
	parts := []string{fmt.Sprintf("%s: %d keys were moved to the groups that own their slots", master, r.Home)}
	stay := func(n keyspace.Count, format string, args ...any) {
		if n.Keys > 0 {
			parts = append(parts, fmt.Sprintf("%d were skipped, such as %s in database %d: ", n.Keys, n.Example, n.DB)+fmt.Sprintf(format, args...))
		}
	}
	stay(r.Taken, "the key already exists in the owning group, and clients see that copy; compare both on the servers, then delete the skipped keys with CODIS.FSCK REPAIR ORPHANS")
	stay(r.Big, "larger than migrate-big-bytes or migrate-big-elements; raise these settings to include them, but each such key blocks both servers")
	stay(r.Refused, "%s", r.Why)
	if errors.Is(err, context.DeadlineExceeded) {
		parts = append(parts, "timed out: resume with CODIS.FSCK REPAIR RESCUE")
	} else if err != nil {
		parts = append(parts, fmt.Sprintf("failed, resume with CODIS.FSCK REPAIR RESCUE: %v", err))
	}
	return strings.Join(parts, "; ")
}

// ackGate passes on this node's acknowledgements of new tables. While a repair deletes
// keys by the present table, it holds them back, and then passes on only the newest. That
// stops slot moves: a job copies nothing before all nodes have acknowledged a table that has it.
type ackGate struct {
	pass func(epoch uint64)

	mu      sync.Mutex
	closed  bool
	waiting uint64 // the newest epoch that came while it was closed, 0 for none
}

// Acked passes on the router's acknowledgement of a table. It does not block.
func (o *Ops) Acked(epoch uint64) {
	if !o.acks.hold(epoch) {
		o.acks.pass(epoch)
	}
}

// hold says whether an acknowledgement has to wait, and remembers it if so.
func (g *ackGate) hold(epoch uint64) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed {
		g.waiting = max(g.waiting, epoch)
	}
	return g.closed
}

// close makes acknowledgements wait until open.
func (g *ackGate) close() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.closed = true
}

func (g *ackGate) open() {
	g.mu.Lock()
	epoch := g.waiting
	g.closed, g.waiting = false, 0
	g.mu.Unlock()
	if epoch != 0 {
		g.pass(epoch)
	}
}
