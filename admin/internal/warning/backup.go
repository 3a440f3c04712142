package warning

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"codis/raftstore/topology"
	"codis/router/bytesize"
	"codis/router/usertext"
)

// backup warns about backups that are missing, overdue or failing, or that a disaster would destroy with the cluster.
func (c *collector) backup() {
	s := c.State
	last, limit, to := s.LastBackup(), s.BackupMaxAge(), s.Settings.Text("backup-to")
	holdsKeys := false
	for _, g := range s.Groups {
		holdsKeys = holdsKeys || c.Servers[g.Master].Keys > 0
	}
	notice := func(code, cause string, remedy Remedy) {
		c.add(Problem{Level: LevelNotice, Code: code, Subject: Cluster(), Cause: cause, Remedy: remedy})
	}
	c.backupShrunk()
	if s.Backups.Unpruned != "" {
		notice("backup-unpruned", "backups succeed, but pruning the old ones is denied or fails: "+s.Backups.Unpruned,
			Advise("allow deletion at the destination; if a bucket denies it on purpose, expire old backups with a lifecycle rule"))
	}
	schedule := "set backup-to to a bucket or a directory, as codis docs backup describes"
	if s.Format < topology.ScheduleFormat {
		schedule = "run codis backup DIR, and schedule it"
	}
	if failures := s.BackupFailures(); failures > 0 {
		notice("backup-failing", fmt.Sprintf("the scheduled backup has failed (attempt %d): %s", failures, s.Backups.Attempt.Error),
			Advise("remove the cause; the nodes keep trying in turn"))
		return
	}
	isLocal := func(b topology.StoredBackup) bool { return b.Node != "" }
	switch {
	case limit == 0 || s.Admit(topology.Command{Body: topology.BackupDone{}}) != nil, last.At == 0 && (!holdsKeys || to != ""):
	case s.Backup.At == 0:
		notice("no-backup", "the cluster has never been backed up", Advise("%s; for a cache, set backup-max-age to 0", schedule))
	case last.At == 0:
		notice("no-backup", "the machines that had the cluster's backups are gone, or backup-endpoint has changed", Advise("%s", schedule))
	case c.Now.Sub(time.UnixMilli(last.At)) > limit:
		notice("backup-overdue", fmt.Sprintf("the last backup (%s) is older than backup-max-age", time.UnixMilli(last.At).UTC().Format(time.RFC3339)),
			Advise("check backup-every, or the log of the backup timer or CronJob; or change that setting"))
	case s.Backups.List != nil && len(slices.DeleteFunc(slices.Clone(s.Backups.List), isLocal)) == 0:
		notice("backup-local", "all backups are on the cluster's own machines", Advise("set backup-to to a bucket, or to a directory on a network file system"))
	}
}

// backupShrunk reports the protected backups. Only the loss of nearly all keys affects the health, and not that of a cache.
func (c *collector) backupShrunk() {
	p := Problem{Level: LevelNotice, Code: "backup-shrunk", Subject: Cluster(), Cause: "the data has shrunk by more than half between two backups, so retention keeps the earlier one"}
	var largest topology.StoredBackup
	for _, b := range c.State.Backups.List {
		if !b.Protected() || !c.State.Exists(b) && !b.FormerEndpoint {
			continue
		}
		size := bytesize.Format(b.Bytes)
		if b.Keys > 0 {
			size = fmt.Sprintf("%d keys in %s", b.Keys, size)
		}
		p.Evidence = append(p.Evidence, fmt.Sprintf("%s has %s, and the next backup had %d keys in %s", b.Location, size, b.ShrunkTo.Keys, bytesize.Format(b.ShrunkTo.Bytes)))
		if 10*b.ShrunkTo.Keys <= b.Keys && c.State.BackupMaxAge() > 0 {
			p.Level = LevelDegraded
		}
		if b.Bytes >= largest.Bytes {
			largest = b
		}
	}
	if p.Evidence == nil {
		return
	}
	from, where := largest.Location, ""
	if host, dir, _ := strings.Cut(from, ":"); !strings.HasPrefix(dir, "//") {
		from, where = dir, " on host "+host
	} else if largest.FormerEndpoint {
		where = " with the former backup-endpoint"
	}
	p.Remedy = Advise("if keys were deleted by mistake, restore them%s: %s", where, usertext.Shell("codis", "rewind", "--from", from, "--missing")).
		Or("if the deleted keys are restored or no longer needed", Cmd("CODIS.BACKUPS", "RELEASE"))
	c.add(p)
}
