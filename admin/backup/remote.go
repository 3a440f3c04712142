package backup

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"codis/admin"
	"codis/admin/internal/bucket"
)

// This file stores backups in a bucket. As in a directory, tableFile is written last and deleted first, and lockFile exists meanwhile.

// cleanupLimit is how long a failed upload may take to delete its objects. Otherwise the next backup does.
const cleanupLimit = 5 * time.Second

// uploadLimit is the age at which any incomplete upload counts as interrupted.
const uploadLimit = 24 * time.Hour

// remoteLock is the content of lockFile in a bucket. It has the same name for the cluster as tableFile.
type remoteLock struct {
	ClusterID string `json:"cluster_id"`
	// Files lists the objects to delete, since unfinished uploads are not listed.
	Files []string `json:"files"`
	// Manual is set if the upload is not a scheduled backup. The leader does not coordinate such uploads, so one may be running at any time.
	Manual bool `json:"manual,omitempty"`
}

// remoteBackup is one member of a series in a bucket.
type remoteBackup struct {
	bucket.Folder
	names []string
}

// openBucket returns the folder at c.Dir. Without c.Endpoint, it uses the cluster's setting if a node replies.
func (c Config) openBucket(ctx context.Context) (bucket.Folder, error) {
	var settings admin.Settings
	if c.Endpoint == "" && c.Ask != nil {
		if text, err := c.Ask(ctx, "CODIS.CONFIG", "GET", "backup-endpoint"); err == nil && json.Unmarshal(text, &settings) == nil && len(settings) == 1 {
			c.Endpoint = settings[0].String()
		}
	}
	return bucket.Open(c.Dir, c.Endpoint)
}

// remoteSeries returns the backups in a folder, newest first, including incomplete ones.
func remoteSeries(ctx context.Context, f bucket.Folder) (series []remoteBackup, _ error) {
	names, err := f.List(ctx)
	files := map[string][]string{}
	for _, name := range names {
		dir, file, _ := strings.Cut(name, "/")
		if _, err := time.Parse(seriesName, dir); err == nil && file != "" {
			files[dir] = append(files[dir], file)
		}
	}
	for _, dir := range slices.Backward(slices.Sorted(maps.Keys(files))) {
		series = append(series, remoteBackup{f.Sub(dir), files[dir]})
	}
	return series, err
}

func (b remoteBackup) complete() bool { return slices.Contains(b.names, tableFile) }

// owner reads the backup's cluster, which is empty if it is unknown.
func (b remoteBackup) owner(ctx context.Context) (lock remoteLock) {
	name := lockFile
	if b.complete() {
		name = tableFile
	}
	if text, err := b.Read(ctx, name); err == nil {
		_ = json.Unmarshal(text, &lock) // see above
	}
	return lock
}

func (b remoteBackup) lock(ctx context.Context, lock remoteLock) error {
	text, _ := json.Marshal(lock) // strings always encode
	return b.Write(ctx, lockFile, text)
}

// remove deletes a backup of a cluster, unless someone has added files to it.
func (b remoteBackup) remove(ctx context.Context, cluster string) error {
	for _, name := range b.names {
		if name != tableFile && name != lockFile && !partialFile.MatchString(name) {
			return errors.New(name + " is not part of the backup")
		}
	}
	if b.complete() {
		if err := b.lock(ctx, remoteLock{ClusterID: cluster, Files: b.names}); err != nil {
			return err
		}
	}
	others := slices.DeleteFunc(slices.Clone(b.names), func(name string) bool { return name == tableFile || name == lockFile })
	for _, name := range slices.Concat([]string{tableFile}, others, []string{lockFile}) {
		if err := b.Delete(ctx, name); err != nil {
			return err
		}
	}
	return nil
}

// takeRemote saves a backup to a temporary directory, uploads it, and applies the retention.
func (c Config) takeRemote(ctx context.Context) (t Taken, err error) {
	folder, err := c.openBucket(ctx)
	if err != nil {
		return t, err
	}
	older, err := remoteSeries(ctx, folder)
	if err != nil {
		return t, err
	}
	if c.Dir, err = os.MkdirTemp(c.Staging, "codis-backup-*"); err != nil {
		return t, err
	}
	defer os.RemoveAll(c.Dir)
	b := remoteBackup{Folder: folder.Sub(time.Now().UTC().Format(seriesName))}
	if t.Notes, err = Save(ctx, c); err != nil {
		return t, err
	}
	b.names, t.Bytes = c.files()
	cluster := c.clusterID()
	c.removeInterrupted(ctx, folder, cluster) // first, because the store may need their space
	if err := c.step("uploading and verifying", func(*meter) error { return c.upload(ctx, b, cluster) }); err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupLimit)
		defer cancel()
		_ = b.remove(ctx, cluster) // see cleanupLimit
		return t, err
	}
	t.Location, t.Notes = b.String(), append(t.Notes, "saved to "+b.String())
	kept := 1
	for _, old := range older {
		switch {
		case !old.complete() || old.owner(ctx).ClusterID != cluster:
		case c.Keep == 0 || kept < c.Keep:
			kept++
		default:
			t.noteRemoval(old.String(), old.remove(ctx, cluster))
		}
	}
	return t, nil
}

