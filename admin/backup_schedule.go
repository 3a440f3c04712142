package admin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"codis/admin/internal/bucket"
	"codis/admin/internal/operation"
	"codis/migrate/probe"
	"codis/raftstore/period"
	"codis/raftstore/topology"
)

// maxBackupTime is how long a scheduled backup may run.
const maxBackupTime = 12 * time.Hour

// BackupDestination is the location of scheduled backups.
type BackupDestination struct {
	To       string `json:"to"`
	Endpoint string `json:"endpoint,omitempty"`
}

// BackupDestinationOf returns the destination in some settings.
func BackupDestinationOf(s topology.Settings) BackupDestination {
	return BackupDestination{s.Text("backup-to"), s.Text("backup-endpoint")}
}

// ScheduleBackups runs on the leader until ctx is done. It asks the nodes in turn for the backups that are due, so that no machine has
// all of those in a directory, and a node that fails is followed by another.
func (o *Ops) ScheduleBackups(ctx context.Context) {
	backupScheduler{store: o.cfg.Store, health: o.cfg.Health, elected: time.Now()}.run(ctx)
}

// backupScheduler starts and abandons scheduled backups during one term of a leader.
type backupScheduler struct {
	store  Store
	health func() map[string]probe.Health
	// elected is when the term began. The nodes need some time to contact a new leader.
	elected time.Time
}

func (b backupScheduler) run(ctx context.Context) {
	for {
		select {
		case <-period.After(time.Second):
		case <-ctx.Done():
			return
		}
		if body := b.next(b.store.State()); body != nil {
			_, _ = b.store.Propose(ctx, topology.Command{Who: leaderCaller.Name, Body: body}) // the next round decides again
		}
	}
}

// next returns the command that starts or abandons a backup, or nil.
func (b backupScheduler) next(s *topology.State) topology.Body {
	a, next := s.Backups.Attempt, s.NextBackup()
	if !a.Running && (next == 0 || next > time.Now().UnixMilli()) {
		return nil
	}
	leases, lease := b.store.Status().Nodes, s.Settings.Duration("lease")
	isUp := func(id string) bool {
		contact, known := leases[id]
		_, member := s.Nodes[id]
		return member && known && contact.Age <= lease
	}
	failed := func(reason string) topology.Body { return topology.BackupFailed{Attempt: a.ID, Error: reason} }
	switch {
	case a.Running && (a.To == "" || a.To != s.Settings.Text("backup-to")):
		return failed("the destination has changed")
	case a.Running && !isUp(a.Node) && time.Since(b.elected) > 2*lease:
		return failed("the node is unreachable")
	case a.Running && time.Since(time.UnixMilli(a.At)) > maxBackupTime:
		return failed(fmt.Sprint("it has not finished within ", maxBackupTime))
	case a.Running, s.CheckStart(topology.ActivityRule) != nil, !b.needsBackups(s): // a backup fails during a migration
		return nil
	}
	nodes := slices.DeleteFunc(sortedKeys(s.Nodes), func(id string) bool { return !isUp(id) || s.Sites.Standby != "" && s.Nodes[id].Site == s.Sites.Standby })
	if len(nodes) == 0 {
		return nil
	}
	after, _ := slices.BinarySearch(nodes, a.Node+"\x00")
	return topology.BackupStart{Node: nodes[after%len(nodes)]}
}

// needsBackups reports whether the cluster has keys, or has had some. The backup of a new cluster must not become the newest one at the
// destination from which it is about to be restored.
func (b backupScheduler) needsBackups(s *topology.State) bool {
	health := b.health()
	return slices.ContainsFunc(slices.Collect(maps.Values(s.Groups)), func(g topology.Group) bool { return health[g.Master].Keys > 0 || s.Backup.At != 0 })
}

// DestinationWarnings is the result of Safety.CheckDestination for a destination that works, but needs the operator's attention.
type DestinationWarnings []string

func (w DestinationWarnings) Error() string { return strings.Join(w, "; ") }

// checkDestination tests a changed destination of backups on all reachable nodes. It fails unless one can use it, and has a note for
// each of the others, and for each warning.
func (safety Safety) checkDestination(ctx context.Context, s *topology.State, settings []topology.SettingSet) (notes []string, _ error) {
	next := topology.Settings{}
	maps.Copy(next, s.Settings)
	changed := false
	for _, one := range settings {
		next[one.Name], changed = one.Value, changed || topology.IsBackupDestination(one.Name)
	}
	d := BackupDestinationOf(next)
	if !changed || s.Format < topology.ScheduleFormat {
		return nil, nil
	}
	if len(d.To) > topology.MaxBackupDestination {
		return nil, operation.BadArg("backup-to must have at most %d bytes", topology.MaxBackupDestination)
	}
	location := d.To
	if !bucket.IsURL(location) {
		if location = "s3://bucket"; d.To != "" && !filepath.IsAbs(d.To) {
			return nil, operation.BadArg("backup-to must be an absolute path or s3://BUCKET/PREFIX")
		}
	}
	if err := bucket.CheckSyntax(location, d.Endpoint); err != nil {
		return nil, operation.BadArg("%v", err)
	}
	if d.To == "" || safety.CheckDestination == nil {
		return nil, nil
	}
	results, usable := safety.CheckDestination(ctx, d), false
	for _, id := range sortedKeys(s.Nodes) {
		err, replied := results[id]
		if !replied {
			err = errors.New("it has not replied")
		}
		if warnings, ok := errors.AsType[DestinationWarnings](err); ok {
			notes, err = append(notes, slices.DeleteFunc(warnings, func(w string) bool { return slices.Contains(notes, w) })...), nil
		}
		if usable = usable || err == nil; err != nil {
			notes = append(notes, fmt.Sprintf("node %s cannot use the destination: %s", id, strings.TrimSpace(err.Error())))
		}
	}
	if !usable {
		return nil, operation.Refuse(operation.CodeServer, "see codis docs backup", "%s", notes[0])
	}
	return notes, nil
}
