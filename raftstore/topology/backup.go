package topology

import (
	"path"
	"slices"
	"strings"
	"time"
)

// ScheduleFormat is the first format in which the cluster schedules and lists its backups.
const ScheduleFormat Format = 9

// RetentionFormat is the first format that records which backups are protected, whether retention works, and a change of backup-endpoint.
const RetentionFormat Format = 10

// maxProtected bounds the protected backups, of which a data set that often shrinks would otherwise collect ever more.
const maxProtected = 3

// maxBackups bounds Backups.List, and the setting backup-keep.
const maxBackups = 500

// MaxBackupDestination is the maximum length of backup-to. With a host name and a backup's name, it must fit into a Backup.Location.
const MaxBackupDestination = maxTextLength - 96

// Backup describes a verified backup.
type Backup struct {
	At       int64  `json:"at" doc:"Completion time in Unix milliseconds"`
	Location string `json:"location" doc:"Host and directory"`
}

// Backups is the record of the cluster's backups.
type Backups struct {
	// List is ordered by time.
	List []StoredBackup `json:"list,omitempty"`
	// Attempt is the last scheduled backup.
	Attempt BackupAttempt `json:"attempt,omitzero"`
	// Unpruned is why the last backup could not delete older ones.
	Unpruned string `json:"unpruned,omitempty"`
	// EndpointEpoch is the epoch at which backup-endpoint last changed.
	EndpointEpoch uint64 `json:"endpoint_epoch,omitempty"`
}

// BackupSize is the amount of data in a backup.
type BackupSize struct {
	Keys  int64 `json:"keys,omitempty"`
	Bytes int64 `json:"bytes,omitempty"`
}

// StoredBackup is a Backup and where it is.
type StoredBackup struct {
	Backup
	Bytes int64 `json:"bytes,omitempty"`
	// Node and Incarnation identify the member whose machine has the files. They are empty if the files are elsewhere.
	Node        string `json:"node,omitempty"`
	Incarnation string `json:"incarnation,omitempty"`
	// Scheduled is false for a backup that a command has taken.
	Scheduled bool `json:"scheduled,omitempty"`
	// Keys is 0 if it is unknown.
	Keys int64 `json:"keys,omitempty"`
	// ShrunkTo is the size of the next backup, while this one is protected.
	ShrunkTo BackupSize `json:"shrunk_to,omitzero"`
	// FormerEndpoint is set for a backup in a bucket once backup-endpoint has changed.
	FormerEndpoint bool `json:"former_endpoint,omitempty"`
}

// Protected reports whether retention must keep the backup, because it is the last one before a drastic shrink.
func (b StoredBackup) Protected() bool { return b.ShrunkTo != BackupSize{} }

func isInBucket(location string) bool { return strings.HasPrefix(strings.ToLower(location), "s3://") }

// settleBackups treats a change of backup-endpoint as a new destination, although the URLs stay the same.
func (s *State) settleBackups(before *State) {
	if s.Format < RetentionFormat {
		return
	}
	if s.Settings["backup-to"] != before.Settings["backup-to"] {
		s.Backups.Unpruned = ""
	}
	if s.Settings["backup-endpoint"] == before.Settings["backup-endpoint"] {
		return
	}
	s.Backups.EndpointEpoch, s.Backups.List = s.Epoch, slices.Clone(s.Backups.List)
	for i, b := range s.Backups.List {
		s.Backups.List[i].FormerEndpoint = isInBucket(b.Location)
	}
	if isInBucket(s.Backups.Attempt.To) {
		s.Backups.Attempt.To, s.Backups.Unpruned = "", ""
	}
}

// BackupAttempt is the leader's request that a node takes a backup.
type BackupAttempt struct {
	// ID is the epoch of the request.
	ID   uint64 `json:"id"`
	Node string `json:"node"`
	// To is the setting backup-to at that time. It is empty once the bucket's endpoint has changed.
	To string `json:"to"`
	// At is when the attempt began or, unless it is Running, ended, in Unix milliseconds.
	At      int64 `json:"at"`
	Running bool  `json:"running,omitempty"`
	// Failures counts the consecutive failed attempts for this destination, and Error is the reason for the last.
	Failures int    `json:"failures,omitempty"`
	Error    string `json:"error,omitempty"`
}

// Exists reports whether the cluster can still reach a backup: its machine has not left, and its bucket's endpoint has not changed.
func (s *State) Exists(b StoredBackup) bool {
	return !b.FormerEndpoint && (b.Node == "" || s.Nodes[b.Node].Incarnation == b.Incarnation)
}

