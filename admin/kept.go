package admin

import (
	"context"
	"errors"
	"fmt"

	"codis/admin/internal/journal"
	"codis/admin/internal/operation"
	"codis/admin/internal/scratch"
	"codis/migrate/failover"
	"codis/raftstore/topology"
)

func keptOperations() []Operation {
	return []Operation{{
		Name: "CODIS.KEPT", HTTP: "keptCopies GET /kept", Do: operation.Read((*Ops).keptCopies),
		Help: "List the kept copies of overwritten data",
		About: "Before a server that may have data which its master lacks is overwritten, a node keeps that data as files\n" +
			"that a Redis server can load. Copies on unreachable nodes are not listed. See codis docs kept.",
		Examples: []string{"codis kept", "codis kept --json"},
	}, {
		Name: "CODIS.KEPT", Sub: "DEL", HTTP: "deleteKeptCopy DELETE /kept/{id}", Do: operation.Change((*Ops).keptDel),
		Help:     "Permanently delete a kept copy",
		Examples: []string{"codis kept del 20260301-041500-g2-k7qa"},
	}}
}

// KeptCopy is a saved copy of a server's data from before it was overwritten or removed.
type KeptCopy = journal.Copy

// Safety holds the functions that assess the data loss of destructive steps and that manage kept copies. The zero value disables
// both features.
type Safety struct {
	// Assess is failover.Assess for the current state, and Resync is failover.Controller.Resync.
	Assess func(ctx context.Context, group int, step failover.Step) failover.Assessment
	Resync func(context.Context, failover.Resync) error
	// Kept returns the copies of all reachable nodes, and DeleteKept deletes one of them.
	Kept       func(context.Context) []KeptCopy
	DeleteKept func(ctx context.Context, id string) (found bool, err error)
	// KeptCounts returns the number of copies by node ID, without blocking.
	KeptCounts func() map[string]int
	// CheckDestination tests a destination of backups on the reachable nodes, and returns the results by node ID.
	CheckDestination func(context.Context, BackupDestination) map[string]error
	// Journals queries the reachable nodes for the status of their journals, by node ID.
	Journals func(context.Context) map[string]journal.Status
	// Locate returns the sources that the reachable nodes have for a moment. Load returns nil if the request's node is unreachable.
	Locate func(context.Context, journal.Moment) []journal.Source
	Load   func(context.Context, RewindLoad) *scratch.Status
}

func (o *Ops) assess(ctx context.Context, group int, step failover.Step) failover.Assessment {
	if o.cfg.Safety.Assess == nil {
		return failover.Assessment{}
	}
	return o.cfg.Safety.Assess(ctx, group, step)
}

func (o *Ops) keptCounts() map[string]int {
	if o.cfg.Safety.KeptCounts == nil {
		return nil
	}
	return o.cfg.Safety.KeptCounts()
}

func (o *Ops) keptCopies(ctx context.Context, _ Caller, _ none) (List[KeptCopy], error) {
	if o.cfg.Safety.Kept == nil {
		return nil, nil
	}
	return o.cfg.Safety.Kept(ctx), nil
}

type keptDeletion struct {
	ID string `syntax:"id" json:"id" doc:"Kept copy"`
}

func (o *Ops) keptDel(ctx context.Context, who Caller, r keptDeletion) (_ Notes, err error) {
	found := false
	if o.cfg.Safety.DeleteKept != nil && r.ID != "" {
		found, err = o.cfg.Safety.DeleteKept(ctx, r.ID)
	}
	switch {
	case err != nil:
		return Notes{}, operation.Refuse(topology.CodeBusy, "", "%v", err)
	case !found:
		return Notes{}, operation.Refuse(topology.CodeBadArg, "CODIS.KEPT lists them", "no reachable node has the kept copy %s", operation.Quote(r.ID))
	}
	o.log.Warn("deleted a kept copy", "id", r.ID, "by", who.Name)
	return Notes{}, nil
}

type resync struct {
	ID    GroupID `syntax:"gid" json:"id" doc:"Group"`
	Addr  Addr    `syntax:"addr" json:"addr" doc:"host:port"`
	Force bool    `syntax:"[FORCE]" json:"force" doc:"Overwrite its data even if no copy can be kept, or if the data belongs to another group"`
	lossPreview
}

func (o *Ops) groupResync(ctx context.Context, who Caller, r resync) (done Notes, err error) {
	if _, err := groupOf(o.cfg.Store.State(), int(r.ID)); err != nil {
		return done, err
	}
	if r.DryRun {
		step := failover.Step{Action: failover.StepResync, Addr: string(r.Addr), Full: true, Force: true}
		verdict := o.assess(ctx, int(r.ID), step)
		step.Force = r.Force
		return Notes{Notes: failover.Describe(verdict, step)}, promoterError(verdict.Refusal)
	}
	if o.cfg.Safety.Resync == nil {
		return done, promoterError(errors.ErrUnsupported)
	}
	if err := o.cfg.Safety.Resync(ctx, failover.Resync{Group: int(r.ID), Addr: string(r.Addr), Force: r.Force}); err != nil {
		return done, promoterError(err)
	}
	done.Addf("%s replicates from its master; CODIS.GROUPS shows its progress, and CODIS.KEPT any copy of its former data", r.Addr)
	return done, o.propose(ctx, who, topology.GroupNote{Group: int(r.ID), Text: fmt.Sprintf("an operator had %s resynchronized", r.Addr)})
}
