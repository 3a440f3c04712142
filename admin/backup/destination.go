package backup

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"codis/admin/internal/bucket"
)

// CheckDestination writes, lists, reads and deletes a small file at the destination c.Dir.
func CheckDestination(ctx context.Context, c Config) error {
	name := ".codis-check-" + rand.Text()
	if !bucket.IsURL(c.Dir) {
		if err := c.makeDir(); err != nil {
			return err
		}
		defer os.Remove(c.path(name))
		return os.WriteFile(c.path(name), []byte(name), 0o600)
	}
	folder, err := bucket.Open(c.Dir, c.Endpoint)
	if err != nil {
		return err
	}
	folder = folder.Sub(name)
	if err := folder.Write(ctx, "file", []byte(name)); err != nil {
		return err
	}
	_, unlisted := folder.List(ctx)
	_, unread := folder.Read(ctx, "file")
	if err = folder.Delete(ctx, "file"); bucket.IsDenied(err) && unlisted == nil && unread == nil {
		return fmt.Errorf("%w: %w", ErrDeleteDenied, err)
	}
	return errors.Join(unlisted, unread, err)
}

// isRemoteDir reports whether a directory is on a network file system, and so survives the loss of this machine.
func isRemoteDir(dir string) bool {
	const nfs, cifs, smb2, ceph, fuse = 0x6969, 0xff534d42, 0xfe534d42, 0x00c36400, 0x65735546
	var fs unix.Statfs_t
	return unix.Statfs(dir, &fs) == nil && slices.Contains([]uint32{nfs, cifs, smb2, ceph, fuse}, uint32(fs.Type))
}

// files returns the names and the total size of the files of the backup in c.Dir.
func (c Config) files() (names []string, bytes int64) {
	entries, _ := os.ReadDir(c.Dir) // an unreadable directory counts as empty
	for _, e := range entries {
		if info, err := e.Info(); err == nil {
			names, bytes = append(names, e.Name()), bytes+info.Size()
		}
	}
	return names, bytes
}

// locationOf names a directory on this machine.
func locationOf(dir string) string {
	host, _ := os.Hostname()
	dir, _ = filepath.Abs(dir)
	return host + ":" + dir
}