// LastBackup returns the newest backup that still exists, or the zero value.
func (s *State) LastBackup() Backup {
	for _, b := range slices.Backward(s.Backups.List) {
		if s.Exists(b) {
			return b.Backup
		}
	}
	if s.Backups.List != nil {
		return Backup{}
	}
	return s.Backup
}

// IsIn reports whether the backup belongs to the series at a destination, which is a directory or a URL in any spelling.
func (b Backup) IsIn(destination string) bool {
	if _, folder, isURL := strings.Cut(destination, "://"); isURL && !path.IsAbs(destination) {
		return path.Dir(b.Location) == path.Clean("s3://"+folder)
	}
	_, dir, _ := strings.Cut(b.Location, ":")
	return !strings.HasPrefix(dir, "//") && path.Dir(dir) == path.Clean(destination)
}

// BackupMaxAge returns the age at which the last backup is overdue, or 0 for no limit. The default of backup-max-age assumes daily
// backups, so it is extended by the time by which backup-every exceeds a day.
func (s *State) BackupMaxAge() time.Duration {
	limit := s.Settings.Duration("backup-max-age")
	if _, chosen := s.Settings["backup-max-age"]; chosen || s.Settings.Text("backup-to") == "" {
		return limit
	}
	return limit + max(0, s.Settings.Duration("backup-every")-24*time.Hour)
}

// BackupFailures returns the number of consecutive scheduled backups to the current destination that have failed.
func (s *State) BackupFailures() int {
	if a := s.Backups.Attempt; a.To != "" && a.To == s.Settings.Text("backup-to") {
		return a.Failures
	}
	return 0
}

// NextBackup returns when the next scheduled backup is due, in Unix milliseconds, or 0 if there is no schedule. The time may have passed.
func (s *State) NextBackup() int64 {
	to, every := s.Settings.Text("backup-to"), s.Settings.Duration("backup-every")
	if to == "" {
		return 0
	}
	// The delay grows only after as many failures as there are nodes, so that every node gets to try soon.
	if failures := s.BackupFailures(); failures > 0 {
		rounds := failures / max(1, len(s.Nodes))
		return s.Backups.Attempt.At + min(time.Second<<min(2*rounds, 11), 30*time.Minute, every).Milliseconds()
	}
	next := int64(1)
	for _, b := range s.Backups.List {
		switch {
		case !s.Exists(b) || !b.IsIn(to):
		case b.Scheduled:
			next = b.At + every.Milliseconds()
		default: // an external timer may be taking the backups, so allow for its next one being late
			next = b.At + (every + every/16).Milliseconds()
		}
	}
	return next
}

// BackupStart asks a node for a scheduled backup.
type BackupStart struct {
	Node string `json:"node"`
}

func (BackupStart) typeName() string       { return "backup-start" }
func (BackupStart) since() Format          { return ScheduleFormat }
func (BackupStart) describe(*State) string { return "" }

func (b BackupStart) apply(s *State, c Command, index uint64) *Error {
	last, next := s.Backups.Attempt, BackupAttempt{ID: index, Node: b.Node, To: s.Settings.Text("backup-to"), At: c.At, Running: true}
	if last.Running || next.To == "" {
		return refuse(CodeStale, "a backup is running, or none is scheduled")
	}
	if s.Format >= RetentionFormat && s.NextBackup() > c.At { // the schedule has changed since the leader's decision
		return refuse(CodeStale, "no backup is due")
	}
	if last.To == next.To {
		next.Failures, next.Error = last.Failures, last.Error
	}
	s.Backups.Attempt = next
	return nil
}

// BackupFailed ends a scheduled backup that has failed.
type BackupFailed struct {
	Attempt uint64 `json:"attempt"`
	Error   string `json:"error"`
}

func (BackupFailed) typeName() string { return "backup-failed" }
func (BackupFailed) since() Format    { return ScheduleFormat }

// describe records only the first failure of a series.
func (b BackupFailed) describe(s *State) string {
	if a := s.Backups.Attempt; a.Failures == 1 {
		return "the scheduled backup on node " + a.Node + " has failed: " + b.Error
	}
	return ""
}

func (b BackupFailed) apply(s *State, c Command, _ uint64) *Error {
	a := &s.Backups.Attempt
	if !a.Running || a.ID != b.Attempt {
		return refuse(CodeStale, "backup %d is not running", b.Attempt)
	}
	a.Running, a.At, a.Failures, a.Error = false, c.At, a.Failures+1, clip(b.Error)
	return nil
}

