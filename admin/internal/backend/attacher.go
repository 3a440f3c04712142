package backend

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"codis/admin/internal/operation"
	"codis/migrate/failover"
	"codis/migrate/redis"
	"codis/raftstore/topology"
)

// Attacher checks all joining servers before it changes any, so a rejection has no side effects.
type Attacher struct {
	Redis   Redis
	State   *topology.State
	Auth    *topology.Credentials // nil for the cluster's defaults
	Force   bool
	Master  *redis.Facts // nil until it is known
	Members []Member
	Notes   []string
}

// Member is a server that has passed the checks.
type Member struct {
	Facts       redis.Facts
	Reconfigure bool // the server needs REPLICAOF
	Syncing     bool // the initial sync is in progress
}

// Target returns the connection parameters for addr.
func (a *Attacher) Target(addr string) redis.Target {
	return redis.NewTarget(a.State, addr, a.Auth)
}

// Add inspects and checks a server. The first server of a new group is its master.
func (a *Attacher) Add(ctx context.Context, addr string) error {
	if id, _, ok := a.State.FindServer(addr); ok {
		return operation.Refuse(topology.CodeExists, fmt.Sprintf("CODIS.GROUP DETACH %d %s removes it", id, addr), "server %s is already in group %d", addr, id)
	}
	facts, err := a.Redis.Inspect(ctx, a.Target(addr))
	if err != nil {
		return operation.ServerError(err, "")
	}
	if err := a.checkUnused(ctx, facts); err != nil {
		return err
	}
	return a.Accept(facts)
}

// checkUnused returns an error if a server is the master of another running cluster. Another cluster's label alone is not proof,
// because restored data carries one too, so it also looks for connected nodes.
func (a *Attacher) checkUnused(ctx context.Context, f redis.Facts) error {
	cluster, _ := topology.SplitLabel(f.Label)
	if f.Label == "" || a.Force || a.State.OwnsLabel(f.Label) {
		return nil
	}
	if used, _ := redis.HasNodes(ctx, a.Target(f.Addr)); !used { // CLIENT LIST may be denied
		return nil
	}
	return operation.Refuse(topology.CodeExists, "check the address; to take the server over, first delete its group there or stop that cluster's nodes",
		"server %s is a master of the running cluster %s", f.Addr, operation.Quote(cluster))
}

// Accept checks a server that was already inspected.
func (a *Attacher) Accept(facts redis.Facts) error {
	addr := facts.Addr
	if id, other, ok := sameServer(a.State, facts.RunID); ok {
		return operation.Refuse(topology.CodeExists, "CODIS.GROUPS lists them", "server %s is already in group %d as %s", addr, id, other)
	}
	for _, j := range a.Members {
		if facts.RunID != "" && j.Facts.RunID == facts.RunID {
			return operation.BadArg("%s and %s are the same server", j.Facts.Addr, addr)
		}
	}
	verdict, err := failover.CheckAttach(failover.Attach{Candidate: facts, Master: a.Master, Force: a.Force, Databases: a.databases()})
	if err != nil {
		return operation.ServerError(err, "")
	}
	if a.Master == nil {
		a.Master = &facts
	}
	a.Members = append(a.Members, Member{Facts: facts, Reconfigure: verdict.Action == failover.ActionFollow, Syncing: facts.Role == redis.RoleReplica && facts.Syncing})
	a.Notes = slices.Concat(a.Notes, verdict.Notes, verdict.Warnings)
	return nil
}

// Fractions of the remaining time allowed for starting replication and for the initial sync.
const (
	followShare = 0.7
	copyShare   = 0.9
)

// Replicate starts replication on all members concurrently, so that they share one full sync.
// It does not wait for the sync; see AwaitSync.
func (a *Attacher) Replicate(ctx context.Context) error {
	ctx, cancel := WithTimeFraction(ctx, followShare)
	defer cancel()
	var wg sync.WaitGroup
	errs := make([]error, len(a.Members))
	for i := range a.Members {
		if a.Members[i].Reconfigure {
			wg.Go(func() { errs[i] = a.replicateOne(ctx, &a.Members[i]) })
		}
	}
	wg.Wait()
	return cmp.Or(errs...)
}

