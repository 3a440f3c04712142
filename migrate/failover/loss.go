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
	// maxCounted is the maximum number of backlog bytes read from a former master. The default backlog is 1 MB.
	maxCounted = 64 << 20
	// countLimit bounds the time for reading the backlog.
	countLimit = 5 * time.Second
	// writePause is how long writes are paused on a former master while its lost writes are counted and it is demoted.
	writePause = 2 * countLimit
)

// pauseWrites keeps new writes off a former master while its backlog is counted. It closes node connections, which drops their
// abandoned requests, and pauses external clients and expiry. If that fails, the count covers only the writes made before it
// started.
func (r *reconciler) pauseWrites(ctx context.Context, c *resp.Client) (resume func()) {
	_, closed := c.EndNamed(ctx, func(name string) bool { _, ours := fence.ParseOwner(name); return ours })
	_, paused := c.Do(ctx, "CLIENT", "PAUSE", strconv.FormatInt(writePause.Milliseconds(), 10), "WRITE") // requires Redis 6.2
	if err := errors.Join(closed, paused); err != nil {
		r.c.log.Warn("the former master may still accept writes while lost writes are counted", "server", c.Addr(), "error", err)
	}
	if paused != nil {
		return func() {}
	}
	return func() { _ = c.Undo(ctx, []string{"CLIENT", "UNPAUSE"}) }
}

// offsetRange is the part of a replication stream after offset from, up to and including offset to.
type offsetRange struct{ from, to int64 }

// countLost reads a former master's backlog after the divergence point with PSYNC, and counts the writes in it. It does not modify
// the server.
func countLost(ctx context.Context, t redis.Target, f topology.Fork) (offsetRange, *topology.LostWrites, error) {
	ctx, cancel := context.WithTimeout(ctx, countLimit)
	defer cancel()
	c, err := redis.Dial(ctx, t)
	if err != nil {
		return offsetRange{}, nil, err
	}
	defer c.Close()
	reply, err := c.Do(ctx, "INFO")
	if err != nil {
		return offsetRange{}, nil, redis.Explain(t.Addr, err)
	}
	info := resp.ParseInfo(reply.Text())
	lost, err := lostRange(info, f)
	if err != nil {
		return offsetRange{}, nil, err
	}
	if lost.to == lost.from {
		return lost, &topology.LostWrites{}, nil
	}
	stream, err := openBacklog(ctx, c, f.ReplID, lost)
	if err != nil {
		return offsetRange{}, nil, err
	}
	defer stream.Close()
	writes, err := readLost(io.LimitReader(stream, lost.to-lost.from), newLostCount(redis.ParseKeyspace(info)))
	if err != nil {
		return offsetRange{}, nil, fmt.Errorf("server %s: read replication backlog: %w", t.Addr, err)
	}
	return lost, writes, nil
}

func readLost(stream io.Reader, count *lostCount) (*topology.LostWrites, error) {
	if err := eachCommand(stream, count.add); err != nil {
		return nil, err
	}
	return count.result()
}

// lostRange returns the range after the divergence point, or an error if the backlog does not cover it. The check must precede
// PSYNC, which would otherwise start a full synchronization.
func lostRange(info resp.Info, f topology.Fork) (offsetRange, error) {
	r := redis.ParseReplication(info)
	lost := offsetRange{from: f.Offset, to: r.Offset}
	first := info.Int("repl_backlog_first_byte_offset")
	switch {
	case r.Role != redis.RoleMaster || r.ReplID != f.ReplID:
		return offsetRange{}, errors.New("its replication ID has changed")
	case lost.to < lost.from: // a replica cannot be ahead of its master
		return offsetRange{}, errors.New("it started a new replication stream when it restarted, and the new master continues the previous one")
	case lost.to == lost.from:
		return lost, nil
	case info.Int("repl_backlog_active") != 1 || first > lost.from+1 || first+info.Int("repl_backlog_histlen") <= lost.to:
		return offsetRange{}, errors.New("its backlog (repl-backlog-size) no longer covers the divergence point")
	case lost.to-lost.from > maxCounted:
		return offsetRange{}, fmt.Errorf("the lost writes exceed %d MB", maxCounted>>20)
	}
	return lost, nil
}

// openBacklog requests a range of a master's backlog, and returns the connection from which to read it. c is unusable afterwards.
func openBacklog(ctx context.Context, c *resp.Client, replID string, lost offsetRange) (net.Conn, error) {
	conn, err := c.Detach()
	if err != nil {
		return nil, err
	}
	err = requestBacklog(ctx, conn, replID, lost)
	if err != nil {
		conn.Close()
		return nil, fmt.Errorf("server %s: %w", c.Addr(), err)
	}
	return conn, nil
}

func requestBacklog(ctx context.Context, conn net.Conn, replID string, lost offsetRange) error {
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

// errTorn is returned for a stream that ends in the middle of a command or transaction.
var errTorn = errors.New("truncated replication stream")

// eachCommand calls do for each command of a stream. The buffer is reused, so do must not retain args.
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

// lostCount counts the writes in a part of a replication stream. It skips commands that change no data, such as PING, SELECT and
// PUBLISH, and transactions that touch reserved keys, which only the cluster can send. Deletions are counted separately, because
// expiry, eviction and migrations also produce them. The number of lost client writes therefore lies between writes and writes plus
// deletions.
type lostCount struct {
	// db is the selected database, or -1 if unknown.
	db int
	// multi is set inside a transaction, whose commands are collected in pending until EXEC.
	multi   bool
	pending count
	all     count
}

// count holds a number of writes and the first distinct keys that they touch.
type count struct {
	reserved          bool // touches a reserved key
	writes, deletions int64
	written, deleted  []topology.LostKey
}

// newLostCount returns an empty count. keys holds the server's key count by database. The stream may not start with SELECT, so if
// only one database has keys, that database is assumed.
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

// changes reports whether a replicated command modifies data. Scripts count, because some servers replicate the script instead of
// its effects.
func changes(row *command.Command) bool {
	return row.Flags.Has(command.FlagWrite) || slices.Contains([]string{"eval", "evalsha", "fcall"}, row.Name)
}

// deletes reports whether a command may result from the expiry of a key or hash field.
func deletes(row *command.Command, args [][]byte) bool {
	return row != nil && (row.Name == "del" || row.Name == "unlink" || row.Name == "hdel" && len(args) == 3)
}

// countOf returns the count for one command. row is nil for a module command.
func countOf(row *command.Command, args [][]byte, db int) count {
	var keys []topology.LostKey
	one := count{}
	for _, key := range keysOf(row, args) {
		one.reserved = one.reserved || fence.IsReserved(key)
		keys = addKey(keys, topology.LostKey{DB: db, Key: key[:min(len(key), topology.MaxLostKey)]})
	}
	for i := range keys { // the reader reuses args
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

// addKey appends a key unless it is already listed or the list is full.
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
	if !one.reserved {
		t.merge(one)
	}
}

func (t *count) merge(one count) {
	t.reserved = t.reserved || one.reserved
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
