package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"codis/admin/internal/operation"
	"codis/migrate/fence"
	"codis/migrate/keyspace"
	"codis/raftstore/topology"
)

// Repair is the request of CODIS.FSCK REPAIR. Orphans are keys in slots that another group owns.
type Repair struct {
	Rescue  bool `syntax:"[RESCUE|" json:"rescue" doc:"Also move orphaned keys to the group that owns them, unless the key already exists there"`
	Orphans bool `syntax:"ORPHANS]" json:"orphans" doc:"Also delete orphaned keys, which may be the only copies"`
	Force   bool `syntax:"[FORCE]" json:"force" doc:"Move or delete orphaned keys even if a script is known to use them"`
}

func (r Repair) Validate() error {
	if r.Rescue && r.Orphans {
		return operation.BadArg("RESCUE and ORPHANS are mutually exclusive")
	}
	return nil
}

// fsckRepair deletes reserved keys left by migrations or by another cluster. On request, it also moves orphans to their owners or
// deletes them. It fails if a job is unfinished, and stops if one starts. The report lists the findings and the repaired counts.
func (o *Ops) fsckRepair(ctx context.Context, who Caller, r Repair) (List[Finding], error) {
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
	return report, o.clearConflicts(ctx, who)
}

// clearConflicts ends the problem name-conflict for the groups that have no quarantined keys left.
func (o *Ops) clearConflicts(ctx context.Context, who Caller) error {
	s := o.cfg.Store.State()
	conflicted := slices.DeleteFunc(sortedKeys(s.Groups), func(id int) bool { return !s.Groups[id].Conflicts })
	if len(conflicted) == 0 {
		return nil
	}
	report, found := o.inspectAll(ctx)
	for _, id := range conflicted {
		unread := slices.ContainsFunc(report, func(f Finding) bool { return f.Kind == FindUnread && f.group() == id })
		if f, inspected := found[id]; inspected && !unread && f.Quarantined.Keys == 0 {
			if err := o.propose(ctx, who, topology.GroupNote{Group: id, Text: "its quarantined keys have been removed", Conflicts: new(false)}); err != nil {
				return err
			}
		}
	}
	return nil
}

// noJob returns an error if any job is unfinished, because slots could then migrate at any time.
func noJob(s *topology.State) error {
	for _, id := range sortedKeys(s.Jobs) {
		if j := s.Jobs[id]; !j.State.Finished() {
			return operation.Refuse(topology.CodeBusy, fmt.Sprintf("see CODIS.JOB %d; wait for it to finish, or run CODIS.JOB %d CANCEL", id, id),
				"job %d is %s, and keys cannot be deleted during a migration", id, j.State)
		}
	}
	return nil
}

// maxPermit is the maximum lifetime of a keyspace.Permit, which bounds how long a repair can delay a new migration.
const maxPermit = time.Second

var errNoLease = operation.Refuse(CodeNoLeader, "retry when CODIS.INFO shows a lease", "this node has no lease")

// orphanGuard fences a repair like a client request (safety rules L): the node must hold a lease, and acknowledges no newer
// topology until the deletion has finished.
type orphanGuard struct {
	o      *Ops
	group  int
	master string
	// start is the topology at the beginning of a rescue, which also writes keys. It is nil for other repairs. A rescue continues
	// only while the slots, rules and master are unchanged and this node is the leader, so a new leader can safely start another
	// rescue.
	start *topology.State
}

// Enter implements keyspace.Guard. It closes the ackGate before reading the state, so the state includes every topology
// acknowledged so far, and later acknowledgements are delayed.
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
	p := keyspace.Permit{Placement: state.Placement(), Left: min(left, maxPermit), Epoch: group.Epoch, Replicas: len(group.Local().Servers) - 1}
	if group.Promotion != nil {
		p.Epoch = group.Promoted // writing the pending promotion's epoch to the master would mark that promotion as complete
	}
	p.Foreign = func(slot int) bool { return state.Slots[slot].Group != 0 && state.Slots[slot].Group != g.group }
	// Group and migration epochs are written to servers only after a barrier, when every node has applied the promotion or job. An
	// epoch beyond this node's state therefore belongs to another cluster.
	p.Beyond = func(epoch uint64) bool { return epoch > state.Epoch }
	return p, nil
}

// Leave implements keyspace.Guard.
func (g *orphanGuard) Leave() { g.o.acks.open() }

// rescueLogInterval is the time between progress messages of a rescue.
const rescueLogInterval = 10 * time.Second

// rescue moves a group's orphans to the groups that own their slots in state. It returns the finding, updated with the result.
func (o *Ops) rescue(ctx context.Context, state *topology.State, f Finding) Finding {
	from := f.group()
	r := keyspace.Rescue{From: from, Placement: state.Placement(), Masters: map[int]keyspace.Master{}, Owner: func(slot int) int { return state.Slots[slot].Group },
		Limits: fence.Limits{Bytes: state.Settings.Bytes("migrate-big-bytes"), Elements: int64(state.Settings.Int("migrate-big-elements"))}}
	for id, g := range state.Groups {
		var remote []string
		for _, server := range g.Servers {
			if g.Remote(server.Addr) {
				remote = append(remote, server.Addr)
			}
		}
		r.Masters[id] = keyspace.Master{Target: masterOf(state, id), Remote: remote, Guard: &orphanGuard{o: o, group: id, master: g.Master, start: state}}
	}
	logged := time.Now()
	r.Progress = func(moved int64) {
		if time.Since(logged) >= rescueLogInterval {
			logged = time.Now()
			o.log.Info("moving orphaned keys", "group", from, "keys", moved)
		}
	}
	done, err := o.cfg.Redis.Bring(ctx, r)
	o.log.Info("finished moving orphaned keys", "group", from, "keys", done.Home, "taken", done.Taken.Keys, "big", done.Big.Keys, "refused", done.Refused.Keys, "error", err)
	f.Repaired = done.Home
	if f.Kind == FindRescue && err == nil {
		f.Repaired = f.Count
	}
	f.Text = rescuedText(done, state.Groups[from].Master, err)
	return f
}

// rescuedText summarizes a rescue, with advice for the keys that were skipped.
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

// ackGate forwards this node's topology acknowledgements. While a repair deletes keys, it withholds them, and afterwards forwards
// only the newest. This blocks migrations, because a job copies nothing until all nodes have acknowledged it.
type ackGate struct {
	pass func(epoch uint64)

	mu      sync.Mutex
	closed  bool
	waiting uint64 // newest withheld epoch, or 0
}

// Acked forwards the router's acknowledgement of a topology epoch, unless a repair is withholding it. It does not block.
func (o *Ops) Acked(epoch uint64) {
	if !o.acks.hold(epoch) {
		o.acks.pass(epoch)
	}
}

// hold records the acknowledgement and returns true if the gate is closed.
func (g *ackGate) hold(epoch uint64) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed {
		g.waiting = max(g.waiting, epoch)
	}
	return g.closed
}

// close withholds acknowledgements until open is called.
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
