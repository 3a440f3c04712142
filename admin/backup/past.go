package backup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"codis/admin"
	"codis/admin/internal/journal"
	"codis/admin/internal/scratch"
	"codis/raftstore/topology"
)

// past is former data of the cluster: its state at a time, a backup or a kept copy.
type past struct {
	// name describes it in messages.
	name  string
	parts []part
	*ownership
	// databases is the number of databases that clients can use; 0 if it is unknown.
	databases int
	warnings  []string
	// cluster is the ID of the cluster that a backup is of.
	cluster string
}

// part is the data of one group.
type part struct {
	group int
	// origins lists the places from which a temporary server can get the data. The first that works is used.
	origins []origin
}

// origin is one way to load a part.
type origin struct {
	// load asks a node for the temporary server. If load names no node, this process runs the server itself, and loads files into it.
	load  admin.RewindLoad
	files scratch.Files
	// file is a backup's file, which this process sends to the server from path; nil if the server starts with its data.
	file *dataFile
	path string
	// warning describes what the data may lack.
	warning string
}

// warn adds a warning, unless it is empty or known.
func (p *past) warn(text string) {
	if text != "" && !slices.Contains(p.warnings, text) {
		p.warnings = append(p.warnings, text)
	}
}

// pastAt finds the state at a time in the journal.
func (c Config) pastAt(ctx context.Context, at time.Time) (*past, error) {
	var plan admin.RewindPlan
	if err := c.step("searching the journal", func(*meter) error {
		text, err := c.Ask(ctx, "CODIS.REWIND", "PLAN", strconv.FormatInt(at.UnixMilli(), 10))
		if unsupported(err) {
			return fmt.Errorf("the nodes keep no journal; upgrade them to this version (%w)", err)
		} else if err != nil {
			return err
		}
		return json.Unmarshal(text, &plan)
	}); err != nil {
		return nil, err
	}
	then := &topology.State{Rules: plan.Rules}
	if plan.Owners = append(plan.Owners, plan.Slots...); len(plan.Owners) != len(then.Slots) {
		return nil, errors.New("unexpected reply format; check that the nodes run the same version as this program")
	}
	for i, group := range plan.Owners {
		then.Slots[i].Group = group
	}
	p := &past{name: topology.FormatTime(at.UnixMilli()), ownership: &ownership{owners: plan.Owners, placement: then.Placement()}, databases: plan.Databases}
	for _, g := range plan.Groups {
		own := part{group: g.ID}
		for _, source := range g.Sources {
			o := origin{load: admin.RewindLoad{Source: source}}
			if source.Cut.Promoted && !source.Master {
				o.warning = fmt.Sprintf("warning: group %d may be incomplete: it failed over after that time, and the journal of its old master is unreachable or damaged, "+
					"so any writes that the failover lost are missing; see codis history", g.ID)
			}
			own.origins = append(own.origins, o)
		}
		p.parts = append(p.parts, own)
	}
	return p, nil
}

// pastIn opens a backup's directory, a kept copy's directory, or the kept copy with an ID.
func (c Config) pastIn(ctx context.Context, from string) (*past, error) {
	var copies []admin.KeptCopy
	if err := c.call(ctx, &copies, "CODIS.KEPT"); err != nil && !unsupported(err) {
		return nil, err
	}
	c.Dir, _ = filepath.Abs(from) // from is checked below
	var origins []origin
	if at := slices.IndexFunc(copies, func(k admin.KeptCopy) bool { return k.ID == from || k.Path == c.Dir }); at >= 0 {
		from, c.Dir = copies[at].ID, copies[at].Path
		if c.Executable == "" {
			origins = append(origins, origin{load: admin.RewindLoad{Source: journal.Source{Node: copies[at].Node}, Copy: from}})
		}
	}
	files, err := scratch.FilesIn(c.Dir)
	_, noTable := os.Stat(c.path(tableFile))
	switch info, missing := os.Stat(c.Dir); {
	case err == nil && noTable != nil:
		origins = append(origins, origin{files: files})
	case origins != nil:
	case missing != nil:
		return nil, fmt.Errorf("%s is neither a directory on this machine (%w), nor in the list of codis kept", from, errors.Unwrap(missing))
	case !info.IsDir():
		return nil, fmt.Errorf("%s is a file; name the directory of a backup or a kept copy", from)
	case errors.Is(err, scratch.ErrNoData) || noTable == nil:
		return c.pastOfBackup(ctx)
	default:
		return nil, err
	}
	return &past{name: "the kept copy " + from, parts: []part{{origins: origins}}, ownership: new(ownership)}, nil
}

func (c Config) pastOfBackup(ctx context.Context) (*past, error) {
	b, err := c.open(ctx)
	if err != nil {
		return nil, err
	}
	var servers admin.Fleet
	if err := c.call(ctx, &servers, "CODIS.SERVERS"); err != nil && !unsupported(err) {
		return nil, err
	}
	servers.Machines = slices.DeleteFunc(servers.Machines, func(m admin.Machine) bool { return !m.Up || len(m.Servers) == 0 || c.Executable != "" })
	slices.SortStableFunc(servers.Machines, func(a, b admin.Machine) int { return cmp.Compare(len(a.Servers), len(b.Servers)) })
	p := &past{name: "the backup " + cmp.Or(c.source, c.Dir), warnings: b.warnings, cluster: b.table.ClusterID,
		ownership: &ownership{owners: owners(b.table.Slots), placement: (&topology.State{Rules: b.table.Rules}).Placement()}}
	if slices.Contains(p.owners, 0) {
		p.name = "the partial backup " + cmp.Or(c.source, c.Dir)
	}
	for _, f := range b.files {
		o, own := origin{file: f, path: c.path(rdbName(f.Group))}, part{group: f.Group}
		o.load.Memory, o.load.Databases = max(f.Memory, f.Bytes), min(b.layout.Databases, admin.MaxRestoreDatabases)
		for _, m := range servers.Machines {
			o.load.Source.Node = m.Node
			own.origins = append(own.origins, o)
		}
		o.load.Source.Node = ""
		own.origins = append(own.origins, o)
		p.parts = append(p.parts, own)
	}
	return p, nil
}
