package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"codis/admin"
	"codis/admin/internal/bucket"
	"codis/admin/textfile"
	"codis/raftstore/peer"
	"codis/raftstore/topology"
)

// This file lists the backups at a destination, which several clusters may share, and selects one of them.

// Listed describes a complete backup according to its own files, which have not been verified.
type Listed struct {
	// Location is a URL or a directory.
	Location string `json:"location"`
	// ClusterID and Nodes identify the cluster. Nodes holds addresses.
	ClusterID string   `json:"cluster_id"`
	Nodes     []string `json:"nodes"`
	// At is the time of the data in Unix milliseconds, and Bytes the size of the RDB files. They and Keys are 0 without a manifest.
	At    int64 `json:"at"`
	Keys  int64 `json:"keys"`
	Bytes int64 `json:"bytes"`
	// Error is why the backup cannot be read.
	Error string `json:"error,omitempty"`
}

// String describes the backup in one line.
func (b Listed) String() string {
	if b.Error != "" {
		return fmt.Sprintf("%s (%s)", b.Location, b.Error)
	}
	return fmt.Sprintf("%s (%d keys, cluster %s at %s)", b.Location, b.Keys, b.ClusterID, strings.Join(b.Nodes[:min(3, len(b.Nodes))], ", "))
}

// lacksFile distinguishes a damaged backup from one whose description cannot be read at the moment.
func (b Listed) lacksFile() bool { return b.Error != "" && b.ClusterID != "" }

// describeBackup reads the description of a backup, given the names of its files and a function that returns one.
func describeBackup(location string, names []string, read func(name string) ([]byte, error)) Listed {
	decode := func(name string, v any) error {
		text, err := read(name)
		return cmp.Or(err, textfile.UnmarshalJSON(text, v))
	}
	var e admin.Export
	if err := decode(tableFile, &e); err != nil {
		return Listed{Location: location, Error: err.Error()}
	}
	b := Listed{Location: location, ClusterID: e.ClusterID}
	for _, node := range e.Nodes {
		b.Nodes = append(b.Nodes, node.Addr)
	}
	var m manifest
	if decode(manifestFile, &m) == nil && !slices.Contains(m.Files, nil) {
		for _, f := range m.Files {
			b.At, b.Keys, b.Bytes = m.Created.UnixMilli(), b.Keys+f.Keys, b.Bytes+f.Bytes
			if !slices.Contains(names, rdbName(f.Group)) {
				b.Error = rdbName(f.Group) + " is missing"
			}
		}
	}
	return b
}

// listed describes the backup in the directory c.Dir.
func (c Config) listed() Listed {
	names, _ := c.files()
	return describeBackup(c.Dir, names, func(name string) ([]byte, error) { return os.ReadFile(c.path(name)) })
}

// List returns the complete backups in the directory or at the URL c.Dir, by descending name, which puts the newest of a series first.
// If c.Dir is itself a backup, it returns that one. It needs no cluster.
func List(ctx context.Context, c Config) (list []Listed, _ error) {
	if bucket.IsURL(c.Dir) {
		found, err := c.findRemote(ctx)
		return listRemote(ctx, found), cmp.Or(err, ctx.Err())
	}
	if _, err := os.Stat(c.path(tableFile)); err == nil {
		return []Listed{c.listed()}, nil
	}
	entries, err := os.ReadDir(c.Dir)
	for _, e := range slices.Backward(entries) {
		b := Config{Dir: c.path(e.Name())}
		if _, err := os.Stat(b.path(tableFile)); err == nil || errors.Is(err, os.ErrPermission) && !Began(b.Dir).IsZero() {
			list = append(list, b.listed())
		}
	}
	return list, err
}

// continues reports whether cluster is the one that had the ID former. A recovery or a forced site promotion changes the ID.
func continues(cluster, former string) bool {
	return cluster == former || peer.RecoveredFrom(cluster, former)
}

// SharingWarning returns a warning if the list has a backup of another cluster than the given one, and otherwise "".
func SharingWarning(list []Listed, cluster string) string {
	for _, b := range list {
		if !continues(cluster, b.ClusterID) && b.ClusterID != "" {
			return fmt.Sprintf("warning: the destination has backups of another cluster, such as %s; a restore must then name its backup, so give each cluster its own destination", b)
		}
	}
	return ""
}

// choose returns the index of the newest backup of a cluster or, if that has none, of the only cluster in the list. It does not pass over
// an unreadable backup, which may be the wanted one. It prefers the cluster's latest ID, because a lost site may still take backups.
func choose(list []Listed, cluster string) (int, bool) {
	at, single := -1, true
	for i, b := range list {
		if continues(cluster, b.ClusterID) && (at < 0 || peer.RecoveredFrom(b.ClusterID, list[at].ClusterID)) {
			at = i
		}
		single = single && (i == 0 || continues(list[i-1].ClusterID, b.ClusterID))
	}
	if at >= 0 && cluster != "" && !slices.ContainsFunc(list[:at+1], func(b Listed) bool { return b.Error != "" }) {
		return at, true
	}
	return 0, single
}

// candidates asks for one of the backups at a destination, and lists the newest of each cluster, and any that precedes a drastic shrink.
func candidates(destination string, list []Listed) string {
	var newest []string
	named := map[string]Listed{}
	for _, b := range list {
		if later, seen := named[b.ClusterID]; !seen || hasShrunk(b.size(), later.size()) {
			newest, named[b.ClusterID] = append(newest, b.String()), b
		}
	}
	return fmt.Sprintf("name one of the backups, such as %s; to list all, run: codis backups %s", strings.Join(newest, " or "), destination)
}

// hasShrunk reports whether more than half of the keys or bytes have disappeared between two backups.
func hasShrunk(before, after topology.BackupSize) bool {
	return 2*after.Keys < before.Keys || 2*after.Bytes < before.Bytes
}

func (b Listed) size() topology.BackupSize { return topology.BackupSize{Keys: b.Keys, Bytes: b.Bytes} }
