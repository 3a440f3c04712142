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

// errAnnotated is returned for a backup to which someone has added a file. Retention leaves such a backup alone.
var errAnnotated = errors.New("is not part of the backup")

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
	series := c
	var older []Listed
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
	saved := c.listed()
	_, t.Bytes = c.files()
	t.Keys = saved.Keys
	if t.Location, t.Remote = locationOf(c.Dir), isRemoteDir(c.Dir); c.Keep > 0 {
		t.Notes = append(t.Notes, "saved to "+c.Dir)
		series.Dir, _ = filepath.Abs(series.Dir) // as in t.Location
		series.prune(ctx, &t, saved.ClusterID, older, func(i int) error { return Config{Dir: older[i].Location}.remove() })
	}
	return t, nil
}

// Began returns when the backup at a location in a series began, or the zero time.
func Began(location string) time.Time {
	at, _ := time.Parse(seriesName, filepath.Base(location))
	return at
}

// openSeries returns the backups under c.Dir, newest first. It deletes the incomplete backups of killed runs, to free their space.
func (c Config) openSeries() (series []Listed, err error) {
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
			series = append(series, b.listed())
		}
	}
	return series, err
}

// prune applies the retention to the series at c.Dir after the backup t. older is ordered newest first, and remove deletes one of them.
// It ignores the backups of other clusters: after a disaster, those of the new, empty cluster must not displace the ones that have the data.
func (c Config) prune(ctx context.Context, t *Taken, cluster string, older []Listed, remove func(i int) error) {
	if warning := SharingWarning(older, cluster); warning != "" {
		t.Notes = append(t.Notes, warning)
	}
	protection, err := c.protect(ctx, t)
	if err != nil {
		t.Notes = append(t.Notes, fmt.Sprintf("warning: no backup was deleted, because the cluster did not list the protected ones: %v", err))
		return
	}
	var surplus []int
	kept := 1
	for i, b := range older {
		protected, recorded := protection[filepath.Base(b.Location)]
		// An unrecorded backup under a former ID may have writes that the recovery has lost.
		own := b.ClusterID == cluster || recorded && continues(cluster, b.ClusterID)
		switch {
		case c.Keep == 0 || cluster == "" || !own || protected:
		case kept < c.Keep && (bucket.IsURL(c.Dir) || !Began(b.Location).Before(c.Expired)):
			if !b.lacksFile() {
				kept++
			}
		default:
			surplus = append(surplus, i)
		}
	}
	for _, i := range slices.Backward(surplus) { // oldest first, because a store may protect objects up to some age
		location, err := older[i].Location, remove(i)
		if err == nil {
			t.Notes, t.Deleted = append(t.Notes, "deleted "+location), append(t.Deleted, location)
			continue
		}
		if t.Notes = append(t.Notes, fmt.Sprintf("warning: cannot delete %s: %v", location, err)); !errors.Is(err, errAnnotated) {
			t.Unpruned = err.Error()
		}
		if bucket.IsDenied(err) {
			return
		}
	}
}

// protect maps the name of each recorded backup to whether it is protected, and sets t.Protect. It uses the cluster's list, because the
// previous backup of the series at c.Dir may be on another machine.
func (c Config) protect(ctx context.Context, t *Taken) (map[string]bool, error) {
	var recorded admin.Backups
	if err := c.retry(ctx, &recorded, "CODIS.BACKUPS"); err != nil && !unsupported(err) {
		return nil, err
	}
	names, compared := map[string]bool{}, !c.At.IsZero()
	for _, b := range recorded.Backups {
		lost := b.State == "gone" && b.Node != "" || slices.Contains(t.Deleted, b.Location)
		if !compared && !lost && !Began(b.Location).IsZero() && (topology.Backup{Location: b.Location}).IsIn(c.Dir) {
			compared = true
			before := topology.BackupSize{Keys: *cmp.Or(b.Keys, new(int64)), Bytes: *cmp.Or(b.Bytes, new(int64))}
			if hasShrunk(before, topology.BackupSize{Keys: t.Keys, Bytes: t.Bytes}) {
				t.Protect, b.Protected = b.Location, true
				t.Notes = append(t.Notes, "warning: this backup has less than half of the data in "+b.Location+", so that one was kept")
			}
		}
		name := filepath.Base(b.Location)
		names[name] = names[name] || b.Protected
	}
	return names, nil
}

// remove deletes a backup. It first marks the backup as incomplete, so that the next run finishes an interrupted removal.
func (c Config) remove() error {
	entries, err := os.ReadDir(c.Dir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if name := e.Name(); name != tableFile && name != lockFile && !partialFile.MatchString(name) {
			return fmt.Errorf("%s %w", name, errAnnotated)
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
