package backup

import (
	"bytes"
	"cmp"
	"context"
	"maps"
	"math/bits"
	"slices"
	"strconv"
	"time"

	"codis/migrate/audit"
	"codis/migrate/fence"
	"codis/migrate/mover"
	"codis/migrate/pipeline"
	"codis/migrate/rdb"
	"codis/migrate/redis"
)

const (
	// pageKeys and pageBytes bound the keys that are compared with the cluster's in one step.
	pageKeys  = 1000
	pageBytes = 4 << 20
	// keyOverhead and ttlOverhead are the memory of a key in the hash tables of its database, beyond what MEMORY USAGE reports.
	keyOverhead, ttlOverhead = 16, 40
	// stringOverhead is what MEMORY USAGE reports for a string, beyond its name and value.
	stringOverhead = 40
)

// bigKeys selects the values that would block a server for too long in DUMP or RESTORE.
var bigKeys = fence.Limits{Bytes: 16 << 20, Elements: 100_000}

// value is a key's former value.
type value struct {
	// payload is the result of DUMP, or the value itself if isString is set.
	key, payload []byte
	isString     bool
	// expiry is in Unix milliseconds, or -1.
	expiry, memory int64
	// pieces replaces payload for a big key, and if the masters cannot read the payload.
	pieces *pieces
	// expired is set, and only key, if the value can no longer be read.
	expired bool
}

// page holds values of one database.
type page struct {
	db     int
	values []value
	bytes  int
	// partial names hashes that have expired fields. Their values may be in another page.
	partial []string
}

// compare reads the selected keys of one group from a temporary server, and records the changes that restore them.
func (r *rewinder) compare(ctx context.Context, group int, t redis.Target, m *meter) error {
	if r.Match == "" && r.DB == nil {
		if err := r.compareFunctions(ctx, t); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	pages := make(chan page, 2)
	go func() { // the loop below waits for it
		defer close(pages)
		if err := r.read(ctx, group, t, pages); err != nil {
			cancel(err)
		}
	}()
	for p := range pages {
		if ctx.Err() == nil {
			if err := r.decide(ctx, p); err != nil {
				cancel(err)
			}
			m.keys.Add(int64(len(p.values)))
		}
	}
	return context.Cause(ctx)
}

// read sends the selected values of a group to pages.
func (r *rewinder) read(ctx context.Context, group int, t redis.Target, pages chan<- page) (err error) {
	loaded, err := audit.Take(ctx, t)
	if err != nil {
		return err
	}
	dialect, err := mover.AskDialect(ctx, t.Options("", 0, scanLimit))
	if err != nil {
		return err
	}
	format := mover.Negotiate([]mover.Dialect{dialect}, slices.Collect(maps.Values(r.dialects)))
	conn, err := pipeline.Dial(ctx, t.Options("", 0, scanLimit))
	if err != nil {
		return err
	}
	defer conn.Close()
	owned := func(db int, key []byte) bool { return r.past.claim(group, db, key) }
	finish, err := r.readExpired(ctx, t, owned, func(p page) { pages <- p })
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, finish(ctx)) }()
	for _, db := range slices.Sorted(maps.Keys(loaded.Keyspace)) {
		if r.DB != nil && db != *r.DB {
			continue
		}
		p := page{db: db}
		send := func() error {
			err := markExpiredFields(ctx, t, &p)
			pages <- p
			p = page{db: db}
			return err
		}
		add := func(v value) error {
			p.values, p.bytes = append(p.values, v), p.bytes+len(v.payload)
			if v.pieces != nil {
				p.bytes += int(v.memory)
			}
			if len(p.values) == pageKeys || p.bytes > pageBytes {
				return send()
			}
			return ctx.Err()
		}
		s := selection{db: db, count: loaded.Keyspace[db], match: r.Match, big: bigKeys, plain: !r.hasOldServer, format: format}
		big, err := readOnce(ctx, conn, s, func(v mover.Value) error {
			if !owned(db, v.Key()) {
				return nil
			}
			return r.addValue(v, format, add)
		})
		for _, key := range big {
			if err == nil && owned(db, key) {
				err = r.readBig(ctx, conn, db, key, format, add)
			}
		}
		if err := cmp.Or(err, send()); err != nil {
			return err
		}
	}
	return nil
}

