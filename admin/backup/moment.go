package backup

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"codis/admin"
	"codis/migrate/audit"
	"codis/migrate/rdb"
	"codis/migrate/redis"
	"codis/raftstore/topology"
)

// fromJournal writes the data files of a backup of the time s.At. The backup has today's groups, slots, settings and users, because a
// moment within a migration has no layout that could be restored.
func (s *saver) fromJournal(ctx context.Context) (err error) {
	p, err := s.pastAt(ctx, s.At)
	if err != nil {
		return err
	}
	var e admin.Export
	if s.table, e, err = s.export(ctx); err != nil {
		return err
	}
	if err := s.useTLS(e); err != nil {
		return err
	}
	var groups []admin.Group
	if err := s.call(ctx, &groups, "CODIS.GROUPS"); err != nil {
		return err
	}
	if err := s.describe(ctx, e, groups); err != nil {
		return err
	}
	s.manifest.Created, s.manifest.Databases = s.At.UTC().Truncate(time.Second), p.databases
	r, err := s.newFiles(e)
	for _, f := range r.files {
		defer f.temporary.Close()
	}
	if err != nil {
		return err
	}
	version := 0
	if err := s.eachPart(ctx, p, func(ctx context.Context, group int, t redis.Target, m *meter) error {
		conn, err := redis.Dial(ctx, t)
		if err != nil {
			return err
		}
		defer conn.Close()
		if version, err = rdb.VersionOf(ctx, conn); err != nil {
			return err
		}
		if caps, err := redis.AskCapabilities(ctx, conn); err == nil && hasModuleData(caps.Modules) && group == p.parts[0].group {
			p.warnings = append(p.warnings, "warning: module data outside keys, such as search index definitions, is not in this backup")
		}
		return r.readWithExpired(ctx, t, m, version, func(db int, key []byte) bool { return p.claim(group, db, key) })
	}); err != nil {
		return err
	}
	if err := r.finish(version); err != nil {
		return err
	}
	for _, f := range r.files {
		sum, name := sha256.New(), s.path(rdbName(f.Group))
		_, err := io.Copy(sum, io.NewSectionReader(f.temporary, 0, f.Bytes))
		if err := errors.Join(err, f.temporary.Sync(), os.Rename(name+".part", name)); err != nil {
			return err
		}
		f.SHA256, s.manifest.Files = hex.EncodeToString(sum.Sum(nil)), append(s.manifest.Files, f)
		s.notes = append(s.notes, fmt.Sprintf("%s, as of %s", f, p.name))
	}
	p.warn(p.warning())
	s.notes = append(s.notes, p.warnings...)
	return nil
}

// readWithExpired is like read, but also writes a placeholder for each key that existed at the backup's time and has expired since: an
// empty string whose TTL has passed. If the key still exists in the cluster, rewind --exact would otherwise conclude that it was created
// after the backup.
func (r *resharder) readWithExpired(ctx context.Context, t redis.Target, m *meter, version int, owned func(int, []byte) bool) error {
	var expired []page
	finish, err := Rewinding{}.readExpired(ctx, t, owned, func(p page) { expired = append(expired, p) })
	if err != nil {
		return err
	}
	_, err = r.read(ctx, t, m, owned)
	err = cmp.Or(err, finish(ctx))
	empty := append(binary.LittleEndian.AppendUint16([]byte{0, 0}, uint16(version)), make([]byte, 8)...) // as DUMP returns it, without a checksum
	for _, p := range expired {
		for _, v := range p.values {
			if err == nil {
				err = r.add(p.db, value{key: v.key, payload: empty, expiry: 1})
			}
		}
	}
	return err
}

// newFiles returns a resharder that writes to the backup's directory, with one file for each group of an export.
func (s *saver) newFiles(e admin.Export) (*resharder, error) {
	r := &resharder{now: make([]int, topology.SlotCount), placement: (&topology.State{Rules: e.Rules}).Placement(), libraries: map[string]string{}}
	numbers := map[int]int{}
	for _, g := range e.Groups {
		file, err := os.OpenFile(s.path(rdbName(g.ID)+".part"), os.O_CREATE|os.O_EXCL|os.O_RDWR, 0o600)
		if err != nil {
			return r, err
		}
		r.files = append(r.files, &dataFile{Group: g.ID, Source: "journal", Keyspace: audit.Keyspace{}, temporary: file})
		numbers[g.ID] = len(r.files)
	}
	for slot, group := range owners(e.Slots) {
		if r.now[slot] = numbers[group]; group == 0 {
			return r, fmt.Errorf("slot %d has no group; assign it first", slot)
		}
	}
	return r, nil
}
