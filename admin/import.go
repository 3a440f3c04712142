package admin

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"

	"codis/raftstore/topology"
)

// Document is a text in JSON, which may come from another version or from Codis 3.
type Document string

// UnmarshalJSON keeps the text as it is.
func (d *Document) UnmarshalJSON(text []byte) error {
	*d = Document(text)
	return nil
}

type importRequest struct {
	Text   Document `words:"json" json:"-" doc:"An Export, optionally with passwords added to groups and settings"`
	DryRun bool     `words:"[DRYRUN]" json:"dry_run" doc:"Check the import without changing anything"`
	// CutOver is for masters of the text that are replicas of others, or have replicas in the place of which they are too old.
	CutOver bool `words:"[CUTOVER]" json:"cut_over" doc:"Promote replicas to replace external masters once those have no clients"`
	// NoWait lets the caller do the waiting, so that a cutover cannot outlive the caller.
	NoWait bool `words:"[NOWAIT]" json:"no_wait" doc:"Fail instead of waiting if the cutover is blocked; in a dry run, list only what blocks it"`
}

func (r importRequest) dry() bool { return r.DryRun }

// check refuses a text that no version could import, before it goes to the leader.
func (r importRequest) check() error {
	_, err := readImport([]byte(r.Text))
	return err
}

// Import is an Export to be imported, which may have been converted from the
// configuration of a Codis 3 dashboard.
type Import struct {
	Export
	// Dry asks only whether the import would work.
	Dry bool
	// preview reports groups that still need a newer server, instead of failing.
	preview bool
	// heirs take the place of masters that stay outside the cluster.
	heirs []heir
	// left says what of the text does not get into the cluster.
	left []string
}

func (r *Import) notef(format string, args ...any) {
	r.left = append(r.left, fmt.Sprintf(format, args...))
}

// importCluster builds groups, slots and settings from text, on a cluster without groups.
// Every server is looked at before anything is changed. Nodes are not imported:
// they join.
func (o *Ops) importCluster(ctx context.Context, who Caller, q importRequest) (done Notes, err error) {
	r, err := readImport([]byte(q.Text))
	if err != nil {
		return done, err
	}
	r.Dry, r.preview = q.DryRun, q.DryRun && !q.CutOver && !q.NoWait
	state := o.cfg.Store.State()
	if len(state.Groups) > 0 {
		return done, refuse(topology.CodeBusy, "import requires a cluster without groups; CODIS.GROUP DEL deletes a group that has no slots",
			"the cluster has %d groups", len(state.Groups))
	}
	if err := r.check(); err != nil {
		return done, err
	}
	groups, err := o.inspectImport(ctx, state, &r)
	if err != nil {
		return done, err
	}
	after, err := r.imagine(state, groups)
	if err != nil {
		return done, err
	}
	if r.Dry && q.NoWait {
		done.Notes, err = o.cutOverBlockers(ctx, r.heirs)
		return done, err
	}
	if r.Dry {
		r.tell(&done, groups)
		if err := o.tellHeirs(ctx, &done, r.heirs); err != nil {
			return done, err
		}
		if len(r.heirs) == 0 {
			o.noteUsers(ctx, &done, groups)
		}
		o.noteAllForeign(ctx, &done, after)
		return done, nil
	}
	if len(r.heirs) > 0 {
		if !q.CutOver {
			return done, refuse(topology.CodeBusy, "DRYRUN shows the replication progress; CUTOVER cuts over once the old servers have no clients", "%s, which requires a cutover", &r.heirs[0])
		}
		ready := o.awaitHeirs
		if q.NoWait {
			ready = o.checkHeirs
		}
		if err := ready(ctx, r.heirs); err != nil {
			return done, err
		}
		// Stopping halfway would leave the old masters fenced and the cluster without groups.
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), o.cfg.ScanTimeout/2)
		defer cancel()
		if err := o.cutOver(ctx, &done, r.heirs); err != nil {
			return done, err
		}
		heirs := r.heirs
		if groups, err = o.inspectImport(ctx, state, &r); err != nil {
			return done, succeeded(err, heirs)
		}
		r.heirs = heirs
	}
	r.tell(&done, groups)
	if err := o.carryOut(ctx, who, r, groups); err != nil {
		return done, succeeded(fmt.Errorf("%w (the import is incomplete: see CODIS.HISTORY; delete the created groups before retrying)", err), r.heirs)
	}
	for i, a := range groups {
		a.adopt(ctx, &done, r.Groups[i].ID)
	}
	o.noteUsers(ctx, &done, groups)
	o.noteFunctions(ctx, &done, sortedKeys(o.cfg.Store.State().Groups)...)
	o.noteAllForeign(ctx, &done, o.cfg.Store.State())
	return done, nil
}