// addValue passes a value to add in a form that the masters accept, or returns why they accept none.
func (r *rewinder) addValue(v mover.Value, format mover.Format, add func(value) error) error {
	const leastLimit = 1 << 20 // of proto-max-bulk-len
	payload, expiry := v.Dump()
	inPieces := format.NoDump != "" && (!v.IsString() || r.hasOldServer)
	if !inPieces && len(payload) < leastLimit {
		return add(valueOf(v))
	}
	commands, err := v.Commands()
	switch key := bytes.Clone(v.Key()); {
	case err != nil:
		return err
	case inPieces:
		return add(value{key: key, expiry: expiry, memory: max(v.Memory(), int64(len(payload))), pieces: &pieces{temporary: r.temporaryName(key), commands: cloneCommands(commands)}})
	}
	return add(valueOf(v))
}

func valueOf(v mover.Value) value {
	payload, expiry := v.Dump()
	memory := max(v.Memory(), int64(len(payload)))
	if v.IsString() { // it was not measured
		memory = stringOverhead + allocated(len(v.Key())) + allocated(len(payload))
	}
	return value{key: bytes.Clone(v.Key()), payload: bytes.Clone(payload), isString: v.IsString(), expiry: expiry, memory: memory}
}

// allocated returns the memory of a string of n bytes. The allocator has four sizes for each power of two.
func allocated(n int) int64 {
	size := n + 10 // with the header and the final zero
	switch {
	case n < 32:
		size = n + 2
	case n < 256:
		size = n + 4
	}
	step := max(16, 1<<bits.Len(uint(size-1))/8)
	return int64((size + step - 1) / step * step)
}

// command returns the command that writes the value. In ModeMissing, the server refuses to overwrite a key that a client has just created.
func (v value) command(mode Mode) [][]byte {
	expiry := strconv.AppendInt(nil, max(v.expiry, 0), 10)
	if !v.isString {
		args := [][]byte{[]byte("RESTORE"), v.key, expiry, v.payload, []byte("ABSTTL"), []byte("REPLACE")}
		if mode == ModeMissing {
			return args[:5]
		}
		return args
	}
	args := append(make([][]byte, 0, 6), []byte("SET"), v.key, v.payload)
	if v.expiry >= 0 {
		args = append(args, []byte("PXAT"), expiry)
	}
	if mode == ModeMissing {
		args = append(args, []byte("NX"))
	}
	return args
}

// decide compares a page with the cluster's keys, and records the changes.
func (r *rewinder) decide(ctx context.Context, p page) error {
	for _, name := range p.partial {
		r.fields.hashes[dbKey{p.db, name}] = true
	}
	if len(p.values) == 0 {
		return nil
	}
	sizes, err := r.sizes(ctx, p.db, len(p.values), func(i int) []byte { return p.values[i].key })
	if err != nil {
		return err
	}
	same := make([]bool, len(p.values))
	if r.Mode != ModeMissing {
		if err := r.findSame(ctx, p, sizes, same); err != nil {
			return err
		}
	}
	b := batch{DB: p.db}
	for i, v := range p.values {
		switch {
		case v.expired && sizes[i] == 0:
			r.result.Expired++
			continue
		case v.expired:
			r.result.Unchanged++
			r.outlived.add(p.db, v.key)
			continue
		case sizes[i] == 0:
			r.result.Create.add(p.db, v.key)
			if v.memory += keyOverhead; v.expiry >= 0 {
				v.memory += ttlOverhead
			}
		case r.Mode == ModeMissing || same[i]:
			r.result.Unchanged++
			continue
		default:
			if r.result.Overwrite.add(p.db, v.key); !v.isString {
				r.fields.overwrite(p.db, v.key)
			}
		}
		if v.pieces != nil && v.pieces.length == "" {
			b.count(r.groupOf(p.db, v.key), cost{v.memory - sizes[i], v.pieces.write(&b, v, r.Mode)})
			continue
		}
		if v.pieces != nil {
			own := batch{DB: p.db, IsBig: true}
			own.count(r.groupOf(p.db, v.key), cost{v.memory, v.pieces.write(&own, v, r.Mode)}) // the old value is freed only afterwards
			if err := r.writes.add(own); err != nil {
				return err
			}
			continue
		}
		b.add(v.command(r.Mode)...)
		b.count(r.groupOf(p.db, v.key), cost{v.memory - sizes[i], int64(len(v.key) + len(v.payload) + 64)})
	}
	return r.writes.add(b)
}

