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
	"net"
	"os"
	"slices"
	"strings"

	"codis/admin"
	"codis/migrate/audit"
	"codis/migrate/fence"
	"codis/migrate/mover"
	"codis/migrate/pipeline"
	"codis/migrate/rdb"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// resharder redistributes a backup's RDB files over a different set of groups. Only a Redis server can decode every value, so one
// of the new masters loads each file in turn, and its keys are read back into one temporary RDB file per new group. The temporary
// files are then restored like any backup, with the same verification and rollback.
type resharder struct {
	// old holds the backup's files, and the files field holds the new ones. The "was" and "now" fields map each slot to its old and
	// new group.
	old, files []*dataFile
	was, now   []int
	placement  *topology.Placement
	writers    []*rdb.Writer // parallel to files; nil until the RDB version is known
	libraries  map[string]string
}

// regroup replaces the groups, slots and files of a backup. The new groups have no servers, and their files are empty until reshard
// fills them.
func (b *contents) regroup(n int) (*resharder, error) {
	if n > topology.SlotCount {
		return nil, fmt.Errorf("%d groups cannot share %d slots", n, topology.SlotCount)
	}
	r := &resharder{old: b.files, was: owners(b.table.Slots), placement: (&topology.State{Rules: b.table.Rules}).Placement(), libraries: map[string]string{}}
	b.table.Slots = nil
	b.table.SecretsLeftOut = slices.DeleteFunc(b.table.SecretsLeftOut, func(s string) bool { return strings.HasPrefix(s, "password of group ") })
	for i := range n {
		b.table.Slots = append(b.table.Slots, topology.SlotRange{Start: i * topology.SlotCount / n, End: (i+1)*topology.SlotCount/n - 1, Group: i + 1})
		r.files = append(r.files, &dataFile{Group: i + 1, Keyspace: audit.Keyspace{}, format: r.old[0].format})
	}
	b.files, r.now = r.files, owners(b.table.Slots)
	return r, nil
}

// setGroups replaces an export's groups, numbering them from 1. Each lists its master and then its replicas.
func setGroups(e *admin.Export, groups [][]string) error {
	var rows []map[string]any // the type of Export.Groups is unexported, so it is set by way of JSON
	seen := map[string]bool{}
	for i, addrs := range groups {
		var servers []map[string]string
		for _, addr := range addrs {
			if _, _, err := net.SplitHostPort(addr); err != nil || seen[addr] {
				return fmt.Errorf("group %d: server %q must be a HOST:PORT that is listed only once", i+1, addr)
			}
			seen[addr], servers = true, append(servers, map[string]string{"addr": addr})
		}
		if servers == nil {
			return fmt.Errorf("group %d has no server", i+1)
		}
		rows = append(rows, map[string]any{"id": i + 1, "master": addrs[0], "servers": servers})
	}
	e.Groups = nil
	text, err := json.Marshal(rows)
	return errors.Join(err, json.Unmarshal(text, &e.Groups))
}

// reshard fills the new files. The servers have been checked and are empty.
func (r *restorer) reshard(ctx context.Context) error {
	// Stage on the server with the oldest RDB version, whose payloads all the others can load.
	stage := slices.MinFunc(r.loaded, func(a, b *server) int { return a.rdbVersion - b.rdbVersion })
	for _, f := range r.resharder.files {
		var err error
		if f.temporary, err = os.CreateTemp("", "codis-restore-*.rdb"); err != nil {
			return fmt.Errorf("%w; set TMPDIR to a directory with room for the backup", err)
		}
		_ = os.Remove(f.temporary.Name()) // so that even a killed restore leaves no data behind
	}
	if err := stage.flushSynchronously(ctx); err != nil {
		return err
	}
	for _, f := range r.resharder.old {
		if err := r.step("redistributing "+rdbName(f.Group), func(m *meter) error { return r.split(ctx, stage, f, m) }); err != nil {
			return fmt.Errorf("redistribute %s: %w", rdbName(f.Group), err)
		}
	}
	if err := r.resharder.finish(cmp.Or(stage.rdbVersion, r.resharder.old[0].format.Version)); err != nil {
		return err
	}
	if hasModuleData(stage.facts.Modules) {
		r.backup.warnf("module data outside keys, such as search index definitions, is not restored onto different groups; create it again")
	}
	return each(r.loaded, func(s *server) error { return s.recheck(ctx) })
}

