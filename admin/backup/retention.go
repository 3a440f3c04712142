package backup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"codis/admin"
	"codis/admin/internal/bucket"
	"codis/raftstore/topology"
)

// seriesName is the time layout for the names of the backup subdirectories that retention manages. The names sort chronologically.
const seriesName = "codis-20060102T150405.000Z"

// Taken describes a new backup.
type Taken struct {
	// Location is a URL, or a host and a directory.
	Location string
	admin.BackupDetails
	Notes []string
}

func (t *Taken) noteRemoval(location string, err error) {
	if err != nil {
		t.Notes = append(t.Notes, fmt.Sprintf("warning: cannot delete %s: %v", location, err))
		return
	}
	t.Notes, t.Deleted = append(t.Notes, "deleted "+location), append(t.Deleted, location)
}

// Create calls Take, and records the backup in the cluster.
func Create(ctx context.Context, c Config) ([]string, error) {
	t, err := Take(ctx, c)
	if err != nil || !c.At.IsZero() { // a backup of an earlier time is not recorded, because it lacks the recent data
		return t.Notes, err
	}
	details, _ := json.Marshal(t.BackupDetails)                                                                                  // strings and numbers always encode
	if _, err = c.Ask(ctx, "CODIS.BACKUP", "DONE", t.Location, "DETAILS", string(details)); codeOf(err) == topology.CodeBadArg { // an earlier version
		_, err = c.Ask(ctx, "CODIS.BACKUP", "DONE", t.Location)
	}
	if err != nil {
		t.Notes = append(t.Notes, fmt.Sprintf("warning: the backup is complete, but the cluster did not record it: %v", err))
	}
	return t.Notes, nil
}

// Take saves a backup, and applies the retention of c.Keep.
func Take(ctx context.Context, c Config) (t Taken, err error) {
	if bucket.IsURL(c.Dir) {
		t, err = c.takeRemote(ctx)
		t.Remote = true
		return t, err
	}
	var older []Config
	if c.Keep > 0 {
		if older, err = c.openSeries(); err != nil {
			return t, err
		}
		c.Dir = c.path(time.Now().UTC().Format(seriesName))
	}
	if t.Notes, err = Save(ctx, c); err != nil {
		if c.Keep > 0 {
			_ = os.Remove(c.Dir) // succeeds only if the directory is empty
		}
		return t, err
	}
	_, t.Bytes = c.files()
	if t.Location, t.Remote = locationOf(c.Dir), isRemoteDir(c.Dir); c.Keep > 0 {
		t.Notes = append(t.Notes, "saved to "+c.Dir)
		c.prune(older, &t)
	}
	return t, nil
}

// Began returns when the backup at a location in a series began, or the zero time.
func Began(location string) time.Time {
	at, _ := time.Parse(seriesName, filepath.Base(location))
	return at
}

// openSeries returns the backups under c.Dir, newest first. It deletes the incomplete backups of killed runs, to free their space.
func (c Config) openSeries() (series []Config, err error) {
	if err := c.makeDir(); err != nil {
		return nil, err
	}
	entries, err := os.ReadDir(c.Dir)
	for _, e := range slices.Backward(entries) {
		if _, err := time.Parse(seriesName, e.Name()); err != nil || !e.IsDir() {
			continue
		}
		b := Config{Dir: c.path(e.Name())}
		if _, err := os.Stat(b.path(lockFile)); err != nil || b.removeIncomplete() != nil {
			series = append(series, b)
		}
	}
	return series, err
}

// prune deletes the older backups beyond c.Keep. It ignores those of other clusters: after a disaster,
// backups of the new, empty cluster must not displace the ones that have the data.
func (c Config) prune(older []Config, t *Taken) {
	id := c.clusterID()
	for i, b := range slices.DeleteFunc(older, func(b Config) bool { return id == "" || b.clusterID() != id }) {
		if i+1 >= c.Keep || Began(b.Dir).Before(c.Expired) {
			t.noteRemoval(b.Dir, b.remove())
		}
	}
}

// clusterID returns the cluster ID of a complete, readable backup, and otherwise "".
func (c Config) clusterID() string {
	var e admin.Export
	if text, err := os.ReadFile(c.path(tableFile)); err != nil || json.Unmarshal(text, &e) != nil {
		return ""
	}
	return e.ClusterID
}

// remove deletes a backup. It first marks the backup as incomplete, so that the next run finishes an interrupted removal.
func (c Config) remove() error {
	entries, err := os.ReadDir(c.Dir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if name := e.Name(); name != tableFile && name != lockFile && !partialFile.MatchString(name) {
			return errors.New(name + " is not part of the backup")
		}
	}
	if err := os.Rename(c.path(tableFile), c.path(lockFile)); err != nil {
		return err
	}
	return c.removeIncomplete()
}

// removeIncomplete deletes an incomplete backup. It fails if the backup is complete or still being written.
func (c Config) removeIncomplete() error {
	release, err := c.claim()
	if err != nil {
		return err
	}
	release()
	return os.Remove(c.Dir)
}
