// Package importer defines the export format and builds a cluster from an export or a Codis 3 dump,
// cutting over from external masters where necessary.
package importer

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"codis/admin/internal/backend"
	"codis/admin/internal/operation"
	"codis/raftstore/topology"
)

// Import is an Export to be imported, which may have been converted from the
// configuration of a Codis 3 dashboard.
type Import struct {
	Export
	// Dry, CutOver and NoWait are the options of CODIS.IMPORT.
	Dry, CutOver, NoWait bool
	fromCodis3           bool
	handovers            []handover
	skipped              []string // notes about what is not imported
}

// Importer imports into one cluster. All fields are required.
type Importer struct {
	Redis backend.Redis
	Log   *slog.Logger
	// CutOverTimeout bounds a cutover, which the caller's context cannot cancel.
	CutOverTimeout time.Duration
	State          func() *topology.State
	Propose        func(context.Context, topology.Body) error
	// LoadFunctions and NoteOrphans run after the import and report through notes.
	LoadFunctions func(ctx context.Context, done *operation.Notes, groups ...int)
	NoteOrphans   func(context.Context, *operation.Notes, *topology.State)
}

func (r *Import) notef(format string, args ...any) {
	r.skipped = append(r.skipped, fmt.Sprintf(format, args...))
}

// Run imports groups, slots and settings into a cluster without groups. It checks every server first.
func (im *Importer) Run(ctx context.Context, r Import) (done operation.Notes, err error) {
	state := im.State()
	if len(state.Groups) > 0 {
		return done, operation.Refuse(topology.CodeBusy, "import requires a cluster without groups; CODIS.GROUP DEL deletes a group that has no slots",
			"the cluster has %d groups", len(state.Groups))
	}
	if err := r.Validate(); err != nil {
		return done, err
	}
	groups, err := im.inspectImport(ctx, state, &r)
	if err != nil {
		return done, err
	}
	after, err := r.simulate(state, groups)
	if err != nil {
		return done, err
	}
	if r.Dry && r.NoWait {
		done.Notes, err = im.cutOverBlockers(ctx, r.handovers)
		return done, err
	}
	if r.Dry {
		r.summarize(&done, groups)
		if err := im.noteProgress(ctx, &done, r.handovers); err != nil {
			return done, err
		}
		if len(r.handovers) == 0 {
			im.noteDirectClients(ctx, &done, groups)
		}
		im.NoteOrphans(ctx, &done, after)
		return done, nil
	}
	if len(r.handovers) > 0 {
		if !r.CutOver {
			return done, operation.Refuse(topology.CodeBusy, "DRYRUN shows the replication progress; CUTOVER cuts over once the old servers have no clients", "%s, which requires a cutover", &r.handovers[0])
		}
		ready := im.awaitReady
		if r.NoWait {
			ready = im.checkReady
		}
		if err := ready(ctx, r.handovers); err != nil {
			return done, err
		}
		// Stopping halfway would leave the old masters fenced and the cluster without groups.
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), im.CutOverTimeout)
		defer cancel()
		if err := im.cutOver(ctx, &done, r.handovers); err != nil {
			return done, err
		}
		handovers := r.handovers
		if groups, err = im.inspectImport(ctx, state, &r); err != nil {
			return done, withPromoted(err, handovers)
		}
		r.handovers = handovers
	}
	r.summarize(&done, groups)
	if err := im.commit(ctx, r, groups); err != nil {
		return done, withPromoted(fmt.Errorf("%w (the import is incomplete: see CODIS.HISTORY; delete the created groups before retrying)", err), r.handovers)
	}
	for i, a := range groups {
		a.Adopt(ctx, &done, im.State(), r.Groups[i].ID)
	}
	im.noteDirectClients(ctx, &done, groups)
	im.LoadFunctions(ctx, &done, slices.Sorted(maps.Keys(im.State().Groups))...)
	im.NoteOrphans(ctx, &done, im.State())
	return done, nil
}

