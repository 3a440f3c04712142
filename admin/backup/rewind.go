package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"codis/admin"
	"codis/migrate/pipeline"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/bytesize"
	"codis/router/resp"
	"codis/router/usertext"
)

// Mode selects the keys that a rewind may change.
type Mode string

const (
	// ModeMissing only creates keys.
	ModeMissing Mode = "missing"
	// ModeReplace also overwrites the keys that differ.
	ModeReplace Mode = "replace"
	// ModeExact also deletes the keys that did not exist.
	ModeExact Mode = "exact"
)

// Rewinding configures Rewind.
type Rewinding struct {
	// From is a backup's directory, or the directory or ID of a kept copy. If it is empty, Config.At selects a time.
	From string
	// Match is a pattern as for SCAN, or empty for all keys. DB is nil for all databases.
	Match string
	DB    *int
	Mode  Mode
	// Nodes returns the options with which to connect to a working node as a client.
	Nodes func(context.Context) (resp.ClientOptions, error)
	// Confirm is called with the preview before anything changes. An error from it ends the rewind.
	Confirm func(Rewound) error
}

// Rewound describes what a rewind would do, or has done.
type Rewound struct {
	// Source names the time, backup or kept copy.
	Source    string `json:"source"`
	Create    Keys   `json:"create"`
	Overwrite Keys   `json:"overwrite"`
	Delete    Keys   `json:"delete"`
	// Unchanged counts the keys that already have their former value, or that ModeMissing leaves alone. Expired counts those whose
	// TTL has passed.
	Unchanged int64 `json:"unchanged"`
	Expired   int64 `json:"expired"`
	// Applied is false for a preview. Undo is the command that undoes the rewind; empty without a journal.
	Applied  bool     `json:"applied"`
	Undo     string   `json:"undo,omitempty"`
	Warnings []string `json:"warnings,omitempty"`
}

// Keys is a number of keys, and the quoted names of the first few.
type Keys struct {
	Count    int64    `json:"count"`
	Examples []string `json:"examples,omitempty"`
}

func (k *Keys) add(db int, key []byte) {
	const maxExamples, maxLength = 3, 64
	if k.Count++; len(k.Examples) == maxExamples {
		return
	}
	text := fmt.Sprintf("%+q", key[:min(len(key), maxLength)])
	if len(key) > maxLength {
		text += "..."
	}
	if db != 0 {
		text += fmt.Sprint(" in database ", db)
	}
	k.Examples = append(k.Examples, text)
}

// Changes returns the number of keys that are created, overwritten or deleted.
func (r Rewound) Changes() int64 { return r.Create.Count + r.Overwrite.Count + r.Delete.Count }

// rewinder holds the state of one Rewind call.
type rewinder struct {
	Config
	Rewinding
	result  Rewound
	past    *past
	cluster cluster
	// owners and placement put the keys in today's groups.
	owners    []int
	placement *topology.Placement
	// hasOldServer means that a server is older than Redis 7, and so lacks PEXPIRETIME.
	hasOldServer bool
	// deletions are applied before writes, to free memory.
	deletions, writes spool
	// former holds the selected keys that existed then, by database. Only ModeExact fills it.
	former map[int]keySet
}

// Rewind restores keys of the running cluster to their state at c.At, or in a backup or kept copy. It reads all of that first and
// records the changes in temporary files, so it changes nothing unless the source is complete and the changes fit. It writes as a
// client of a node, so slots may migrate and masters may change meanwhile.
func Rewind(ctx context.Context, c Config, options Rewinding) (Rewound, error) {
	r := &rewinder{Config: c, Rewinding: options, cluster: cluster{nodes: options.Nodes}, former: map[int]keySet{}}
	defer r.cluster.close()
	defer r.deletions.close()
	defer r.writes.close()
	err := r.prepare(ctx)
	if ctx.Err() != nil {
		err = fmt.Errorf("interrupted: %w", context.Cause(ctx))
	}
	if err != nil {
		return r.result, withOutcome(err, "nothing was changed")
	}
	if err := r.Confirm(r.result); err != nil {
		return r.result, err
	}
	if r.result.Changes() > 0 {
		err = r.apply(ctx)
	}
	r.result.Applied = err == nil
	return r.result, err
}