// hasModuleData reports whether a server with these modules may have data outside its keys.
func hasModuleData(modules []string) bool {
	return slices.ContainsFunc(modules, func(name string) bool { return name != "lua" && name != "vectorset" })
}

// flushSynchronously makes a server free one file's data before it loads the next, which Valkey does not do by default.
func (s *server) flushSynchronously(ctx context.Context) error {
	r, err := s.do(ctx, "CONFIG", "GET", lazyFlush)
	if err != nil || len(r.Array) != 2 {
		return err
	}
	s.settings[lazyFlush] = r.Array[1].Text()
	return s.configure(ctx, map[string]string{lazyFlush: "no"})
}

// split loads one of the backup's files on a server, and distributes its keys and functions.
func (r *restorer) split(ctx context.Context, s *server, f *dataFile, m *meter) error {
	own := s.file
	s.file, s.staging = f, true
	defer func() { s.file, s.staging = own, false }()
	if err := s.recheck(ctx); err != nil {
		return err
	}
	if err := s.load(ctx, r.path(rdbName(f.Group)), m); err != nil {
		return err
	}
	orphans, err := r.resharder.read(ctx, s.target, m, func(db int, key []byte) bool {
		return r.resharder.was[r.resharder.placement.Slot(db, key)] == f.Group
	})
	if err != nil {
		return err
	}
	if orphans > 0 {
		s.notef("warning: skipped %d keys of %s in slots that its group did not serve; to recover them, restore onto the backup's own groups and run `codis fsck`", orphans, rdbName(f.Group))
	}
	// A replica starts the next full sync only for a new master address.
	next, err := newFeed(s.target.Addr)
	if err == nil {
		s.feed.close()
		s.feed = next
	}
	return err
}

// read distributes the data that a server has loaded, and returns the number of client keys that it skipped because they were not
// owned. The server is still a replica, so no key changes or expires.
func (r *resharder) read(ctx context.Context, t redis.Target, m *meter, owned func(db int, key []byte) bool) (orphans int64, err error) {
	loaded, err := audit.Take(ctx, t)
	if err != nil {
		return 0, err
	}
	c, err := pipeline.Dial(ctx, t.Options("", 0, idleLimit))
	if err != nil {
		return 0, err
	}
	defer c.Close()
	for _, db := range slices.Sorted(maps.Keys(loaded.Keyspace)) {
		if _, err := readOnce(ctx, c, selection{db: db, count: loaded.Keyspace[db]}, func(v mover.Value) error {
			switch m.keys.Add(1); {
			case fence.IsReserved(v.Key()):
			case !owned(db, v.Key()):
				orphans++
			default:
				payload, expiry := v.Dump()
				return r.add(db, value{key: v.Key(), payload: payload, expiry: expiry, memory: v.Memory()})
			}
			return nil
		}); err != nil {
			return 0, err
		}
	}
	return orphans, r.readFunctions(ctx, c)
}

// keySet holds hashes of key names.
type keySet map[[12]byte]struct{}

// add reports whether the key is new.
func (s keySet) add(key []byte) bool {
	sum, before := sha256.Sum256(key), len(s)
	s[[12]byte(sum[:])] = struct{}{}
	return len(s) > before
}

func (s keySet) has(key []byte) bool {
	sum := sha256.Sum256(key)
	_, found := s[[12]byte(sum[:])]
	return found
}

// selection describes the keys to read from one database.
type selection struct {
	db int
	// count describes the whole database.
	count audit.Count
	// match is a pattern, or empty for all keys. big selects the keys that are only listed; the zero value selects none.
	match string
	big   fence.Limits
	// plain allows strings to be read without DUMP.
	plain  bool
	format mover.Format
}

