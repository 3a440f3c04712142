package mover

import (
	"context"
	"slices"

	"codis/migrate/fence"
	"codis/migrate/parts"
	"codis/migrate/pipeline"
	"codis/migrate/redis"
	"codis/router/resp"
)

// Transfer reads and writes whole values in pipelined batches. It does not detect concurrent writes, so the caller must either
// track them, as Mover does, or prevent them. After an error, its connections must be closed.
type Transfer struct {
	read, to       *pipeline.Conn
	source, target redis.Capabilities
	format         Format
	age            string // the OBJECT subcommand (IDLETIME or FREQ) whose value is preserved, or ""
	restores       bool   // strings are also copied with RESTORE
	noDump         bool   // the target or one of its replicas cannot read the source's DUMP payloads
	singly         bool   // each command has one key, because the destination may be sharded
	relative       bool   // expiries are TTLs instead of Unix times, because the clocks may differ
	headroom       headroom
	skips          int // the number of upcoming pages for which readShort is skipped
}

// NewTransfer returns a Transfer that supports the Copy method. Either connection may lead to a server, a Redis Cluster master or a
// Codis node.
func NewTransfer(from, to *pipeline.Conn, f Format) *Transfer {
	t := &Transfer{read: from, to: to, singly: true, relative: true}
	t.use(f)
	return t
}

// NewReader returns a Transfer that supports only the Read method.
func NewReader(ctx context.Context, from *pipeline.Conn, f Format) (*Transfer, error) {
	t := &Transfer{read: from, to: new(pipeline.Conn), singly: true, restores: true}
	t.use(f)
	info, err := from.Info(ctx, "server")
	t.source.Version = info["redis_version"]
	return t, err
}

// PlainStrings makes a reader return most strings as they are, which is several times faster than DUMP; see Value.IsString.
func (t *Transfer) PlainStrings() { t.restores = false }

func (t *Transfer) use(f Format) {
	if t.format, t.noDump = f, f.NoDump != ""; t.noDump {
		t.age, t.restores = "", false
	}
	if t.noDump || f.noModule != "" || f.limits.argument.below(defaultBulk) {
		t.to.Guard(f.admit)
	}
}

// Batch lists keys of one database.
type Batch struct {
	DB   int
	Keys [][]byte
	// Persistent is true if none of the keys has a TTL.
	Persistent bool
	// Big selects the keys that are skipped. The zero value skips none.
	Big fence.Limits
}

// Copy makes the keys on the destination equal to the source's, deleting those that the source lacks. It skips and returns the big
// keys.
func (t *Transfer) Copy(ctx context.Context, b Batch) (big [][]byte, err error) {
	if err := t.to.Select(ctx, b.DB); err != nil {
		return nil, err
	}
	return t.batch(ctx, b, func(items []item) error {
		return t.write(ctx, values{b.DB, items}, "", Limits{Keys: pageKeys, Bytes: pageBytes})
	})
}

// Value is a key and its value, as returned by Read.
type Value struct {
	item item
	db   int
	t    *Transfer
}

// Key returns the key's name.
func (v Value) Key() []byte { return pipeline.Text(v.item.name) }

// Dump returns the DUMP payload, and the expiry in Unix milliseconds or -1. The Format must allow DUMP.
func (v Value) Dump() (payload []byte, expiry int64) {
	return pipeline.Text(v.item.value), v.item.expiry
}

// IsString reports whether Dump returns a string's value instead of a payload.
func (v Value) IsString() bool { return v.item.string }

// Memory returns the size of the key on the source, in bytes, or 0 if that is unknown.
func (v Value) Memory() int64 {
	if v.item.memory >= unknownSize {
		return 0
	}
	return v.item.memory
}

// Commands returns the commands that replace the key on the destination.
func (v Value) Commands() ([][][]byte, error) {
	if _, err := v.t.transaction(v.db, nil, []item{v.item}); err != nil {
		return nil, err
	}
	return v.t.to.Take()
}

// Read calls destination for each key that exists. It skips and returns the big keys.
func (t *Transfer) Read(ctx context.Context, b Batch, destination func(Value) error) (big [][]byte, err error) {
	return t.batch(ctx, b, func(items []item) error {
		for _, it := range items {
			if it.value == nil && it.unfit == nil {
				continue
			}
			if err := destination(Value{it, b.DB, t}); err != nil {
				return err
			}
		}
		return nil
	})
}

func (t *Transfer) batch(ctx context.Context, b Batch, emit func([]item) error) (big [][]byte, err error) {
	if err := t.read.Select(ctx, b.DB); err != nil || len(b.Keys) == 0 {
		return nil, err
	}
	if err := t.measureShare(ctx); err != nil {
		return nil, err
	}
	if h := t.headroom; h.limited && b.Big != (fence.Limits{}) {
		b.Big.Bytes = min(b.Big.Bytes, max(h.free/2, coldBytes))
	}
	p := page{db: b.DB, volatile: !b.Persistent, names: make([][]byte, len(b.Keys))}
	for i, name := range b.Keys {
		p.names[i] = resp.AppendBulk(make([]byte, 0, len(name)+10), name)
	}
	err = t.readPage(ctx, p, func(ctx context.Context, _ page, keys []key) (small []key, err error) {
		small, big, err = t.splitBig(ctx, keys, b.Big)
		return small, err
	}, emit)
	return big, err
}

// elementBytes is the assumed size of an element on a server that denies MEMORY USAGE.
const elementBytes = 64

// splitBig separates the keys that exceed the limits. Module types have no length and are never big.
func (t *Transfer) splitBig(ctx context.Context, keys []key, limits fence.Limits) (small []key, big [][]byte, err error) {
	if limits == (fence.Limits{}) {
		limits = fence.Limits{Bytes: unknownSize - 1, Elements: unknownSize - 1}
	}
	var large []key
	small = slices.DeleteFunc(keys, func(k key) bool {
		if k.size <= min(limits.Bytes, limits.Elements) { // the size in bytes is an upper bound on the element count
			return false
		}
		large = append(large, k)
		return true
	})
	if len(large) == 0 {
		return small, nil, nil
	}
	kinds, err := t.types(ctx, large)
	if err != nil {
		return nil, nil, err
	}
	for i, k := range large {
		if length := parts.Length(kinds[i]); length != "" {
			t.read.AddKey(length, pipeline.Text(k.name))
		}
	}
	replies, err := t.read.Do(ctx)
	if err != nil {
		return nil, nil, err
	}
	for i, k := range large {
		if parts.Length(kinds[i]) != "" {
			elements, _ := integer(replies[0]) // any error is reported when the value is read
			if replies = replies[1:]; kinds[i] == "string" {
				k.size, elements = elements, 1
			} else if k.size == unknownSize {
				k.size = elements * elementBytes
			}
			if k.size > limits.Bytes || elements > limits.Elements {
				big = append(big, pipeline.Text(k.name))
				continue
			}
		}
		small = append(small, k)
	}
	return small, big, nil
}