// prepare finds the changes, and checks that they fit.
func (r *rewinder) prepare(ctx context.Context) (err error) {
	var e admin.Export
	if err := r.call(ctx, &e, "CODIS.EXPORT"); err != nil {
		return err
	}
	switch {
	case len(e.Groups) == 0:
		return fmt.Errorf("%w; use codis restore", errNoGroups)
	case !topology.Settings(e.Settings).Bool("dump-restore"):
		return errors.New("a rewind needs DUMP and RESTORE; allow them with: codis config set dump-restore yes")
	}
	if err := r.useTLS(e); err != nil {
		return err
	}
	r.owners, r.placement = owners(e.Slots), (&topology.State{Rules: e.Rules}).Placement()
	for _, g := range e.Groups {
		for _, server := range g.Servers {
			if version, _ := redis.ParseVersion(server.Version); version.Major < 7 {
				r.hasOldServer = true
			}
		}
	}
	if r.DB != nil {
		if err := r.cluster.do(ctx, *r.DB, func(*pipeline.Conn) error { return nil }); err != nil {
			return fmt.Errorf("select database %d: %w", *r.DB, err)
		}
	}
	masters := &masters{Config: r.Config}
	if err := masters.check(ctx, nil); err != nil { // fail before the slow part if a password is missing
		return err
	}
	if r.From == "" {
		r.past, err = r.pastAt(ctx, r.At)
	} else if r.past, err = r.pastIn(ctx, r.From); err == nil && r.Mode == ModeExact && (r.past.owners == nil || slices.Contains(r.past.owners, 0)) {
		err = fmt.Errorf("%s has only a part of the cluster's keys, so --exact would delete all others; use --replace", r.past.name)
	}
	if err != nil {
		return err
	}
	r.result.Source = r.past.name
	if err := r.eachPart(ctx, r.past, r.compare); err != nil {
		return err
	}
	if r.Mode == ModeExact {
		if err := r.step("listing the keys that were created since", func(m *meter) error { return r.findNew(ctx, m) }); err != nil {
			return err
		}
	}
	r.result.Warnings = r.past.warnings
	return cmp.Or(masters.check(ctx, r.need()), r.checkDisks(ctx))
}

// need returns the cost of all changes.
func (r *rewinder) need() usage {
	need := usage{}
	need.add(r.deletions.total)
	need.add(r.writes.total)
	return need
}

// checkDisks returns an error if the AOFs of a node's servers would not fit on its disk.
func (r *rewinder) checkDisks(ctx context.Context) error {
	var servers admin.Fleet
	var j admin.Journal
	err := cmp.Or(r.call(ctx, &servers, "CODIS.SERVERS"), r.call(ctx, &j, "CODIS.JOURNAL"))
	if refusal, ok := errors.AsType[*resp.ServerError](err); unsupported(err) || ok && refusal.Code == string(topology.CodeUpgrade) {
		return nil
	} else if err != nil {
		return err
	}
	for _, m := range servers.Machines {
		need := int64(0)
		for _, v := range m.Servers {
			need += 2 * r.writes.total[int(v.Group)].Disk // the growth starts a rewrite
		}
		for _, node := range j.Nodes {
			if node.Node == m.Node && node.State != "unreachable" && need > node.Free {
				return fmt.Errorf("the servers of node %s need about %s of disk space, and it has %s to spare", m.Node, bytesize.Format(need), bytesize.Format(node.Free))
			}
		}
	}
	return nil
}

// apply records the start in the journal, and makes the changes.
func (r *rewinder) apply(ctx context.Context) error {
	source := "to " + r.past.name
	if r.From != "" {
		source = fmt.Sprintf("from %.80s", r.past.name)
	}
	before, err := r.processes(ctx)
	if err != nil {
		return withOutcome(err, "nothing was changed")
	}
	var begun admin.RewindBegun
	if err := r.retry(ctx, &begun, "CODIS.REWIND", "BEGIN", fmt.Sprintf("%s: keys to create %d, overwrite %d, delete %d",
		source, r.result.Create.Count, r.result.Overwrite.Count, r.result.Delete.Count)); err != nil && !unsupported(err) {
		return withOutcome(err, "nothing was changed")
	}
	if begun.At != 0 {
		undo := []string{"codis", "rewind", "--to", topology.FormatTime(begun.At)}
		if r.Match != "" {
			undo = append(undo, "--match", r.Match)
		}
		if r.DB != nil {
			undo = append(undo, "--db", fmt.Sprint(*r.DB))
		}
		r.result.Undo = usertext.Shell(append(undo, "--exact")...)
		r.reportf("Writing the keys. The state before is that of %s.", topology.FormatTime(begun.At))
	}
	masters, checked, room := &masters{Config: r.Config}, time.Time{}, usage{}
	remaining := r.need()
	planned, done, skipped := r.result.Changes(), int64(0), int64(0)
	err = r.step("writing the keys", func(m *meter) error {
		m.planned.Store(planned)
		write := func(b batch) error {
			// Clients write too, so check the memory again whenever the part that was checked last is used up.
			if time.Since(checked) > time.Second || !room.covers(b.Usage) {
				room, checked = b.Usage.atLeast(checkEvery, remaining), time.Now()
				if err := masters.check(ctx, room); err != nil {
					return err
				}
			}
			room.subtract(b.Usage)
			remaining.subtract(b.Usage)
			existing, err := r.cluster.write(ctx, b)
			if err == nil {
				done, skipped = m.keys.Add(int64(b.Keys)), skipped+existing
			}
			return err
		}
		if err := r.deletions.each(write); err != nil {
			return err
		}
		return r.writes.each(write)
	})
	r.result.Create.Count, r.result.Unchanged = r.result.Create.Count-skipped, r.result.Unchanged+skipped
	if err == nil {
		if err = r.checkProcesses(ctx, before); err == nil {
			return nil
		}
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

// checkProcesses returns an error if a group has another master than before, which may lack acknowledged writes.
func (r *rewinder) checkProcesses(ctx context.Context, before map[admin.GroupID]string) error {
	now, err := r.processes(ctx)
	for id, runID := range before {
		if now[id] != "" && now[id] != runID {
			return fmt.Errorf("the master of group %d has changed or restarted during the rewind", id)
		}
	}
	return err
}
