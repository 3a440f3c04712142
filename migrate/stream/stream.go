// Package stream reads the replication stream of a redis-server without copying its data. It connects as a replica and requests
// only the writes from the current offset on. Package mover uses it to learn which keys change during a copy.
package stream

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"sync"
	"time"

	"codis/raftstore/period"
	"codis/router/resp"
)

var (
	// ErrRefused is returned, wrapped, when the server denies access to its stream. Many hosted services disable PSYNC, and an ACL
	// may forbid it.
	ErrRefused = errors.New("the server denies access to its replication stream")
	// ErrUnclear is returned, wrapped, after a command that modified an unknown set of keys: FLUSHALL, SWAPDB, or another write
	// without keys.
	ErrUnclear = errors.New("an unknown set of keys was modified")
	// errBacklogOverrun is returned when the requested offset has already left the backlog.
	errBacklogOverrun = errors.New("writes overflowed the server's replication backlog: raise repl-backlog-size")
)

// Write reports one key that a command has modified. Its slices are valid only during the callback.
type Write struct {
	DB  int
	Key []byte
	// Offset is the replication offset just after the command.
	Offset int64
	// Transaction identifies the MULTI that contains the command, or is 0.
	Transaction int64
	// Command is the lowercase command name. Args holds all arguments, including the name.
	Command string
	Args    [][]byte
	// Keys lists all keys of the command, including those that it only reads. Each is reported in its own Write.
	Keys [][]byte
}

// Follower reads the replication stream of one server.
type Follower struct {
	conn net.Conn
	done sync.WaitGroup
	stop context.CancelFunc

	mu     sync.Mutex
	offset int64         // everything before this offset has been reported
	err    error         // why the stream has ended
	moved  chan struct{} // closed and replaced when offset or err changes
	found  bool          // the stream has selected a database
}

// maxTries limits the PSYNC attempts when the requested offset has already left the backlog. In that case the server does not reply
// until it starts a full synchronization, seconds later, so a timeout is treated as a backlog overrun. The timeout doubles from
// firstTimeout to maxTimeout.
const (
	maxTries     = 20
	firstTimeout = 50 * time.Millisecond
	maxTimeout   = 2 * time.Second
)

// Open starts reading a server's replication stream. Every write that is acknowledged after Open returns is passed to written, on
// the Follower's goroutine. written must return quickly, because a server disconnects replicas that fall behind. The caller must
// call Close.
func Open(ctx context.Context, o resp.ClientOptions, written func(Write)) (*Follower, error) {
	return Follow(ctx, o, Handler{Written: written})
}

// Handler receives what a Follower reads.
type Handler struct {
	Written func(Write)
	// Flushed is called for FLUSHDB. If it is nil, that command ends the stream with ErrUnclear.
	Flushed func(db int)
}

// Follow is like Open, but takes a Handler.
func Follow(ctx context.Context, o resp.ClientOptions, h Handler) (*Follower, error) {
	c, err := resp.Dial(ctx, o)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	restore, err := delaySync(ctx, c)
	if err != nil {
		return nil, err
	}
	defer restore()
	from, err := querySource(ctx, c)
	if err != nil {
		return nil, err
	}
	timeouts := period.Backoff{Min: firstTimeout, Max: maxTimeout}
	for try := 0; ; try++ {
		f, err := open(ctx, c, o, from, timeouts.Next(), h)
		if !errors.Is(err, errBacklogOverrun) || try == maxTries {
			return f, err
		}
	}
}

// source holds the server properties that a Follower depends on.
type source struct {
	// database is the initially selected database: 0 if the server has only one, and unknownDB otherwise.
	database int
	// aliveEvery is the keepalive interval that the server requires of replicas.
	aliveEvery time.Duration
}

// unknownDB is the database of a stream that has not sent SELECT yet.
const unknownDB = -1

func querySource(ctx context.Context, c *resp.Client) (source, error) {
	s := source{database: unknownDB, aliveEvery: time.Minute}
	_, err := c.Do(ctx, "SELECT", "1")
	if se := (*resp.ServerError)(nil); errors.As(err, &se) && se.Code == "ERR" {
		s.database, err = 0, nil // with a single database, the stream may never send SELECT
	}
	if err != nil {
		return s, refusal(err)
	}
	r, err := c.Do(ctx, "CONFIG", "GET", "repl-timeout")
	if err != nil && !errors.Is(refusal(err), ErrRefused) {
		return s, err
	}
	if err == nil && len(r.Array) == 2 {
		if seconds, err := strconv.Atoi(r.Array[1].Text()); err == nil && seconds > 0 {
			s.aliveEvery = time.Duration(seconds) * time.Second
		}
	}
	// After each keepalive, the server counts this connection toward min-replicas-to-write for min-replicas-max-lag seconds. Send
	// them no more often than necessary.
	s.aliveEvery = s.aliveEvery * 2 / 3
	return s, nil
}

