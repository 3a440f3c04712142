package backup

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"codis/migrate/mover"
	"codis/migrate/parts"
	"codis/migrate/pipeline"
	"codis/raftstore/topology"
)

const (
	// temporarySuffix ends the name of the key in which a big value is assembled. It expires after temporaryTTL, in case the rewind
	// is killed.
	temporarySuffix = ":codis-rewind"
	temporaryTTL    = time.Hour
	// notRenamed is the reply to the last transaction of pieces.write if the key exists.
	notRenamed = "*3\r\n:1\r\n:0\r\n:1\r\n"
)

// pieces holds a big list, set, sorted set or hash as short commands. They build it under another name in the same slot, so clients
// see either all of it or nothing.
type pieces struct {
	temporary []byte
	commands  [][][]byte
	// length is the command that counts the elements, and count is its result.
	length string
	count  int64
}

// readBig passes a big key's value to add, in pieces if it has a suitable type.
func (r *rewinder) readBig(ctx context.Context, conn *pipeline.Conn, db int, key []byte, add func(value) error) error {
	kind, err := conn.One(ctx, "TYPE", string(key))
	if err != nil {
		return err
	}
	keyspace, err := conn.Info(ctx, "keyspace")
	if err != nil {
		return err
	}
	p := &pieces{temporary: slices.Concat(key, []byte(temporarySuffix)), length: parts.Length(kind.Text())}
	if len(topology.HashTag(key)) == len(key) {
		p.temporary = fmt.Appendf(nil, "{%s}%s", key, temporarySuffix)
	}
	counts := keyspace[fmt.Sprint("db", db)] + ","
	fieldTTLs := strings.Contains(counts, "subexpiry=") && !strings.Contains(counts, "subexpiry=0,") ||
		strings.Contains(counts, "volatile_items=") && !strings.Contains(counts, "volatile_items=0,") // Redis and Valkey use different names
	format := mover.Format{}
	if slices.Contains([]string{"list", "set", "zset", "hash"}, kind.Text()) && !(kind.Text() == "hash" && fieldTTLs) &&
		r.placement.Slot(db, p.temporary) == r.placement.Slot(db, key) && topology.SlotOf(p.temporary) == topology.SlotOf(key) {
		format.NoDump = "it is big"
		count, err := conn.One(ctx, p.length, string(key))
		if p.count = count.Int; err != nil {
			return err
		}
	}
	reader, err := mover.NewReader(ctx, conn, format)
	if err != nil {
		return err
	}
	_, err = reader.Read(ctx, mover.Batch{DB: db, Keys: [][]byte{key}}, func(v mover.Value) (err error) {
		if format.NoDump == "" {
			return add(valueOf(v))
		}
		_, expiry := v.Dump()
		if p.commands, err = v.Commands(); err != nil {
			return err
		}
		return add(value{key: key, expiry: expiry, memory: v.Memory(), pieces: p})
	})
	return err
}

// write adds the commands that restore a value to a batch, and returns their size.
func (p *pieces) write(b *batch, v value, mode Mode) (size int64) {
	add := func(name string, args ...[]byte) { b.add(append([][]byte{[]byte(name)}, args...)...) }
	for i, args := range p.commands { // the first deletes the key, which makes the batch repeatable
		if string(args[0]) == "PEXPIREAT" {
			continue
		}
		if add(string(args[0]), append([][]byte{p.temporary}, args[2:]...)...); i == 1 {
			add("PEXPIRE", p.temporary, strconv.AppendInt(nil, temporaryTTL.Milliseconds(), 10))
		}
	}
	add(p.length, p.temporary) // a failover or a flush may have lost some pieces
	b.Exchanges[len(b.Exchanges)-1].Last = fmt.Sprintf(":%d\r\n", p.count)
	add("MULTI")
	if mode != ModeMissing {
		add("UNLINK", v.key)
	}
	if v.expiry >= 0 {
		add("PEXPIREAT", p.temporary, strconv.AppendInt(nil, v.expiry, 10))
	} else {
		add("PERSIST", p.temporary)
	}
	add("RENAMENX", p.temporary, v.key)
	add("UNLINK", p.temporary)
	add("EXEC")
	for _, x := range b.Exchanges {
		size += int64(len(x.Requests))
	}
	return size
}
