package topology

import (
	"fmt"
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

func TestAnotherEndpointIsANewDestination(t *testing.T) {
	s := mustApply(t, initialised(t), SettingSet{Name: "backup-to", Value: "s3://b"})
	start := Command{At: 1, Body: BackupStart{Node: "n0"}}
	if _, out := Apply(mustApply(t, s, BackupDone{Location: "s3://b/0"}), s.Epoch+2, start); out.Code != CodeStale {
		t.Errorf("starting a backup that is not due: got %+v", out)
	}
	s, _ = Apply(s, s.Epoch+1, start)
	for _, body := range []Body{
		BackupDone{Location: "s3://b/1", Bytes: 9}, BackupDone{Location: "s3://b/2", Bytes: 1, Protect: "s3://b/1"},
		SettingSet{Name: "backup-endpoint", Value: "http://new"},
	} {
		s = mustApply(t, s, body)
	}
	id := s.Backups.Attempt.ID
	for _, end := range []Body{BackupDone{Location: "s3://b/3", Attempt: id}, BackupFailed{Attempt: id}} {
		if s := mustApply(t, s, end); s.LastBackup().Location != "" || s.NextBackup() != 1 || s.BackupFailures() != 0 || !s.Backups.List[0].Protected() {
			t.Errorf("after %T: got %+v", end, s.Backups)
		}
	}
}

func TestLargestAndLatestBackupsStayProtected(t *testing.T) {
	s := initialised(t)
	for _, size := range []int64{50, 900, 20, 70, 10} {
		location := fmt.Sprint("h:/", size)
		s = mustApply(t, s, BackupDone{Location: location, Bytes: size})
		s = mustApply(t, s, BackupDone{Location: "h:/empty", Bytes: 1, Protect: location})
	}
	for i := range maxBackups {
		s = mustApply(t, s, BackupDone{Location: fmt.Sprint("h:/later", i)})
	}
	var got []int64
	for _, b := range s.Backups.List {
		if b.Protected() {
			got = append(got, b.Bytes)
		}
	}
	if fmt.Sprint(got) != "[900 70 10]" || len(s.Backups.List) != maxBackups {
		t.Errorf("got %v among %d backups", got, len(s.Backups.List))
	}
}
