package backup

import (
	"bytes"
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
	// notRenamed ends the reply to the transaction of pieces.write if the key exists.
	notRenamed = "\r\n:0\r\n:1\r\n"
)

// pieces holds a value as ordinary commands. They build it under another name in the same slot, so clients see either all of it or
// nothing.
type pieces struct {
	temporary []byte
	commands  [][][]byte
	// length is the command that counts the elements, and count is its result. It is empty for a value that is small enough for one
	// transaction.
	length string
	count  int64
}

// readBig passes a big key's value to add, in pieces if it has a suitable type.
func (r *rewinder) readBig(ctx context.Context, conn *pipeline.Conn, db int, key []byte, format mover.Format, add func(value) error) error {
	kind, err := conn.One(ctx, "TYPE", string(key))
	if err != nil {
		return err
	}
	keyspace, err := conn.Info(ctx, "keyspace")
	if err != nil {
		return err
	}
	p := &pieces{temporary: r.temporaryName(key), length: parts.Length(kind.Text())}
	counts := keyspace[fmt.Sprint("db", db)] + ","
	fieldTTLs := strings.Contains(counts, "subexpiry=") && !strings.Contains(counts, "subexpiry=0,") ||
		strings.Contains(counts, "volatile_items=") && !strings.Contains(counts, "volatile_items=0,") // Redis and Valkey use different names
	inPieces := slices.Contains([]string{"list", "set", "zset", "hash"}, kind.Text()) && !(kind.Text() == "hash" && fieldTTLs) &&
		r.placement.Slot(db, p.temporary) == r.placement.Slot(db, key) && topology.SlotOf(p.temporary) == topology.SlotOf(key)
	if inPieces {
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
		if !inPieces {
			return r.addValue(v, format, add)
		}
		_, expiry := v.Dump()
		if p.commands, err = v.Commands(); err != nil {
			return err
		}
		return add(value{key: key, expiry: expiry, memory: v.Memory(), pieces: p})
	})
	return err
}

// temporaryName returns a name in a key's slot that only this rewind uses.
func (r *rewinder) temporaryName(key []byte) []byte {
	if len(topology.HashTag(key)) == len(key) {
		return fmt.Appendf(nil, "{%s}:%s%s", key, r.lease.id, temporarySuffix)
	}
	return fmt.Appendf(nil, "%s:%s%s", key, r.lease.id, temporarySuffix)
}

func cloneCommands(commands [][][]byte) (clones [][][]byte) {
	for _, args := range commands {
		clone := make([][]byte, len(args))
		for i, arg := range args {
			clone[i] = bytes.Clone(arg)
		}
		clones = append(clones, clone)
	}
	return clones
}

// write adds the commands that restore a value to a batch, and returns their size.
func (p *pieces) write(b *batch, v value, mode Mode) (size int64) {
	add := func(name string, args ...[]byte) {
		for _, arg := range args {
			size += int64(len(arg)) + 16
		}
		b.add(append([][]byte{[]byte(name)}, args...)...)
	}
	isBig := p.length != ""
	if !isBig {
		add("MULTI")
	}
	for i, args := range p.commands { // the first deletes the key, which makes the batch repeatable
		name, args := string(args[0]), slices.Clone(args[1:])
		switch name {
		case "PEXPIREAT":
			continue
		case "XGROUP":
			args[1] = p.temporary
		default:
			args[0] = p.temporary
		}
		if add(name, args...); isBig && i == 1 {
			add("PEXPIRE", p.temporary, strconv.AppendInt(nil, temporaryTTL.Milliseconds(), 10))
		}
	}
	if isBig {
		add(p.length, p.temporary) // a failover or a flush may have lost some pieces
		b.Exchanges[len(b.Exchanges)-1].Last = fmt.Sprintf(":%d\r\n", p.count)
		add("MULTI")
	}
	add("PERSIST", p.temporary)
	if mode != ModeMissing {
		add("UNLINK", v.key)
	}
	if v.expiry >= 0 {
		add("PEXPIREAT", p.temporary, strconv.AppendInt(nil, v.expiry, 10))
	}
	add("RENAMENX", p.temporary, v.key)
	add("UNLINK", p.temporary)
	add("EXEC")
	return size
}
