package failover

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"time"

	"codis/migrate/fence"
	"codis/migrate/redis"
	"codis/migrate/stream"
	"codis/raftstore/topology"
	"codis/router/command"
	"codis/router/resp"
)

const (
	// maxCounted bounds how much of a replaced master's history is read, in bytes. The
	// backlog has 1 MB unless it is configured otherwise.
	maxCounted = 64 << 20
	// countLimit bounds the time for reading it.
	countLimit = 5 * time.Second
	// quietFor is how long a replaced master takes no writes, while they are counted
	// and it is made a replica. The pause ends by itself.
	quietFor = 2 * countLimit
)

// quieten keeps new writes away from a replaced master while its history is counted.
// What nodes have sent to it and given up is dropped. Other clients and expiry have
// to wait. If this fails, the count covers what was there when it began.
func (r *run) quieten(ctx context.Context, c *resp.Client) (resume func()) {
	_, ended := c.EndNamed(ctx, func(name string) bool { _, ours := fence.ParseOwner(name); return ours })
	_, paused := c.Do(ctx, "CLIENT", "PAUSE", strconv.FormatInt(quietFor.Milliseconds(), 10), "WRITE") // from 6.2 on
	if err := errors.Join(ended, paused); err != nil {
		r.c.log.Warn("the former master may still accept writes while lost writes are counted", "server", c.Addr(), "error", err)
	}
	if paused != nil {
		return func() {}
	}
	return func() { _ = c.Undo(ctx, []string{"CLIENT", "UNPAUSE"}) }
}

// part is the part of a master's history that no other server has: the bytes after
// offset from, up to and including offset to.
type part struct{ from, to int64 }

// countLost reads the part of a replaced master's history after the fork, as a
// replica would, and counts the writes in it. It changes nothing at the server.
func countLost(ctx context.Context, t redis.Target, f topology.Fork) (part, *topology.LostWrites, error) {
	ctx, cancel := context.WithTimeout(ctx, countLimit)
	defer cancel()
	c, err := redis.Dial(ctx, t)
	if err != nil {
		return part{}, nil, err
	}
	defer c.Close()
	reply, err := c.Do(ctx, "INFO")
	if err != nil {
		return part{}, nil, redis.Explain(t.Addr, err)
	}
	info := resp.ParseInfo(reply.Text())
	lost, err := findPart(info, f)
	if err != nil {
		return part{}, nil, err
	}
	if lost.to == lost.from {
		return lost, &topology.LostWrites{}, nil
	}
	stream, err := openHistory(ctx, c, f.ReplID, lost)
	if err != nil {
		return part{}, nil, err
	}
	defer stream.Close()
	writes, err := readLost(io.LimitReader(stream, lost.to-lost.from), newLostCount(redis.ParseKeyspace(info)))
	if err != nil {
		return part{}, nil, fmt.Errorf("server %s: read replication backlog: %w", t.Addr, err)
	}
	return lost, writes, nil
}

func readLost(stream io.Reader, count *lostCount) (*topology.LostWrites, error) {
	if err := eachCommand(stream, count.add); err != nil {
		return nil, err
	}
	return count.result()
}

// findPart returns that part, or why it can't be read. It has to be checked first,
// because a server that is asked for a part that it does not have makes a whole
// snapshot instead.
func findPart(info resp.Info, f topology.Fork) (part, error) {
	r := redis.ParseReplication(info)
	lost := part{from: f.Offset, to: r.Offset}
	first := info.Int("repl_backlog_first_byte_offset")
	switch {
	case r.Role != redis.RoleMaster || r.ReplID != f.ReplID:
		return part{}, errors.New("its replication ID has changed")
	case lost.to < lost.from: // no replica has more than its master
		return part{}, errors.New("it started a new replication stream when it restarted, and the new master continues the previous one")
	case lost.to == lost.from:
		return lost, nil
	case info.Int("repl_backlog_active") != 1 || first > lost.from+1 || first+info.Int("repl_backlog_histlen") <= lost.to:
		return part{}, errors.New("its backlog (repl-backlog-size) no longer covers the divergence point")
	case lost.to-lost.from > maxCounted:
		return part{}, fmt.Errorf("the lost writes exceed %d MB", maxCounted>>20)
	}
	return lost, nil
}

// openHistory asks a master for a part of its history. The connection can't be used
// for anything else after that.
func openHistory(ctx context.Context, c *resp.Client, replID string, lost part) (net.Conn, error) {
	conn, err := c.Detach()
	if err != nil {
		return nil, err
	}
	err = askHistory(ctx, conn, replID, lost)
	if err != nil {
		conn.Close()
		return nil, fmt.Errorf("server %s: %w", c.Addr(), err)
	}
	return conn, nil
}

func askHistory(ctx context.Context, conn net.Conn, replID string, lost part) error {
	if deadline, ok := ctx.Deadline(); ok {
		if err := conn.SetDeadline(deadline); err != nil {
			return err
		}
	}
	reply, err := stream.PSync(conn, replID, lost.from)
	if err == nil && reply.Full {
		return errors.New("its backlog no longer covers the divergence point")
	}
	return err
}

// errTorn is returned for a stream that ends within a command or a transaction.
var errTorn = errors.New("truncated replication stream")