func (r *rewinder) groupOf(db int, key []byte) int {
	return r.owners[r.placement.Slot(db, key)]
}

// sizes returns the memory of n keys in the cluster, which is 0 for a missing key.
func (r *rewinder) sizes(ctx context.Context, db, n int, key func(int) []byte) ([]int64, error) {
	replies, err := r.cluster.query(ctx, db, func(conn *pipeline.Conn) {
		for i := range n {
			conn.Begin("MEMORY", 3)
			conn.Word([]byte("USAGE"))
			conn.Word(key(i))
		}
	})
	sizes := make([]int64, len(replies))
	for i, reply := range replies {
		if !pipeline.IsNull(reply) {
			size, _ := (&pipeline.Walker{Rest: reply}).Integer()
			sizes[i] = max(size, 1)
		}
	}
	return sizes, err
}

// findSame marks the keys that have their former value and expiry. It does not read a key whose size shows that it has changed, or
// that is big.
func (r *rewinder) findSame(ctx context.Context, p page, sizes []int64, same []bool) error {
	var candidates []int
	for i, v := range p.values {
		if sizes[i] > 0 && v.pieces == nil && !v.expired && sizes[i] <= min(bigKeys.Bytes, 8*v.memory+1024) {
			candidates = append(candidates, i)
		}
	}
	if candidates == nil {
		return nil
	}
	before := time.Now().UnixMilli()
	replies, err := r.cluster.query(ctx, p.db, func(conn *pipeline.Conn) {
		for _, i := range candidates {
			read, readExpiry := "DUMP", "PEXPIRETIME"
			if p.values[i].isString {
				read = "MGET" // unlike GET, it accepts any type
			} else if r.hasOldServer {
				readExpiry = "PTTL"
			}
			conn.AddKey(read, p.values[i].key)
			conn.AddKey(readExpiry, p.values[i].key)
		}
	})
	for n := 0; n < len(replies); n += 2 {
		i := candidates[n/2]
		payload, _ := (&pipeline.Walker{Rest: bytes.TrimPrefix(replies[n], []byte("*1\r\n"))}).Text() // nil if the key was just deleted
		expiry, _ := (&pipeline.Walker{Rest: replies[n+1]}).Integer()
		if want := p.values[i].expiry; r.hasOldServer && expiry >= 0 && before+expiry <= want && want <= time.Now().UnixMilli()+expiry {
			expiry = want
		}
		equal := rdb.SameValue
		if p.values[i].isString {
			equal = bytes.Equal
		}
		same[i] = expiry == p.values[i].expiry && payload != nil && equal(payload, p.values[i].payload)
	}
	return err
}

// findNew records the deletion of the selected keys that did not exist then.
func (r *rewinder) findNew(ctx context.Context, m *meter) error {
	var databases []pipeline.Database
	if err := r.cluster.do(ctx, 0, func(conn *pipeline.Conn) error {
		info, err := conn.Info(ctx, "keyspace")
		databases = pipeline.Databases(info)
		return err
	}); err != nil {
		return err
	}
	for _, database := range databases {
		db, seen := database.Number, r.past.existed[database.Number]
		if r.DB != nil && db != *r.DB {
			continue
		} else if seen == nil {
			seen = keySet{}
		}
		for cursor, more := redis.Cursor(""), true; more; more = cursor != "" {
			var keys [][]byte
			if err := r.cluster.do(ctx, db, func(conn *pipeline.Conn) (err error) {
				keys, err = cursor.Next(ctx, conn.One, pageKeys, "MATCH", cmp.Or(r.Match, "*"))
				return err
			}); err != nil {
				return err
			}
			m.keys.Add(int64(len(keys)))
			if err := r.delete(ctx, db, slices.DeleteFunc(keys, func(key []byte) bool { return !seen.add(key) })); err != nil {
				return err
			}
		}
		delete(r.past.existed, db)
	}
	return nil
}

func (r *rewinder) delete(ctx context.Context, db int, keys [][]byte) error {
	if len(keys) == 0 {
		return nil
	}
	sizes, err := r.sizes(ctx, db, len(keys), func(i int) []byte { return keys[i] })
	if err != nil {
		return err
	}
	b := batch{DB: db}
	for i, key := range keys {
		r.result.Delete.add(db, key)
		b.add([]byte("UNLINK"), key)
		b.count(r.groupOf(db, key), cost{Memory: -sizes[i]})
	}
	return r.deletions.add(b)
}
