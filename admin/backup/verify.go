package backup

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"codis/admin"
	"codis/admin/internal/bucket"
	"codis/admin/textfile"
	"codis/migrate/audit"
	"codis/migrate/rdb"
	"codis/raftstore/topology"
)

const manifestFormat = 1

// manifest records what a backup must contain. Backups of earlier releases have none.
type manifest struct {
	Format      int                  `json:"codis_backup"`
	Created     time.Time            `json:"created"`
	Files       []*dataFile          `json:"files"`
	Slots       []topology.SlotRange `json:"slots"`
	Rules       []topology.Rule      `json:"rules,omitempty"`
	UsersDigest string               `json:"users_digest,omitempty"`
	layout
}

// layout holds what a restore needs to create managed servers. Backups of earlier releases have none of it.
type layout struct {
	// Databases is the number of databases that clients could use.
	Databases int `json:"databases,omitempty"`
	// Managed is nil if the cluster had no managed servers.
	Managed *managedLayout `json:"managed,omitempty"`
}

type managedLayout struct {
	Replicas int `json:"replicas"`
	// Settings holds the server settings that differ from their defaults, and maxmemory.
	Settings map[string]string `json:"settings"`
}

// dataFile describes one group's RDB file.
type dataFile struct {
	Group  int    `json:"group"`
	Source string `json:"source"`
	Bytes  int64  `json:"bytes"`
	SHA256 string `json:"sha256"`
	// Keys counts client keys. Keyspace also counts reserved keys, as a server that loads the
	// file does. Both are approximate if writes could not be paused.
	Keys        int64          `json:"keys"`
	Reserved    int64          `json:"reserved_keys"`
	Keyspace    audit.Keyspace `json:"databases"`
	Approximate bool           `json:"approximate,omitempty"`
	// Memory is the size of the dataset on the source.
	Memory int64 `json:"memory_bytes"`

	// unlisted is set if there is no manifest, in which case only Group and Bytes are known.
	unlisted bool
	format   rdb.File // set by checkFile
	// temporary holds the data of a file that a resharder has written.
	temporary *os.File
}

func (f *dataFile) String() string {
	switch {
	case f.unlisted:
		return fmt.Sprintf("group %d: %d bytes", f.Group, f.Bytes)
	case f.Approximate:
		return fmt.Sprintf("group %d: about %d keys, %d bytes", f.Group, f.Keys, f.Bytes)
	}
	return fmt.Sprintf("group %d: %d keys, %d bytes", f.Group, f.Keys, f.Bytes)
}

// contents is a verified backup.
type contents struct {
	table    admin.Export
	files    []*dataFile // in the order of table.Groups
	users    []admin.User
	layout   layout
	warnings []string
}

func (b *contents) warnf(format string, args ...any) {
	b.warnings = append(b.warnings, "warning: "+fmt.Sprintf(format, args...))
}

// Verify checks a backup without contacting any server, and returns a line about each file.
func Verify(ctx context.Context, c Config) ([]string, error) {
	var own admin.Export
	if bucket.IsURL(c.Dir) && c.Ask != nil {
		text, _ := c.Ask(ctx, "CODIS.EXPORT")
		_ = json.Unmarshal(text, &own) // without a node, no cluster is preferred
	}
	remove, err := c.fetch(ctx, own.ClusterID)
	defer remove()
	if err != nil {
		return nil, err
	}
	b, err := c.open(ctx)
	if err != nil {
		return nil, err
	}
	var notes []string
	for _, f := range b.files {
		notes = append(notes, fmt.Sprintf("%s, RDB version %d", f, f.format.Version))
	}
	return append(notes, b.warnings...), nil
}

// open reads and verifies every file of a backup.
func (c Config) open(ctx context.Context) (*contents, error) {
	b := &contents{}
	text, err := os.ReadFile(c.path(tableFile))
	if errors.Is(err, os.ErrNotExist) {
		if list, _ := List(ctx, c); len(list) > 0 { // none is chosen, because other machines may have newer ones
			return nil, fmt.Errorf("%w: %s", err, candidates(c.Dir, list))
		}
		return nil, fmt.Errorf("%w: the directory holds no backup, or an incomplete one", err)
	}
	if err == nil {
		b.table, err = admin.ParseExport(text)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", tableFile, err)
	}
	m, err := c.readManifest()
	if err != nil {
		return nil, fmt.Errorf("%s: %w", manifestFile, err)
	}
	if err := c.checkNoneOmitted(b.table); err != nil {
		return nil, err
	}
	if m == nil {
		b.withoutManifest()
	} else if err := b.match(m); err != nil {
		return nil, fmt.Errorf("%s %w: %w", tableFile, ErrMismatch, err)
	}
	if err := c.readUsers(b, m); err != nil {
		return nil, err
	}
	if err := c.checkFiles(ctx, b.files); err != nil {
		return nil, err
	}
	for _, f := range b.files {
		if f.unlisted && !f.format.Checksummed {
			b.warnf("%s has no checksum (rdbchecksum no); check it with redis-check-rdb", rdbName(f.Group))
		}
	}
	return b, nil
}

