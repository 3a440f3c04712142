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
)

// seriesName is the time layout for the names of the backup subdirectories that retention manages. The names sort chronologically.
const seriesName = "codis-20060102T150405.000Z"

// Create saves a backup, applies the retention of c.Keep, and records the backup in the cluster.
func Create(ctx context.Context, c Config) ([]string, error) {
	var older []Config
	if c.Keep > 0 {
		var err error
		if older, err = c.openSeries(); err != nil {
			return nil, err
		}
		c.Dir = c.path(time.Now().UTC().Format(seriesName))
	}
	notes, err := Save(ctx, c)
	if err != nil {
		if c.Keep > 0 {
			_ = os.Remove(c.Dir) // succeeds only if the directory is empty
		}
		return nil, err
	}
	if c.Keep > 0 {
		notes = slices.Concat(notes, []string{"saved to " + c.Dir}, c.prune(older))
	}
	if !c.At.IsZero() { // it is no evidence that recent data is backed up
		return notes, nil
	}
	host, _ := os.Hostname()
	dir, _ := filepath.Abs(c.Dir)
	if _, err := c.Ask(ctx, "CODIS.BACKUP", "DONE", host+":"+dir); err != nil {
		notes = append(notes, fmt.Sprintf("warning: the backup is complete, but the cluster did not record it: %v", err))
	}
	return notes, nil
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
func (c Config) prune(older []Config) (notes []string) {
	id := c.clusterID()
	older = slices.DeleteFunc(older, func(b Config) bool { return id == "" || b.clusterID() != id })
	for _, b := range older[min(c.Keep-1, len(older)):] {
		if err := b.remove(); err != nil {
			notes = append(notes, fmt.Sprintf("warning: cannot delete %s: %v", b.Dir, err))
		} else {
			notes = append(notes, "deleted "+b.Dir)
		}
	}
	return notes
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