// replicateOne starts replication on one member. If the sync has completed, it inspects the member again, because its replication
// ID has changed.
func (a *Attacher) replicateOne(ctx context.Context, j *Member) error {
	progress, err := a.Redis.BeginFollow(ctx, a.link(*j))
	if err != nil {
		return operation.ServerError(err, fmt.Sprintf("make %s a replica of %s", j.Facts.Addr, a.Master.Addr))
	}
	if j.Syncing = !progress.Done(); j.Syncing {
		return nil
	}
	again, err := a.Redis.Inspect(ctx, a.Target(j.Facts.Addr))
	if err != nil {
		return operation.ServerError(err, "")
	}
	j.Facts = again
	return nil
}

// WrapError adds the changes that Replicate made to a later error.
func (a *Attacher) WrapError(err error) error {
	var made []string
	for _, j := range a.Members {
		if j.Reconfigure {
			made = append(made, j.Facts.Addr)
		}
	}
	if made == nil {
		return err
	}
	return fmt.Errorf("%w (%s has been made a replica of %s)", err, strings.Join(made, ", "), a.Master.Addr)
}

func (a *Attacher) link(j Member) failover.FollowRequest {
	return failover.FollowRequest{Replica: a.Target(j.Facts.Addr), Master: a.Target(a.Master.Addr)}
}

// AwaitSync waits for the initial syncs while time remains, and notes the unfinished ones.
func (a *Attacher) AwaitSync(ctx context.Context) {
	ctx, cancel := WithTimeFraction(ctx, copyShare)
	defer cancel()
	var wg sync.WaitGroup
	notes := make([]string, len(a.Members))
	for i, j := range a.Members {
		if !j.Syncing {
			continue
		}
		wg.Go(func() {
			if progress, err := a.Redis.AwaitCopy(ctx, a.link(j)); err != nil {
				notes[i] = fmt.Sprintf("%s is still syncing from %s (%s): CODIS.GROUPS shows its progress, and CODIS.HISTORY records its completion",
					j.Facts.Addr, a.Master.Addr, SyncProgress(progress.Replication))
			}
		})
	}
	wg.Wait()
	a.Notes = append(a.Notes, slices.DeleteFunc(notes, func(note string) bool { return note == "" })...)
}

// databases returns the number of databases available to clients, or 0 if it is unknown.
func (a *Attacher) databases() int {
	if n, known := a.State.Databases(); known {
		return n
	}
	if a.Master != nil {
		return a.Master.Databases
	}
	return 0
}

// Servers returns the members as topology records.
func (a *Attacher) Servers() []topology.Server {
	list := make([]topology.Server, len(a.Members))
	for i, j := range a.Members {
		list[i] = topology.Server{Addr: j.Facts.Addr, Version: j.Facts.Version, RunID: j.Facts.RunID, ReplID: j.Facts.ReplID}
		if a.State.Format >= 5 {
			list[i].Databases = j.Facts.Databases
		}
		if j.Syncing {
			// The IDs of a replica are recorded only when it is in sync with its master.
			list[i].RunID, list[i].ReplID = "", ""
		}
	}
	return list
}

// Adopt clears a previous cluster's promotion epoch from a new group's master. Master.Promoted was read before the group was
// committed, so a value above the group's epoch must come from another cluster, and would block failovers.
func (a *Attacher) Adopt(ctx context.Context, done *operation.Notes, committed *topology.State, group int) {
	g, ok := committed.Groups[group]
	if !ok || a.Master.Promoted <= g.Epoch {
		return
	}
	err := errPromoting
	if g.Promotion == nil {
		err = a.Redis.ForgetPromotion(ctx, failover.Forget{Master: a.Target(a.Master.Addr), Was: a.Master.Promoted, Epoch: g.Epoch})
	}
	if err != nil {
		done.Addf("warning: group %d cannot fail over or switch over: %s still holds reserved keys of a previous cluster: %v; retry with CODIS.FSCK REPAIR",
			group, a.Master.Addr, err)
		return
	}
	done.Addf("group %d: %s belonged to another cluster; make sure that cluster's nodes are stopped", group, a.Master.Addr)
}

// sameServer looks up a server in the topology by run ID, because one process can have several addresses.
func sameServer(s *topology.State, runID string) (group int, addr string, ok bool) {
	if runID == "" {
		return 0, "", false
	}
	for _, id := range slices.Sorted(maps.Keys(s.Groups)) {
		for _, srv := range s.Groups[id].Servers {
			if srv.RunID == runID {
				return id, srv.Addr, true
			}
		}
	}
	return 0, "", false
}

// errPromoting is returned during a promotion, which writes the epoch itself.
var errPromoting = errors.New("a failover or switchover is in progress")