func open(ctx context.Context, c *resp.Client, o resp.ClientOptions, from source, timeout time.Duration, h Handler) (*Follower, error) {
	at, err := position(ctx, c)
	if err != nil {
		return nil, err
	}
	if !at.backlog {
		if err := makeBacklog(ctx, c, o); err != nil {
			return nil, err
		}
		if at, err = position(ctx, c); err != nil {
			return nil, err
		}
	}
	conn, err := attach(ctx, o)
	if err != nil {
		return nil, err
	}
	r := bufio.NewReaderSize(conn, readBuffer)
	if err := conn.SetDeadline(time.Now().Add(timeout)); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	reply, err := PSync(conn, at.replID, at.offset)
	if err == nil && reply.Full {
		err = errBacklogOverrun
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		err = errBacklogOverrun // the connection is closed before the full synchronization starts
	}
	if err == nil {
		err = conn.SetDeadline(time.Time{})
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", o.Addr, err), conn.Close())
	}
	life, stop := context.WithCancel(context.WithoutCancel(ctx))
	f := &Follower{conn: conn, stop: stop, offset: at.offset, moved: make(chan struct{})}
	p := newParser(h.Written)
	p.offset, p.db, p.flushed = at.offset, from.database, h.Flushed
	commands := catalog{options: o}
	p.lookUp = func(args [][]byte) ([][]byte, error) { return commands.keys(life, args) }
	f.done.Go(func() {
		defer commands.close()
		f.read(r, p)
	})
	f.done.Go(func() { f.keepAlive(life, from.aliveEvery) })
	if from.database != unknownDB {
		return f, nil
	}
	if err := f.findDatabase(ctx, c); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

// attach opens a connection and performs the replica handshake.
func attach(ctx context.Context, o resp.ClientOptions) (net.Conn, error) {
	c, err := resp.Dial(ctx, o)
	if err != nil {
		return nil, err
	}
	if _, err := c.Do(ctx, "REPLCONF", "capa", "eof", "capa", "psync2"); err != nil {
		return nil, errors.Join(refusal(err), c.Close())
	}
	return c.Detach()
}

// refusal wraps an error reply in ErrRefused, and returns other errors unchanged.
func refusal(err error) error {
	if se := (*resp.ServerError)(nil); errors.As(err, &se) {
		return fmt.Errorf("%w: %w", ErrRefused, err)
	}
	return err
}

// findDatabase forces the stream to select a database. After a partial resynchronization, the stream continues in its previous
// database without repeating SELECT. Publishing a message in a different database makes the server send one.
func (f *Follower) findDatabase(ctx context.Context, c *resp.Client) error {
	for _, db := range []string{"1", "0"} {
		if _, err := c.Do(ctx, "SELECT", db); err != nil {
			return err
		}
		if _, err := c.Do(ctx, "PUBLISH", channel, ""); err != nil {
			return refusal(err)
		}
	}
	at, err := position(ctx, c)
	if err != nil {
		return err
	}
	if err := f.Reach(ctx, at.offset); err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.found {
		return fmt.Errorf("%s: the replication stream has not selected a database", c.Addr())
	}
	return nil
}

// channel is the Pub/Sub channel for findDatabase. It has no subscribers.
const channel = "codis:stream"

// Reach blocks until all writes before offset have been reported, or the stream has ended.
func (f *Follower) Reach(ctx context.Context, offset int64) error {
	for {
		f.mu.Lock()
		reached, err, moved := f.offset >= offset, f.err, f.moved
		f.mu.Unlock()
		if err != nil || reached {
			return err
		}
		select {
		case <-moved:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// Err returns the reason why the stream has ended, or nil.
func (f *Follower) Err() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.err
}

// Close closes the connection and waits until no more writes are reported.
func (f *Follower) Close() {
	f.stop()
	_ = f.conn.Close()
	f.done.Wait()
}

// advance records the offset that has been read, and the error if the stream has ended.
func (f *Follower) advance(offset int64, found bool, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.offset = offset
	f.found = f.found || found
	if f.err == nil {
		f.err = err
	}
	close(f.moved)
	f.moved = make(chan struct{})
}

// keepAlive periodically acknowledges offset 0, which keeps the connection open without being counted by WAIT.
func (f *Follower) keepAlive(ctx context.Context, every time.Duration) {
	t := time.NewTicker(every)
	defer t.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.C:
			if _, err := f.conn.Write(resp.AppendCommandStrings(nil, "REPLCONF", "ACK", "0")); err != nil {
				return // the read goroutine reports the failure
			}
		}
	}
}
