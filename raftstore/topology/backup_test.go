package topology

import (
	"testing"
	"time"
)

func TestBackupIsInItsDestinationInAnySpelling(t *testing.T) {
	for location, destinations := range map[string]map[string]bool{
		"s3://b/p/name": {"s3://b/p": true, "S3://b/p/": true, "s3://b//p": true, "s3://b/P": false, "s3://b": false, "/b/p": false},
		"s3://b/name":   {"s3://b": true, "s3://b/": true},
		"h:/b/p/name":   {"/b/p/": true, "//b//p": true, "/b/./p": true, "/b/x/../p": true, "/p": false, "s3://b/p": false},
		"h:/name":       {"/": true},
	} {
		for to, want := range destinations {
			if got := (Backup{Location: location}).IsIn(to); got != want {
				t.Errorf("%s in %s: got %v, want %v", location, to, got, want)
			}
		}
	}
}

func TestBackupSchedule(t *testing.T) {
	const now, day = time.Millisecond, 24 * time.Hour
	for _, tc := range []struct {
		name         string
		change       func(*State)
		next, maxAge time.Duration
	}{
		{"daily", func(*State) {}, day, 26 * time.Hour},
		{"hourly", func(s *State) { s.Settings["backup-every"] = "1h" }, time.Hour, 26 * time.Hour},
		{"weekly", func(s *State) { s.Settings["backup-every"] = "168h" }, 7 * day, 170 * time.Hour},
		{"own limit", func(s *State) { s.Settings["backup-every"], s.Settings["backup-max-age"] = "168h", "0" }, 7 * day, 0},
		{"a timer goes first", func(s *State) { s.Backups.List[0].Scheduled = false }, day + 90*time.Minute, 26 * time.Hour},
		{"machine replaced", func(s *State) { s.Nodes["n1"] = Node{Incarnation: "b"} }, now, 26 * time.Hour},
		{"a failure is retried", func(s *State) { s.Backups.Attempt = BackupAttempt{To: "/b", Failures: 1} }, 4 * time.Second, 26 * time.Hour},
		{"failure elsewhere", func(s *State) { s.Backups.Attempt = BackupAttempt{To: "/c", Failures: 1} }, day, 26 * time.Hour},
	} {
		s := &State{Settings: Settings{"backup-to": "/b"}, Nodes: map[string]Node{"n1": {Incarnation: "a"}}}
		s.Backups.List = []StoredBackup{{Backup: Backup{Location: "h:/b/name"}, Node: "n1", Incarnation: "a", Scheduled: true}}
		tc.change(s)
		if next := time.Duration(s.NextBackup()) * time.Millisecond; next != tc.next || s.BackupMaxAge() != tc.maxAge {
			t.Errorf("%s: got %v and %v, want %v and %v", tc.name, next, s.BackupMaxAge(), tc.next, tc.maxAge)
		}
	}
}
