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
	"sync"
	"time"

	"codis/admin"
	"codis/admin/internal/bucket"
	"codis/raftstore/topology"
)

// This file stores backups in a bucket. As in a directory, tableFile is written last and deleted first, and lockFile exists meanwhile.

// cleanupLimit is how long a failed upload may take to delete its objects. Otherwise the next backup does.
const cleanupLimit = 5 * time.Second

// uploadLimit is the age at which any incomplete upload counts as interrupted.
const uploadLimit = 24 * time.Hour

// remoteLock is the content of lockFile in a bucket.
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

func (b remoteBackup) incomplete() bool { return !b.complete() }

// listRemote describes complete backups. A bucket that denies deletion may have thousands, so it reads several at a time.
func listRemote(ctx context.Context, found []remoteBackup) []Listed {
	list, running := make([]Listed, len(found)), make(chan struct{}, 16)
	var all sync.WaitGroup
	for i, b := range found {
		running <- struct{}{}
		all.Go(func() {
			list[i] = describeBackup(b.String(), b.names, func(name string) ([]byte, error) { return b.Read(ctx, name) })
			<-running
		})
	}
	all.Wait()
	return list
}

func (b remoteBackup) lock(ctx context.Context, lock remoteLock) error {
	text, _ := json.Marshal(lock) // strings always encode
	return b.Write(ctx, lockFile, text)
}

// remove deletes a backup of a cluster, unless someone has added files to it.
func (b remoteBackup) remove(ctx context.Context, cluster string) error {
	for _, name := range b.names {
		if name != tableFile && name != lockFile && !partialFile.MatchString(name) {
			return fmt.Errorf("%s %w", name, errAnnotated)
		}
	}
	if b.complete() && !slices.Contains(b.names, lockFile) {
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
	saved := c.listed()
	cluster := saved.ClusterID
	c.removeInterrupted(ctx, folder, cluster) // first, because the store may need their space
	if err := c.step("uploading and verifying", func(*meter) error { return c.upload(ctx, b, cluster) }); err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupLimit)
		defer cancel()
		_ = b.remove(ctx, cluster) // see cleanupLimit
		return t, err
	}
	t.Location, t.Keys, t.Notes = b.String(), saved.Keys, append(t.Notes, "saved to "+b.String())
	if err := b.Delete(ctx, lockFile); bucket.IsDenied(err) { // the backup is complete even with this file
		t.Unpruned = err.Error()
	}
	c.Dir, older = folder.String(), slices.DeleteFunc(older, remoteBackup.incomplete)
	list := listRemote(ctx, older)
	if c.Scheduled { // a command may reach another store under the same URL
		t.Deleted = c.vanished(ctx, folder, list)
	}
	c.prune(ctx, &t, cluster, list, func(i int) error { return older[i].remove(ctx, cluster) })
	return t, nil
}

// vanished returns the recorded backups in a folder that an operator or a lifecycle rule has deleted, wholly or in part. It reads the record before the
// folder, so that a backup that completes meanwhile is not among them. After an error, the next backup tries again.
func (c Config) vanished(ctx context.Context, folder bucket.Folder, older []Listed) (locations []string) {
	var recorded admin.Backups
	if c.call(ctx, &recorded, "CODIS.BACKUPS") != nil {
		return nil
	}
	series, err := remoteSeries(ctx, folder)
	if err != nil {
		return nil
	}
	stored := map[string]bool{}
	for _, b := range series {
		stored[b.String()] = b.complete()
	}
	for _, b := range recorded.Backups {
		// A protected backup stays recorded, because its remaining files may be the only copy of their data.
		damaged := !b.Protected && slices.ContainsFunc(older, func(o Listed) bool { return o.Location == b.Location && o.lacksFile() })
		if b.State != "gone" && (topology.Backup{Location: b.Location}).IsIn(folder.String()) && (damaged || !stored[b.Location]) {
			locations = append(locations, b.Location)
		}
	}
	return locations
}

// removeInterrupted deletes the cluster's incomplete uploads, except those that may still be running. After an error, the next backup
// tries again.
func (c Config) removeInterrupted(ctx context.Context, folder bucket.Folder, cluster string) {
	series, _ := remoteSeries(ctx, folder)
	for _, b := range slices.DeleteFunc(series, remoteBackup.complete) {
		var lock remoteLock
		if text, err := b.Read(ctx, lockFile); err != nil || json.Unmarshal(text, &lock) != nil {
			continue
		}
		superseded := c.Scheduled && !lock.Manual
		timedOut := time.Since(Began(b.String())) > uploadLimit
		if lock.ClusterID == cluster && superseded || continues(cluster, lock.ClusterID) && timedOut {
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
	return nil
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

// fetch downloads the backup at the URL c.Dir, or the one that choose selects from the series there, and points c.Dir at the copy. It does
// nothing for a directory. The caller must call remove, even after an error.
func (c *Config) fetch(ctx context.Context, cluster string) (remove func(), err error) {
	if remove = func() {}; !bucket.IsURL(c.Dir) {
		return remove, nil
	}
	b, err := c.chooseRemote(ctx, cluster)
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

// findRemote returns the backup at the URL c.Dir, or the complete ones of the series there.
func (c Config) findRemote(ctx context.Context) (_ []remoteBackup, err error) {
	var b remoteBackup
	if b.Folder, err = c.openBucket(ctx); err != nil {
		return nil, err
	}
	if b.names, err = b.List(ctx); err != nil {
		return nil, err
	} else if b.complete() {
		return []remoteBackup{b}, nil
	}
	series, err := remoteSeries(ctx, b.Folder)
	return slices.DeleteFunc(series, remoteBackup.incomplete), err
}

func (c Config) chooseRemote(ctx context.Context, cluster string) (remoteBackup, error) {
	found, err := c.findRemote(ctx)
	if len(found) == 0 {
		return remoteBackup{}, cmp.Or(err, fmt.Errorf("%s holds no complete backup", c.Dir))
	}
	list := listRemote(ctx, found)
	at, ok := choose(list, cluster)
	if !ok {
		return remoteBackup{}, cmp.Or(ctx.Err(), fmt.Errorf("%s has backups of several clusters, or unreadable ones: %s", c.Dir, candidates(c.Dir, list)))
	}
	if list[at].lacksFile() {
		return remoteBackup{}, fmt.Errorf("cannot use %s; name another backup", list[at])
	}
	for _, older := range list[at+1:] {
		if continues(list[at].ClusterID, older.ClusterID) && hasShrunk(older.size(), list[at].size()) {
			c.reportf("warning: the newest backup has %d keys, and less than half of the data in %s", list[at].Keys, older)
			break
		}
	}
	return found[at], nil
}
