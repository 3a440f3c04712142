package warning

import (
	"fmt"
	"slices"
	"time"

	"codis/raftstore/topology"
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
		notice("no-backup", "the machines that had the cluster's backups are gone", Advise("%s", schedule))
	case c.Now.Sub(time.UnixMilli(last.At)) > limit:
		notice("backup-overdue", fmt.Sprintf("the last backup (%s) is older than backup-max-age", time.UnixMilli(last.At).UTC().Format(time.RFC3339)),
			Advise("check backup-every, or the log of the backup timer or CronJob; or change that setting"))
	case s.Backups.List != nil && len(slices.DeleteFunc(slices.Clone(s.Backups.List), isLocal)) == 0:
		notice("backup-local", "all backups are on the cluster's own machines", Advise("set backup-to to a bucket, or to a directory on a network file system"))
	}
}