// summarize notes the effect of the import and the remaining manual steps.
func (r Import) summarize(done *operation.Notes, groups []*backend.Attacher) {
	servers, slots := 0, 0
	for i, g := range groups {
		servers += len(g.Members)
		for _, note := range g.Notes {
			done.Addf("group %d: %s", r.Groups[i].ID, note)
		}
	}
	for _, s := range r.Slots {
		slots += s.End - s.Start + 1
	}
	done.Notes = append(done.Notes, r.skipped...)
	verb := "imported"
	if r.Dry {
		verb = "would import"
	}
	done.Addf("%s %d groups with %d servers, %d slots, %d settings", verb, len(r.Groups), servers, slots, len(r.Settings))
	if len(r.Rules) > 0 {
		done.Addf("%s %d co-location rules", verb, len(r.Rules))
	}
	for _, secret := range r.SecretsLeftOut {
		if _, given := r.Settings[strings.TrimPrefix(secret, "setting ")]; !given && !r.hasPassword(secret) {
			done.Addf("not in the file, set it manually: %s", secret)
		}
	}
}

// hasPassword reports whether secret names a group password that the input supplies.
func (r Import) hasPassword(secret string) bool {
	return slices.ContainsFunc(r.Groups, func(g exportGroup) bool {
		return g.Password != "" && secret == passwordOf(g.ID)
	})
}

// simulate returns the topology that the import would produce.
func (r Import) simulate(s *topology.State, groups []*backend.Attacher) (*topology.State, error) {
	var steps []topology.Body
	if settings := r.settings(s.Format); len(settings) > 0 {
		steps = append(steps, topology.SetAll(settings))
	}
	for i, a := range groups {
		steps = append(steps, r.Groups[i].add(a))
	}
	if len(r.Rules)+len(s.Rules) > 0 {
		steps = append(steps, topology.RulesImport{Rules: r.Rules})
	}
	if len(r.Slots) > 0 {
		steps = append(steps, topology.SlotsAssign{Ranges: r.Slots})
	}
	for _, body := range steps {
		step := topology.Command{Body: body}
		if err := s.Admit(step); err != nil {
			return nil, err
		}
		next, out := topology.Apply(s, s.Epoch+1, step)
		if err := out.Err(); err != nil {
			return nil, err
		}
		s = next
	}
	return s, nil
}

// commit applies the settings, groups, rules and slots, in that order.
func (im *Importer) commit(ctx context.Context, r Import, groups []*backend.Attacher) error {
	if settings := r.settings(im.State().Format); len(settings) > 0 {
		if err := im.Propose(ctx, topology.SetAll(settings)); err != nil {
			return err
		}
	}
	// Start all syncs concurrently, because each master waits several seconds for further replicas first.
	errs := make([]error, len(groups))
	var all sync.WaitGroup
	for i, a := range groups {
		all.Go(func() { errs[i] = a.Replicate(ctx) })
	}
	all.Wait()
	for i, err := range errs {
		if err != nil {
			return fmt.Errorf("group %d: %w", r.Groups[i].ID, err)
		}
	}
	for i, a := range groups {
		if err := im.Propose(ctx, r.Groups[i].add(a)); err != nil {
			return fmt.Errorf("group %d: %w", r.Groups[i].ID, err)
		}
	}
	if len(r.Rules)+len(im.State().Rules) > 0 {
		if err := im.Propose(ctx, topology.RulesImport{Rules: r.Rules}); err != nil {
			return err
		}
	}
	if len(r.Slots) == 0 {
		return nil
	}
	return im.Propose(ctx, topology.SlotsAssign{Ranges: r.Slots})
}

func (r Import) settings(format topology.Format) []topology.SettingSet {
	if format >= topology.RuleKindsFormat && !r.fromCodis3 {
		r.Settings = topology.Settings(r.Settings).WithFormerDefaults()
	}
	var settings []topology.SettingSet
	for _, name := range slices.Sorted(maps.Keys(r.Settings)) {
		if !topology.IsBackupDestination(name) {
			settings = append(settings, topology.SettingSet{Name: name, Value: r.Settings[name]})
		}
	}
	return settings
}

// add returns the command that creates the group.
func (g exportGroup) add(a *backend.Attacher) topology.GroupAdd {
	servers := a.Servers()
	for at := range servers {
		listed := g.server(servers[at].Addr)
		servers[at].Zone, servers[at].Site = listed.Zone, listed.Site
	}
	return topology.GroupAdd{ID: g.ID, Servers: servers, Auth: g.auth()}
}