// removeInterrupted deletes the cluster's incomplete uploads, except those that may still be running. After an error, the next backup
// tries again.
func (c Config) removeInterrupted(ctx context.Context, folder bucket.Folder, cluster string) {
	series, _ := remoteSeries(ctx, folder)
	for _, b := range slices.DeleteFunc(series, remoteBackup.complete) {
		lock := b.owner(ctx)
		superseded := c.Scheduled && !lock.Manual
		timedOut := time.Since(Began(b.String())) > uploadLimit
		if lock.ClusterID == cluster && (superseded || timedOut) {
			b.names = append(b.names, lock.Files...)
			_ = b.remove(ctx, cluster)
		}
	}
}

// upload stores the backup in c.Dir, and reads each file back.
func (c Config) upload(ctx context.Context, b remoteBackup, cluster string) error {
	if err := b.lock(ctx, remoteLock{ClusterID: cluster, Files: b.names, Manual: !c.Scheduled}); err != nil {
		return err
	}
	for _, name := range append(slices.DeleteFunc(slices.Clone(b.names), func(name string) bool { return name == tableFile }), tableFile) {
		if name == tableFile {
			if err := b.checkUploaded(ctx); err != nil {
				return err
			}
		}
		file, err := os.Open(c.path(name))
		if err != nil {
			return err
		}
		sent, stored := sha256.New(), sha256.New()
		_, err = io.Copy(sent, file)
		if err := errors.Join(err, file.Close()); err != nil {
			return err
		}
		if err := b.Upload(ctx, name, c.path(name)); err != nil {
			return err
		}
		if err := b.Copy(ctx, stored, name); err != nil {
			return err
		}
		if !slices.Equal(sent.Sum(nil), stored.Sum(nil)) {
			return fmt.Errorf("%s/%s %w", b, name, ErrMismatch)
		}
	}
	return b.Delete(ctx, lockFile)
}

// checkUploaded returns an error if a file other than tableFile is missing from the bucket. That can happen if this node is cut off from
// the leader: the node that takes over the backup deletes this upload as interrupted.
func (b remoteBackup) checkUploaded(ctx context.Context) error {
	stored, err := b.List(ctx)
	for _, name := range b.names {
		if err == nil && name != tableFile && !slices.Contains(stored, name) {
			return fmt.Errorf("%s/%s was deleted during the upload", b, name)
		}
	}
	return err
}

// fetch downloads the backup at the URL c.Dir, or the newest complete one of the series there, and points c.Dir at the copy. It does
// nothing for a directory. The caller must call remove, even after an error.
func (c *Config) fetch(ctx context.Context) (remove func(), err error) {
	if remove = func() {}; !bucket.IsURL(c.Dir) {
		return remove, nil
	}
	b, err := c.chooseRemote(ctx)
	if err != nil {
		return remove, err
	}
	dir, err := os.MkdirTemp(c.Staging, "codis-backup-*")
	if err != nil {
		return remove, err
	}
	c.Dir, c.source = dir, b.String()
	c.reportf("Downloading %s.", b)
	return func() { os.RemoveAll(dir) }, c.step("downloading", func(*meter) error {
		for _, name := range b.names {
			if name != tableFile && !partialFile.MatchString(name) {
				continue
			}
			file, err := os.OpenFile(c.path(name), os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
			if err == nil {
				err = errors.Join(b.Copy(ctx, file, name), file.Close())
			}
			if errors.As(err, new(*os.PathError)) {
				return fmt.Errorf("%w; TMPDIR needs room for the backup", err)
			} else if err != nil {
				return err
			}
		}
		return nil
	})
}

func (c Config) chooseRemote(ctx context.Context) (b remoteBackup, err error) {
	if b.Folder, err = c.openBucket(ctx); err != nil {
		return b, err
	}
	if b.names, err = b.List(ctx); err != nil || b.complete() {
		return b, err
	}
	series, err := remoteSeries(ctx, b.Folder)
	if series = slices.DeleteFunc(series, func(b remoteBackup) bool { return !b.complete() }); err != nil || len(series) == 0 {
		return b, cmp.Or(err, fmt.Errorf("%s holds no complete backup", b))
	}
	newest := series[0].owner(ctx).ClusterID
	if at := slices.IndexFunc(series, func(other remoteBackup) bool { return other.owner(ctx).ClusterID != newest }); at >= 0 {
		c.reportf("warning: the newest backup is of cluster %s, and %s is of another one", newest, series[at])
	}
	return series[0], nil
}
