// Package pipeline builds batches of requests for a resp.Client and returns the replies unparsed, so that values can be
// forwarded to another server without decoding.
package pipeline

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"codis/router/resp"
)

// Conn is a pipelined connection for one goroutine at a time. It is unusable after an error from Do.
type Conn struct {
	turn    chan struct{} // holds a value during a request, to exclude KeepAlive
	partial bool          // Send has written an incomplete request
	client  *resp.Client
	stop    func() // stops the goroutine of KeepOpen

	out    []byte
	queued int // number of requests in the out buffer
	cuts   []cut
	db     int

	guard     func(db int, args [][]byte) error
	streaming bool // Send has sent the start of a request
}

// Dial connects to a server. o.Timeout bounds each exchange of requests and replies.
func Dial(ctx context.Context, o resp.ClientOptions) (*Conn, error) {
	client, err := resp.Dial(ctx, o)
	if err != nil {
		return nil, err
	}
	return &Conn{turn: make(chan struct{}, 1), client: client, db: o.DB}, nil
}

// Addr returns the address that was dialed.
func (c *Conn) Addr() string { return c.client.Addr() }

// Close closes the connection.
func (c *Conn) Close() {
	if c.stop != nil {
		c.stop()
	}
	_ = c.client.Close()
}

// KeepOpen runs KeepAlive in the background until Close. Call it at most once.
func (c *Conn) KeepOpen() {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { c.KeepAlive(ctx) })
	c.stop = func() {
		cancel()
		running.Wait()
	}
}

// KeepAlive sends PINGs until ctx is done, so that the server's timeout setting does not close an idle connection. It may run
// concurrently with every method but Close. The next Do reports any failure.
func (c *Conn) KeepAlive(ctx context.Context) {
	ticker := time.NewTicker(500 * time.Millisecond) // the shortest timeout is one second
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		select {
		case c.turn <- struct{}{}:
			if !c.partial {
				_, _ = c.client.Exchange(ctx, resp.AppendCommandStrings(nil, "PING"), 1)
			}
			<-c.turn
		default:
		}
	}
}

// Add queues a request for the next Do.
func (c *Conn) Add(args ...string) {
	c.out = resp.AppendCommandStrings(c.out, args...)
	c.queued++
}

// AddKey queues a command with a key, followed by more arguments.
func (c *Conn) AddKey(command string, key []byte, more ...string) {
	c.out = resp.AppendBulkString(resp.AppendArray(c.out, 2+len(more)), command)
	c.out = resp.AppendBulk(c.out, key)
	for _, arg := range more {
		c.out = resp.AppendBulkString(c.out, arg)
	}
	c.queued++
}

// Begin starts a request of n arguments, including the command name. Add the others with Word and Raw.
func (c *Conn) Begin(command string, n int) {
	c.out = resp.AppendBulkString(resp.AppendArray(c.out, n), command)
	c.queued++
}

// Word appends one argument to the current request.
func (c *Conn) Word(arg []byte) { c.out = resp.AppendBulk(c.out, arg) }

// Raw appends arguments that are already RESP-encoded.
func (c *Conn) Raw(encoded []byte) { c.out = append(c.out, encoded...) }

// Do sends the queued requests and returns one complete, unparsed reply for each.
func (c *Conn) Do(ctx context.Context) ([][]byte, error) {
	n, streamed := c.queued, c.streaming
	c.queued, c.streaming = 0, false
	if c.guard != nil && !streamed {
		if err := c.each(c.guard); err != nil {
			c.out = nil
			return nil, err
		}
	}
	return c.send(ctx, n)
}

// ErrUnmarked is returned, wrapped, by DoMarked when the marker key does not exist.
var ErrUnmarked = errors.New("it was flushed during the operation")

// cut is a transaction boundary between two requests in the output buffer.
type cut struct{ bytes, queued int }

// Cut starts a new transaction within the next DoMarked. Short transactions let the server serve other clients in between.
func (c *Conn) Cut() { c.cuts = append(c.cuts, cut{len(c.out), c.queued}) }

// DoMarked is like Do, but wraps the requests in transactions that also write a marker key, which must already exist. A reader of
// the replication stream can identify these writes by the marker. With an empty key, it is equivalent to Do.
func (c *Conn) DoMarked(ctx context.Context, key string) ([][]byte, error) {
	if c.queued == 0 {
		return nil, nil
	}
	if key == "" {
		c.cuts = nil
		return c.Do(ctx)
	}
	c.Cut()
	requests, cuts, from := c.out, c.cuts, cut{}
	c.out, c.queued, c.cuts = make([]byte, 0, len(requests)+128*len(cuts)), 0, nil
	for _, to := range cuts {
		c.Add("MULTI")
		c.Add("SET", key, "1", "XX")
		c.Raw(requests[from.bytes:to.bytes])
		c.queued += to.queued - from.queued
		c.Add("EXEC")
		from = to
	}
	replies, err := c.Do(ctx)
	if err != nil {
		return nil, err
	}
	var all [][]byte
	from = cut{}
	for _, to := range cuts {
		n := to.queued - from.queued + 3
		if all, err = c.executed(all, replies[:n]); err != nil {
			return nil, err
		}
		replies, from = replies[n:], to
	}
	return all, nil
}