// tell adds notes about what an import does, and what a person still has to do.
func (r Import) tell(done *Notes, groups []*attacher) {
	servers, slots := 0, 0
	for i, g := range groups {
		servers += len(g.joining)
		for _, note := range g.notes {
			done.notef("group %d: %s", r.Groups[i].ID, note)
		}
	}
	for _, s := range r.Slots {
		slots += s.End - s.Start + 1
	}
	done.Notes = append(done.Notes, r.left...)
	verb := "imported"
	if r.Dry {
		verb = "would import"
	}
	done.notef("%s %d groups with %d servers, %d slots, %d settings", verb, len(r.Groups), servers, slots, len(r.Settings))
	for _, secret := range r.SecretsLeftOut {
		if _, given := r.Settings[strings.TrimPrefix(secret, "setting ")]; !given && !r.hasPassword(secret) {
			done.notef("not in the file, set it manually: %s", secret)
		}
	}
}

// hasPassword says whether secret is the password of a group and was added to the text.
func (r Import) hasPassword(secret string) bool {
	return slices.ContainsFunc(r.Groups, func(g exportGroup) bool {
		return g.Password != "" && secret == passwordOf(g.ID)
	})
}

// imagine returns the table after the import, or the refusal that it would meet.
func (r Import) imagine(s *topology.State, groups []*attacher) (*topology.State, error) {
	var steps []topology.Body
	if settings := r.settings(); len(settings) > 0 {
		steps = append(steps, topology.SetAll(settings))
	}
	for i, a := range groups {
		steps = append(steps, r.Groups[i].add(a))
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

// carryOut changes the table: first the settings, then the groups, then the slots.
func (o *Ops) carryOut(ctx context.Context, who Caller, r Import, groups []*attacher) error {
	if settings := r.settings(); len(settings) > 0 {
		if err := o.propose(ctx, who, topology.SetAll(settings)); err != nil {
			return err
		}
	}
	// Each master waits some seconds for further replicas before it copies its data.
	errs := make([]error, len(groups))
	var all sync.WaitGroup
	for i, a := range groups {
		all.Go(func() { errs[i] = a.follow(ctx) })
	}
	all.Wait()
	for i, err := range errs {
		if err != nil {
			return fmt.Errorf("group %d: %w", r.Groups[i].ID, err)
		}
	}
	for i, a := range groups {
		if err := o.propose(ctx, who, r.Groups[i].add(a)); err != nil {
			return fmt.Errorf("group %d: %w", r.Groups[i].ID, err)
		}
	}
	if len(r.Slots) == 0 {
		return nil
	}
	return o.propose(ctx, who, topology.SlotsAssign{Ranges: r.Slots})
}

// settings returns the settings of the text, by name.
func (r Import) settings() []topology.SettingSet {
	var settings []topology.SettingSet
	for _, name := range sortedKeys(r.Settings) {
		settings = append(settings, topology.SettingSet{Name: name, Value: r.Settings[name]})
	}
	return settings
}

// add returns the command that makes the group, with its servers as they were inspected.
func (g exportGroup) add(a *attacher) topology.GroupAdd {
	servers := a.servers()
	for at := range servers {
		servers[at].Zone = g.zoneOf(servers[at].Addr)
	}
	return topology.GroupAdd{ID: g.ID, Servers: servers, Auth: g.auth()}
}