// readManifest returns nil if the backup has no manifest.
func (c Config) readManifest() (*manifest, error) {
	text, err := os.ReadFile(c.path(manifestFile))
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	var m manifest
	if err := textfile.UnmarshalJSON(text, &m); err != nil {
		return nil, err
	}
	if m.Format != manifestFormat {
		return nil, fmt.Errorf("unsupported format %d; use the codis version that wrote the backup", m.Format)
	}
	for _, f := range m.Files {
		if f == nil || f.Keys+f.Reserved != f.Keyspace.Total().Keys {
			return nil, errors.New("inconsistent key counts: the file is damaged or was edited")
		}
	}
	return &m, nil
}

// checkNoneOmitted fails if the directory has an RDB file that a restore would ignore.
func (c Config) checkNoneOmitted(e admin.Export) error {
	entries, err := os.ReadDir(c.Dir)
	groups := groupsOf(e)
	for _, entry := range entries {
		if name := entry.Name(); rdbFile.MatchString(name) && !slices.ContainsFunc(groups, func(g group) bool { return rdbName(g.ID) == name }) {
			return fmt.Errorf("%s %w: it has no group for %s, whose keys would be lost; add the group back, and pass --group to restore onto different groups", tableFile, ErrMismatch, name)
		}
	}
	if len(groups) == 0 {
		return fmt.Errorf("%s: %w", tableFile, errNoGroups)
	}
	return err
}

func (b *contents) withoutManifest() {
	b.warnf("no %s (earlier releases wrote none): RDB checksums were verified, but key counts and slot assignments cannot be", manifestFile)
	for _, g := range b.table.Groups {
		b.files = append(b.files, &dataFile{Group: g.ID, unlisted: true})
	}
	if slot := slices.Index(owners(b.table.Slots), 0); slot >= 0 {
		b.warnf("%s leaves slots unassigned, starting at slot %d; a group may be missing", tableFile, slot)
	}
}

// match checks that the topology file still has the groups and slots that were backed up.
func (b *contents) match(m *manifest) error {
	b.layout = m.layout
	for _, g := range b.table.Groups {
		at := slices.IndexFunc(m.Files, func(f *dataFile) bool { return f.Group == g.ID })
		if at < 0 {
			return fmt.Errorf("group %d was not backed up; remove it, and pass --group to restore onto different groups", g.ID)
		}
		b.files = append(b.files, m.Files[at])
	}
	for _, f := range m.Files {
		if !slices.Contains(b.files, f) {
			return fmt.Errorf("group %d (%s, %d keys) is missing; add the group back, and pass --group to restore onto different groups", f.Group, rdbName(f.Group), f.Keys)
		}
	}
	if !(&topology.State{Rules: m.Rules}).SameRules(&topology.State{Rules: b.table.Rules}) {
		return fmt.Errorf("the co-location rules determine where keys are, and must equal those in %s; change them after the restore", manifestFile)
	}
	now := owners(b.table.Slots)
	for slot, was := range owners(m.Slots) {
		if was != 0 && now[slot] != was {
			return fmt.Errorf("slot %d must be assigned to group %d, which holds its keys; migrate slots after the restore, or pass --group to redistribute them", slot, was)
		}
	}
	return nil
}

// owners returns the group of each slot, or 0 for an unassigned slot.
func owners(ranges []topology.SlotRange) []int {
	groups := make([]int, topology.SlotCount)
	for _, r := range ranges {
		for slot := max(0, r.Start); slot <= min(r.End, len(groups)-1); slot++ {
			groups[slot] = r.Group
		}
	}
	return groups
}

func (c Config) checkFiles(ctx context.Context, files []*dataFile) error {
	return c.step("verifying files", func(m *meter) error {
		return each(files, func(f *dataFile) error {
			if err := c.checkFile(ctx, f, m); err != nil {
				return fmt.Errorf("%s: %w", rdbName(f.Group), err)
			}
			return nil
		})
	})
}

func (c Config) checkFile(ctx context.Context, f *dataFile, m *meter) error {
	file, err := os.Open(c.path(rdbName(f.Group)))
	if err != nil {
		return err
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return err
	}
	if f.unlisted {
		f.Bytes = info.Size()
	}
	if info.Size() != f.Bytes {
		return fmt.Errorf("%w: its size is %d bytes, but %d were written", rdb.ErrDamaged, info.Size(), f.Bytes)
	}
	sum := sha256.New()
	if f.format, err = rdb.Check(io.TeeReader(m.reader(ctx, file, f.Bytes), sum), f.Bytes); err != nil {
		return err
	}
	if !f.unlisted && hex.EncodeToString(sum.Sum(nil)) != f.SHA256 {
		return fmt.Errorf("its SHA-256 checksum %w: the file is corrupt, or belongs to another group or backup", ErrMismatch)
	}
	return nil
}