// eachCommand reads a stream of commands to its end. It keeps no more than the
// command that it is reading, so do must not keep args.
func eachCommand(stream io.Reader, do func(args [][]byte)) error {
	scanner := resp.Scanner{Limits: resp.DefaultLimits()}
	var buf []byte
	head := 0
	for {
		n, err := scanner.Next(buf[head:])
		if err != nil {
			return err
		}
		if n > 0 {
			do(scanner.Args())
			head += n
			continue
		}
		buf, head = append(buf[:0], buf[head:]...), 0
		if len(buf) == cap(buf) {
			buf = append(make([]byte, 0, max(64<<10, 2*len(buf))), buf...)
		}
		m, err := stream.Read(buf[len(buf):cap(buf)])
		buf = buf[:len(buf)+m]
		switch {
		case m > 0:
		case errors.Is(err, io.EOF) && len(buf) == 0:
			return nil
		case errors.Is(err, io.EOF):
			return errTorn
		case err != nil:
			return err
		}
	}
}

// lostCount counts the writes in a part of a replication stream. It leaves out what
// writes no data (PING, SELECT, PUBLISH). It also leaves out what touches reserved
// keys, with everything in the same transaction: only our own scripts do that,
// clients can't. Deletions are counted separately, since expiry, eviction and the
// mover write the same commands. So what clients have lost, answered or not, is
// between the writes alone and the sum of both.
type lostCount struct {
	// db is the selected database; -1 before the stream has named one.
	db int
	// multi says that the stream is within a transaction. The commands of the
	// transaction are in pending until it ends.
	multi   bool
	pending count
	all     count
}

// count is a number of writes, and the first distinct keys in it.
type count struct {
	ours              bool // it touches a reserved key
	writes, deletions int64
	written, deleted  []topology.LostKey
}

// newLostCount begins a count. keys are the server's numbers of keys by database.
// The stream need not name the database of its first commands. If all keys are in
// one database now, that one is assumed.
func newLostCount(keys map[int]int64) *lostCount {
	c := &lostCount{db: -1}
	if len(keys) == 1 {
		for db := range keys {
			c.db = db
		}
	}
	return c
}

func (c *lostCount) add(args [][]byte) {
	if len(args) == 0 {
		return
	}
	row := command.Lookup(args[0])
	if row != nil {
		row = row.Resolve(args)
	}
	name := ""
	if row != nil {
		name = row.Name
	}
	switch name {
	case "multi":
		c.multi = true
		return
	case "exec":
		c.all.join(c.pending)
		c.multi, c.pending = false, count{}
		return
	case "select":
		if db, err := strconv.Atoi(string(args[len(args)-1])); err == nil {
			c.db = db
		}
		return
	}
	if row != nil && !changes(row) {
		return
	}
	one := countOf(row, args, c.db)
	if c.multi {
		c.pending.merge(one)
		return
	}
	c.all.join(one)
}

// changes says whether a command that a master passes on changes data. Scripts
// count, because some servers pass on the script itself instead of its effects.
func changes(row *command.Command) bool {
	return row.Flags.Has(command.FlagWrite) || slices.Contains([]string{"eval", "evalsha", "fcall"}, row.Name)
}

// deletes says whether a command may be there because a key, or a field, has
// expired.
func deletes(row *command.Command, args [][]byte) bool {
	return row != nil && (row.Name == "del" || row.Name == "unlink" || row.Name == "hdel" && len(args) == 3)
}

// countOf counts one command. row is nil for a command of a module.
func countOf(row *command.Command, args [][]byte, db int) count {
	var keys []topology.LostKey
	one := count{}
	for _, key := range keysOf(row, args) {
		one.ours = one.ours || fence.IsReserved(key)
		keys = addKey(keys, topology.LostKey{DB: db, Key: key[:min(len(key), topology.MaxLostKey)]})
	}
	for i := range keys { // args belong to the reader
		keys[i].Key = bytes.Clone(keys[i].Key)
	}
	if deletes(row, args) {
		one.deletions, one.deleted = 1, keys
	} else {
		one.writes, one.written = 1, keys
	}
	return one
}

func keysOf(row *command.Command, args [][]byte) [][]byte {
	if row == nil || !row.CheckArity(len(args)) {
		return nil
	}
	indexes, err := row.AppendKeys(nil, args)
	if err != nil {
		return nil
	}
	keys := make([][]byte, len(indexes))
	for i, at := range indexes {
		keys[i] = args[at]
	}
	return keys
}

// addKey adds a key if it is new and there is room.
func addKey(keys []topology.LostKey, key topology.LostKey) []topology.LostKey {
	if len(keys) >= topology.MaxLostKeys || slices.ContainsFunc(keys, func(k topology.LostKey) bool {
		return k.DB == key.DB && bytes.Equal(k.Key, key.Key)
	}) {
		return keys
	}
	return append(keys, key)
}

// join adds a transaction, or a single command, unless it touches a reserved key.
func (t *count) join(one count) {
	if !one.ours {
		t.merge(one)
	}
}

func (t *count) merge(one count) {
	t.ours = t.ours || one.ours
	t.writes += one.writes
	t.deletions += one.deletions
	for _, key := range one.written {
		t.written = addKey(t.written, key)
	}
	for _, key := range one.deleted {
		t.deleted = addKey(t.deleted, key)
	}
}

func (c *lostCount) result() (*topology.LostWrites, error) {
	if c.multi {
		return nil, errTorn
	}
	lost := &topology.LostWrites{Writes: c.all.writes, Deletions: c.all.deletions}
	for _, key := range slices.Concat(c.all.written, c.all.deleted) {
		lost.Keys = addKey(lost.Keys, key)
	}
	return lost, nil
}
