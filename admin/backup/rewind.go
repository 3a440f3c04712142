package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"codis/admin"
	"codis/migrate/mover"
	"codis/migrate/pipeline"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/bytesize"
	"codis/router/resp"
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
	// MakeRoom lets servers with an eviction policy evict other keys, and makes ModeExact delete keys before it writes any.
	MakeRoom bool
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
	// dialects describes the masters, by group.
	dialects          map[int]mover.Dialect
	deletions, writes spool
	// outlived holds the keys that exist although their former TTL has passed.
	outlived Keys
	fields   expiredFields
	lease    *rewindLease
}

// Rewind restores keys of the running cluster to their state at c.At, or in a backup or kept copy. It reads all of that first and
// records the changes in temporary files, so it changes nothing unless the source is complete and the changes fit. It writes as a
// client of a node, so slots may migrate and masters may change meanwhile.
func Rewind(ctx context.Context, c Config, options Rewinding) (Rewound, error) {
	r := &rewinder{Config: c, Rewinding: options, cluster: cluster{nodes: options.Nodes}, fields: newExpiredFields(), lease: newRewindLease(c)}
	defer r.cluster.close()
	defer r.deletions.close()
	defer r.writes.close()
	var own admin.Export
	if err := r.call(ctx, &own, "CODIS.EXPORT"); err != nil {
		return r.result, withOutcome(err, "nothing was changed")
	}
	r.Dir = r.From
	remove, err := r.fetch(ctx, own.ClusterID)
	defer remove()
	if r.source != "" {
		r.From = r.Dir
	}
	if err == nil {
		err = r.prepare(ctx)
	}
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
	if err := r.lease.prepare(ctx); err != nil {
		return err
	}
	masters, withoutEviction := &masters{Config: r.Config, evict: r.MakeRoom}, &masters{Config: r.Config}
	if r.dialects, err = masters.dialects(ctx); err != nil {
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
	if r.result.Source = r.past.name; r.past.cluster != "" && !continues(e.ClusterID, r.past.cluster) {
		r.past.warn(fmt.Sprintf("warning: the backup is of another cluster, %s; this is cluster %s", r.past.cluster, e.ClusterID))
	}
	if err := r.eachPart(ctx, r.past, r.compare); err != nil {
		return err
	}
	adopted := r.past.adopt(r.placement)
	r.past.parts = slices.DeleteFunc(r.past.parts, func(p part) bool { return !slices.Contains(adopted, p.group) })
	if err := r.eachPart(ctx, r.past, r.compare); err != nil {
		return err
	}
	r.past.warn(r.past.warning())
	r.past.warn(r.fields.warning())
	if r.outlived.Count > 0 && r.Mode != ModeMissing {
		r.past.warn(fmt.Sprintf("warning: %d keys stay as they are, such as %s: their former value has expired, but their TTL has been extended or removed since",
			r.outlived.Count, strings.Join(r.outlived.Examples, ", ")))
	}
	if r.Mode == ModeExact {
		if err := r.step("listing the keys that were created since", func(m *meter) error { return r.findNew(ctx, m) }); err != nil {
			return err
		}
	}
	if r.MakeRoom && withoutEviction.check(ctx, r.need()) != nil {
		r.past.warn("warning: the servers will evict other keys, and the undo command restores only the selected ones")
	}
	r.result.Warnings = r.past.warnings
	return cmp.Or(r.checkAccepted(ctx, e.Settings), masters.check(ctx, r.need()), masters.checkWritable(ctx, r.writes.total, r.deletions.total), r.checkDisks(ctx))
}

// need returns the cost of the changes when they need the most memory.
func (r *rewinder) need() usage {
	need := usage{}
	if need.add(r.writes.total); r.MakeRoom {
		need.add(r.deletions.total)
	}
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