// readOnce reads every selected key exactly once, and returns the names of the big ones. SCAN may return a key twice, and Redis exits
// when it loads an RDB file with a duplicate key.
func readOnce(ctx context.Context, c *pipeline.Conn, s selection, visit func(mover.Value) error) (big [][]byte, err error) {
	reader, err := mover.NewReader(ctx, c, s.format)
	if err == nil {
		err = c.Select(ctx, s.db)
	}
	if err != nil {
		return nil, err
	}
	if s.plain {
		reader.PlainStrings()
	}
	seen, options, persistent := keySet{}, []string{"MATCH", s.match}, int64(0)
	if s.match == "" {
		seen, options = make(keySet, s.count.Keys), nil
	}
	for names, err := range redis.Scan(ctx, c.One, 1000, options...) {
		if err != nil {
			return nil, err
		}
		batch := mover.Batch{DB: s.db, Persistent: s.count.Expires == 0, Big: s.big, Keys: slices.DeleteFunc(names, func(name []byte) bool { return !seen.add(name) })}
		skipped, err := reader.Read(ctx, batch, func(v mover.Value) error {
			if _, expiry := v.Dump(); expiry < 0 {
				persistent++
			}
			return visit(v)
		})
		if big = append(big, skipped...); err != nil {
			return nil, err
		}
	}
	keyspace, err := c.Info(ctx, "keyspace")
	if err != nil {
		return nil, err
	}
	keys, expires := keyCounts(keyspace, s.db) // a hash without a TTL disappears when its last field expires
	if want := s.count.Persistent(); s.match == "" && (persistent > want || persistent+int64(len(big)) < min(want, keys-expires)) {
		return nil, fmt.Errorf("server %s %w: it returned %d of the %d keys without a TTL in database %d", c.Addr(), ErrMismatch, persistent, want, s.db)
	}
	return big, nil
}

func (r *resharder) readFunctions(ctx context.Context, c *pipeline.Conn) error {
	libraries, err := redis.Libraries(ctx, c.One)
	if e, ok := errors.AsType[*resp.ServerError](err); ok && e.UnknownCommand() { // before Redis 7
		return nil
	}
	for name, code := range libraries {
		if other, seen := r.libraries[name]; seen && other != code {
			return fmt.Errorf("function library %q differs between the backup's groups; restore onto the backup's own groups", name)
		}
		r.libraries[name] = code
	}
	return err
}

// start creates the writers of the new files on its first call.
func (r *resharder) start(version int) {
	for _, f := range r.files[len(r.writers):] {
		f.format.Version, r.writers = version, append(r.writers, rdb.NewWriter(f.temporary, version))
	}
}

// add writes a key to a new file and counts it.
func (r *resharder) add(db int, v value) error {
	r.start(rdb.PayloadVersion(v.payload))
	file := r.now[r.placement.Slot(db, v.key)] - 1
	f := r.files[file]
	count := f.Keyspace[db]
	if count.Keys++; v.expiry >= 0 {
		count.Expires++
	}
	f.Keyspace[db] = count
	f.Keys, f.Memory = f.Keys+1, f.Memory+v.memory
	return r.writers[file].Key(db, v.key, v.payload, v.expiry)
}

// finish adds the functions to every file and closes its writer. version is the RDB version to use if no key was written.
func (r *resharder) finish(version int) (err error) {
	r.start(version)
	for i, w := range r.writers {
		for _, code := range r.libraries {
			w.Function(code)
		}
		if err := w.Close(); err != nil {
			return err
		}
		if r.files[i].Bytes, err = r.files[i].temporary.Seek(0, io.SeekCurrent); err != nil {
			return err
		}
	}
	return nil
}

// saveTable writes the new topology to a file for `codis import`, and returns its path.
func (r *restorer) saveTable() (string, error) {
	file, err := os.CreateTemp("", "codis-restore-*.json")
	if err != nil {
		return "", err
	}
	return file.Name(), errors.Join(json.NewEncoder(file).Encode(r.backup.table), file.Close())
}
