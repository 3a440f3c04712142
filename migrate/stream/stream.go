// Package stream follows the replication stream of a redis-server without a copy of its
// data: it takes part as a replica that asks only for what is written from now on. Package
// mover learns from it which keys change while it copies them.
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

	"codis/router/resp"
)

var (
	// ErrRefused is returned, wrapped, when the server does not let its user follow the
	// stream: many hosted ones do not know PSYNC, or an ACL forbids it.
	ErrRefused = errors.New("the server denies access to its replication stream")
	// ErrUnclear is returned, wrapped, after a command of which nobody can tell which keys it
	// has changed: FLUSHALL, SWAPDB, or another write without keys.
	ErrUnclear = errors.New("an unknown set of keys was modified")
	// errTurnedOver is returned when the backlog has not kept the offset that was current a
	// moment ago.
	errTurnedOver = errors.New("writes overflowed the server's replication backlog: raise repl-backlog-size")
)

// Write is one key that a command has changed. Its slices are valid during the call only.
type Write struct {
	DB  int
	Key []byte
	// Offset is where the stream goes on behind the command.
	Offset int64
	// Transaction identifies the MULTI that contains the command; 0 for none.
	Transaction int64
	// Command is the name of the command, in lower case. Args are all its words, the name
	// included.
	Command string
	Args    [][]byte
	// Keys are all keys of the command, including those that it only reads. Each is reported in a Write of its own.
	Keys [][]byte
}

// Follower follows one server.
type Follower struct {
	conn net.Conn
	done sync.WaitGroup
	stop context.CancelFunc

	mu     sync.Mutex
	offset int64         // all before it has been read
	err    error         // why the stream has ended
	moved  chan struct{} // closed and replaced when offset or err changes
	found  bool          // the stream has said which database it is in
}

// tries is how often a Follower asks for an offset that the backlog has lost meanwhile. The server then says nothing
// until it begins a copy, some seconds later. So an answer that takes longer than firstAnswer, or more after each try,
// counts as a refusal.
const (
	tries       = 20
	firstAnswer = 50 * time.Millisecond
	lastAnswer  = 2 * time.Second
)

// Open follows a server from now on: writes that are answered after Open has returned are
// reported, by calls of written on a goroutine of the Follower. It should return soon: a
// server gives up a replica that does not read. o is for the connections; Close ends them.
func Open(ctx context.Context, o resp.ClientOptions, written func(Write)) (*Follower, error) {
	return Follow(ctx, o, Handler{Written: written})
}

// Handler receives what a Follower reads.
type Handler struct {
	Written func(Write)
	// Flushed is called for FLUSHDB. If it is nil, that command ends the stream with ErrUnclear.
	Flushed func(db int)
}

// Follow is Open with a Handler.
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
	from, err := ask(ctx, c)
	if err != nil {
		return nil, err
	}
	timeout := firstAnswer
	for try := 0; ; try++ {
		f, err := open(ctx, c, o, from, timeout, h)
		if !errors.Is(err, errTurnedOver) || try == tries {
			return f, err
		}
		timeout = min(2*timeout, lastAnswer)
	}
}

// source is what a Follower has to know of its server.
type source struct {
	// database is where its stream goes on: 0 if it has only one database, else unnamed.
	database int
	// aliveEvery is how often it has to hear from a replica.
	aliveEvery time.Duration
}

// unnamed is the database of a stream that has not named one yet.
const unnamed = -1

func ask(ctx context.Context, c *resp.Client) (source, error) {
	s := source{database: unnamed, aliveEvery: time.Minute}
	_, err := c.Do(ctx, "SELECT", "1")
	if se := (*resp.ServerError)(nil); errors.As(err, &se) && se.Code == "ERR" {
		s.database, err = 0, nil // there is no other one, so the stream may never name it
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
	// The server counts a replica for min-replicas-to-write during repl-min-slaves-max-lag after each word. So it hears no
	// more than it needs.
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
		err = errTurnedOver
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		err = errTurnedOver // the connection is closed before the copy begins
	}
	if err == nil {
		err = conn.SetDeadline(time.Time{})
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", o.Addr, err), conn.Close())
	}
	life, stop := context.WithCancel(context.Background())
	f := &Follower{conn: conn, stop: stop, offset: at.offset, moved: make(chan struct{})}
	p := newParser(h.Written)
	p.offset, p.db, p.flushed = at.offset, from.database, h.Flushed
	commands := catalog{options: o, specs: map[string]keySpec{}}
	p.lookUp = func(args [][]byte) ([][]byte, error) { return commands.keys(life, args) }
	f.done.Go(func() {
		defer commands.close()
		f.read(r, p)
	})
	f.done.Go(func() { f.keepAlive(life, from.aliveEvery) })
	if from.database != unnamed {
		return f, nil
	}
	if err := f.findDatabase(ctx, c); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

// attach opens a connection that speaks as a replica.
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

// refusal adds ErrRefused to an error that the server has answered.
func refusal(err error) error {
	if se := (*resp.ServerError)(nil); errors.As(err, &se) {
		return fmt.Errorf("%w: %w", ErrRefused, err)
	}
	return err
}

// findDatabase makes the stream say which database it is in. After a partial resync it goes
// on in the one where it was, without a word. A message that is published in another one
// makes the server send SELECT.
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

// channel is where nobody listens.
const channel = "codis:stream"

// Reach blocks until everything before an offset of the server has been reported, or the
// stream has ended.
func (f *Follower) Reach(ctx context.Context, offset int64) error {
	for {
		f.mu.Lock()
		there, err, moved := f.offset >= offset, f.err, f.moved
		f.mu.Unlock()
		if err != nil || there {
			return err
		}
		select {
		case <-moved:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// Err says why the stream has ended, or returns nil.
func (f *Follower) Err() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.err
}

// Close ends the connection and returns when nothing more is reported.
func (f *Follower) Close() {
	f.stop()
	_ = f.conn.Close()
	f.done.Wait()
}

// step records that the stream was read up to an offset, or why it has ended.
func (f *Follower) step(offset int64, found bool, err error) {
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

// keepAlive acknowledges nothing, so that WAIT does not count us.
func (f *Follower) keepAlive(ctx context.Context, every time.Duration) {
	t := time.NewTicker(every)
	defer t.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.C:
			if _, err := f.conn.Write(resp.AppendCommandStrings(nil, "REPLCONF", "ACK", "0")); err != nil {
				return // read finds it, too
			}
		}
	}
}