// executed unpacks the replies to one transaction, from MULTI to EXEC, and appends the results of its requests.
func (c *Conn) executed(to, replies [][]byte) ([][]byte, error) {
	for _, reply := range replies[:len(replies)-1] {
		if resp.IsError(reply) { // the transaction was aborted
			_, err := c.Parse("a transaction", reply)
			return nil, err
		}
	}
	w := Walker{replies[len(replies)-1]}
	if _, err := w.Array(); err != nil {
		return nil, fmt.Errorf("%s: EXEC: %w", c.Addr(), err)
	}
	if IsNull(w.Rest) {
		return nil, fmt.Errorf("%s: database %d: %w", c.Addr(), c.db, ErrUnmarked)
	}
	var scan resp.ReplyScanner
	for first := true; len(w.Rest) > 0; first = false {
		m, err := scan.Next(w.Rest)
		if err != nil || m == 0 {
			return nil, fmt.Errorf("%s: EXEC: %w", c.Addr(), resp.ErrProtocol)
		}
		if !first { // skip the reply for the marker
			to = append(to, w.Rest[:m:m])
		}
		w.Rest = w.Rest[m:]
	}
	return to, nil
}

// Send writes the queued part of an incomplete request without waiting for a reply.
func (c *Conn) Send(ctx context.Context) error {
	c.streaming = true
	_, err := c.send(ctx, 0)
	return err
}

func (c *Conn) send(ctx context.Context, n int) ([][]byte, error) {
	c.turn <- struct{}{}
	defer func() { <-c.turn }()
	c.partial = n == 0 && (c.partial || len(c.out) > 0)
	replies, err := c.client.Exchange(ctx, c.out, n)
	if c.out = c.out[:0]; cap(c.out) > keptBytes {
		c.out = nil
	}
	if err != nil && ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	return replies, err
}

// keptBytes is the maximum buffer capacity that is retained after a large value.
const keptBytes = 4 << 20

// One sends one command and parses its reply. An error reply is returned as an error.
func (c *Conn) One(ctx context.Context, args ...string) (resp.Reply, error) {
	c.Add(args...)
	replies, err := c.Do(ctx)
	if err != nil {
		return resp.Reply{}, err
	}
	return c.Parse(args[0], replies[0])
}

// Parse decodes a reply to a command. An error reply is returned as an error.
func (c *Conn) Parse(command string, reply []byte) (resp.Reply, error) {
	r, _, err := resp.ParseReply(reply)
	if err == nil {
		err = r.Err()
	}
	if err != nil {
		return r, fmt.Errorf("%s: %s: %w", c.Addr(), command, err)
	}
	return r, nil
}

// Select selects a database unless it is already selected.
func (c *Conn) Select(ctx context.Context, db int) error {
	if c.db == db {
		return nil
	}
	if _, err := c.One(ctx, "SELECT", strconv.Itoa(db)); err != nil {
		return fmt.Errorf("database %d: %w", db, err)
	}
	c.db = db
	return nil
}

// Info returns the fields of the given INFO sections.
func (c *Conn) Info(ctx context.Context, sections ...string) (map[string]string, error) {
	r, err := c.One(ctx, append([]string{"INFO"}, sections...)...)
	return resp.ParseInfo(r.Text()), err
}

// Setting returns a configuration parameter, or "" if the server does not report it.
func (c *Conn) Setting(ctx context.Context, name string) (string, error) {
	r, err := c.One(ctx, "CONFIG", "GET", name)
	if se := (*resp.ServerError)(nil); errors.As(err, &se) {
		return "", nil
	}
	if err != nil || len(r.Array) != 2 {
		return "", err
	}
	return r.Array[1].Text(), nil
}

// Database describes a non-empty database.
type Database struct {
	Number int
	Keys   int64
	// Volatile is true if some keys have a TTL.
	Volatile bool
}

// EachDatabase selects each non-empty database in turn and calls visit.
func (c *Conn) EachDatabase(ctx context.Context, visit func(Database) error) error {
	info, err := c.Info(ctx, "keyspace")
	if err != nil {
		return err
	}
	for _, db := range Databases(info) {
		if err := c.Select(ctx, db.Number); err != nil {
			return err
		}
		if err := visit(db); err != nil {
			return err
		}
	}
	return nil
}

// Databases returns the databases listed in INFO keyspace, in ascending order.
func Databases(info map[string]string) []Database {
	var all []Database
	for name, value := range info {
		number, ok := strings.CutPrefix(name, "db")
		db, err := strconv.Atoi(number)
		if !ok || err != nil {
			continue
		}
		count, _, _ := strings.Cut(strings.TrimPrefix(value, "keys="), ",")
		keys, _ := strconv.ParseInt(count, 10, 64)
		all = append(all, Database{Number: db, Keys: keys, Volatile: !strings.Contains(value, ",expires=0")})
	}
	slices.SortFunc(all, func(a, b Database) int { return a.Number - b.Number })
	return all
}