// BackupDone records that a backup was written and verified.
type BackupDone struct {
	Location string `json:"location"`
	// The other fields need ScheduleFormat. Bytes and Node are as in StoredBackup.
	Bytes int64  `json:"bytes,omitempty"`
	Node  string `json:"node,omitempty"`
	// Attempt is the ID of the scheduled backup, or 0.
	Attempt uint64 `json:"attempt,omitempty"`
	// Deleted lists the locations that retention has deleted.
	Deleted []string `json:"deleted,omitempty"`
	// The remaining fields need RetentionFormat. Keys is as in StoredBackup, and Unpruned as in Backups.
	Keys     int64  `json:"keys,omitempty"`
	Unpruned string `json:"unpruned,omitempty"`
	// Protect is the location of the previous backup, if this one is drastically smaller.
	Protect string `json:"protect,omitempty"`
}

func (BackupDone) typeName() string { return "backup-done" }

func (b BackupDone) since() Format {
	if b.Keys != 0 || b.Unpruned != "" || b.Protect != "" {
		return RetentionFormat
	}
	if b.Bytes != 0 || b.Node != "" || b.Attempt != 0 || b.Deleted != nil {
		return ScheduleFormat
	}
	return 6
}

// describe adds no history entry, because frequent backups would push failovers out of the bounded history.
func (BackupDone) describe(*State) string { return "" }

func (b BackupDone) apply(s *State, c Command, _ uint64) *Error {
	if b.Location == "" {
		return refuse(CodeBadArg, "the backup's location is empty")
	}
	if s.Backup = (Backup{At: c.At, Location: clip(b.Location)}); s.Format < ScheduleFormat {
		return nil
	}
	if a := &s.Backups.Attempt; a.ID == b.Attempt && a.Running {
		a.Running, a.At, a.Failures, a.Error = false, c.At, 0, ""
	}
	name := func(location string) string { return location[strings.LastIndexByte(location, '/')+1:] } // hosts may share a directory
	list := slices.DeleteFunc(b.protect(s.Backups.List), func(old StoredBackup) bool {
		lost := !s.Exists(old) && !(old.FormerEndpoint && old.Protected()) // the new endpoint may be another name of the same store
		return lost || old.Location == s.Backup.Location || slices.ContainsFunc(b.Deleted, func(gone string) bool { return name(gone) == name(old.Location) })
	})
	stored := StoredBackup{Backup: s.Backup, Bytes: b.Bytes, Node: b.Node, Incarnation: s.Nodes[b.Node].Incarnation, Scheduled: b.Attempt != 0}
	stored.Keys, stored.FormerEndpoint = b.Keys, stored.Scheduled && b.Attempt < s.Backups.EndpointEpoch && isInBucket(b.Location)
	if to := s.Settings.Text("backup-to"); to == "" || stored.IsIn(to) {
		s.Backups.Unpruned = clip(b.Unpruned)
	}
	if len(list) >= maxBackups {
		oldest := slices.IndexFunc(list, func(old StoredBackup) bool { return !old.Protected() })
		list = slices.Delete(list, oldest, oldest+1)
	}
	s.Backups.List = append(list, stored)
	return nil
}

// protect returns a copy of list in which b.Protect is protected. Beyond maxProtected, the smallest other one loses its protection.
func (b BackupDone) protect(list []StoredBackup) []StoredBackup {
	list = slices.Clone(list)
	var smallest *StoredBackup
	count := 0
	for i, old := range list {
		if old.Location == b.Protect {
			list[i].ShrunkTo, count = BackupSize{Keys: b.Keys, Bytes: b.Bytes}, count+1
		} else if old.Protected() {
			if count++; smallest == nil || old.Bytes < smallest.Bytes {
				smallest = &list[i]
			}
		}
	}
	if count > maxProtected {
		smallest.ShrunkTo = BackupSize{}
	}
	return list
}

// BackupRelease ends the protection of all backups.
type BackupRelease struct{}

func (BackupRelease) typeName() string       { return "backup-release" }
func (BackupRelease) since() Format          { return RetentionFormat }
func (BackupRelease) describe(*State) string { return "released the protected backups" }

func (BackupRelease) apply(s *State, _ Command, _ uint64) *Error {
	s.Backups.List = slices.Clone(s.Backups.List)
	for i := range s.Backups.List {
		s.Backups.List[i].ShrunkTo = BackupSize{}
	}
	return nil
}

// IsBackupDestination reports whether a setting is part of the destination of backups. A restored or imported cluster does not inherit
// those, since it may be a copy whose backups would mix with the original's.
func IsBackupDestination(name string) bool { return name == "backup-to" || name == "backup-endpoint" }
