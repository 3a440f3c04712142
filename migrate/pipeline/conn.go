// Package pipeline sends many requests to a redis-server at a time and hands out the replies
// as the bytes that came. Package resp has the simpler client for single commands.
package pipeline

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"codis/router/resp"
)

// Conn is a connection on which many requests go at a time. One goroutine uses it at a time.
// After an error of Do it can't be used any more.
type Conn struct {
	addr    string
	conn    net.Conn
	timeout time.Duration
	out     []byte
	asked   int // requests in out
	cuts    []cut
	db      int
	size    int // of the last replies, in bytes
}

// Dial connects to a server. o.Timeout bounds each exchange of requests and replies.
func Dial(ctx context.Context, o resp.ClientOptions) (*Conn, error) {
	client, err := resp.Dial(ctx, o)
	if err != nil {
		return nil, err
	}
	conn, err := client.Detach()
	if err != nil {
		return nil, errors.Join(err, client.Close())
	}
	return &Conn{addr: o.Addr, conn: conn, timeout: o.Timeout, db: o.DB}, nil
}

// Addr is the address that was dialled.
func (c *Conn) Addr() string { return c.addr }

// Close ends the connection.
func (c *Conn) Close() { _ = c.conn.Close() }

// Add adds a request for the next Do.
func (c *Conn) Add(args ...string) {
	c.out = resp.AppendCommandStrings(c.out, args...)
	c.asked++
}

// AddKey adds a command about a key, with more words behind it.
func (c *Conn) AddKey(command string, key []byte, more ...string) {
	c.out = resp.AppendBulkString(resp.AppendArray(c.out, 2+len(more)), command)
	c.out = resp.AppendBulk(c.out, key)
	for _, word := range more {
		c.out = resp.AppendBulkString(c.out, word)
	}
	c.asked++
}

// Begin begins a request of n words, the command included. The others follow by Word and Raw.
func (c *Conn) Begin(command string, n int) {
	c.out = resp.AppendBulkString(resp.AppendArray(c.out, n), command)
	c.asked++
}

// Word adds a word to the request that was begun.
func (c *Conn) Word(word []byte) { c.out = resp.AppendBulk(c.out, word) }

// Raw adds words that are encoded already.
func (c *Conn) Raw(words []byte) { c.out = append(c.out, words...) }

// Do sends the requests that were added, and returns a whole reply for each, as the bytes
// that came.
func (c *Conn) Do(ctx context.Context) ([][]byte, error) {
	n := c.asked
	c.asked = 0
	return c.send(ctx, n)
}

// ErrUnmarked is returned, wrapped, by DoMarked when the key is not there.
var ErrUnmarked = errors.New("it was flushed during the operation")

// cut is a place between two requests in out.
type cut struct{ bytes, asked int }

// Cut begins another transaction of the next DoMarked. A server that gets many short ones at a time serves its other
// clients in between.
func (c *Conn) Cut() { c.cuts = append(c.cuts, cut{len(c.out), c.asked}) }

// DoMarked is Do in transactions, each of which also writes a key that must be there already. Who reads the server's history
// can tell by that key whose writes these are.
func (c *Conn) DoMarked(ctx context.Context, key string) ([][]byte, error) {
	if c.asked == 0 {
		return nil, nil
	}
	c.Cut()
	requests, cuts, from := c.out, c.cuts, cut{}
	c.out, c.asked, c.cuts = make([]byte, 0, len(requests)+128*len(cuts)), 0, nil
	for _, to := range cuts {
		c.Add("MULTI")
		c.Add("SET", key, "1", "XX")
		c.Raw(requests[from.bytes:to.bytes])
		c.asked += to.asked - from.asked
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
		n := to.asked - from.asked + 3
		if all, err = c.executed(all, replies[:n]); err != nil {
			return nil, err
		}
		replies, from = replies[n:], to
	}
	return all, nil
}

// executed appends the replies to the requests of a transaction, given all that was answered.
func (c *Conn) executed(to, replies [][]byte) ([][]byte, error) {
	for _, reply := range replies[:len(replies)-1] {
		if resp.IsError(reply) { // the transaction was not run
			_, err := c.Parse("a transaction", reply)
			return nil, err
		}
	}
	w := Walker{replies[len(replies)-1]}
	if _, err := w.Array(); err != nil {
		return nil, fmt.Errorf("%s: EXEC: %w", c.addr, err)
	}
	if IsNull(w.Rest) {
		return nil, fmt.Errorf("%s: database %d: %w", c.addr, c.db, ErrUnmarked)
	}
	var scan resp.ReplyScanner
	for first := true; len(w.Rest) > 0; first = false {
		m, err := scan.Next(w.Rest)
		if err != nil || m == 0 {
			return nil, fmt.Errorf("%s: EXEC: %w", c.addr, resp.ErrProtocol)
		}
		if !first { // that of the mark
			to = append(to, w.Rest[:m:m])
		}
		w.Rest = w.Rest[m:]
	}
	return to, nil
}

// Send sends what there is of a request of which more will follow.
func (c *Conn) Send(ctx context.Context) error {
	_, err := c.send(ctx, 0)
	return err
}

func (c *Conn) send(ctx context.Context, n int) ([][]byte, error) {
	replies, err := c.exchange(ctx, n)
	if c.out = c.out[:0]; cap(c.out) > keptBytes {
		c.out = nil
	}
	if err != nil {
		c.Close()
		if cause := context.Cause(ctx); cause != nil {
			return nil, cause
		}
		return nil, fmt.Errorf("%s: %w", c.addr, err)
	}
	return replies, nil
}

// keptBytes is how large a buffer may stay after a large value.
const keptBytes = 4 << 20

func (c *Conn) exchange(ctx context.Context, n int) ([][]byte, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if err := c.conn.SetDeadline(time.Now().Add(c.timeout)); err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { _ = c.conn.Close() })
	defer stop()
	// Everything is written before the first reply is read. This can't get stuck, since the
	// server goes on reading and keeps its replies in memory.
	if _, err := c.conn.Write(c.out); err != nil {
		return nil, err
	}
	var scan resp.ReplyScanner
	buf, done := make([]byte, 0, max(512, min(c.size*5/4, keptBytes))), 0
	ends := make([]int, 0, n)
	for len(ends) < n {
		m, err := scan.Next(buf[done:])
		if err != nil {
			return nil, err
		}
		if m > 0 {
			done += m
			ends = append(ends, done)
			continue
		}
		if len(buf) == cap(buf) {
			buf = append(make([]byte, 0, 2*cap(buf)), buf...)
		}
		read, err := c.conn.Read(buf[len(buf):cap(buf)])
		if read == 0 && err != nil {
			return nil, err
		}
		buf = buf[:len(buf)+read]
	}
	if done < len(buf) {
		return nil, errors.New("bytes that nobody asked for")
	}
	c.size = done
	replies, begin := make([][]byte, n), 0
	for i, end := range ends {
		replies[i], begin = buf[begin:end:end], end
	}
	return replies, nil
}

// One sends one command. An error reply is an error.
func (c *Conn) One(ctx context.Context, args ...string) (resp.Reply, error) {
	c.Add(args...)
	replies, err := c.Do(ctx)
	if err != nil {
		return resp.Reply{}, err
	}
	return c.Parse(args[0], replies[0])
}

// Parse reads a reply to a command. An error reply is an error.
func (c *Conn) Parse(command string, reply []byte) (resp.Reply, error) {
	r, _, err := resp.ParseReply(reply)
	if err == nil {
		err = r.Err()
	}
	if err != nil {
		return r, fmt.Errorf("%s: %s: %w", c.addr, command, err)
	}
	return r, nil
}

// Select makes the next requests go to a database.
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

// Info reads sections of INFO.
func (c *Conn) Info(ctx context.Context, sections ...string) (map[string]string, error) {
	r, err := c.One(ctx, append([]string{"INFO"}, sections...)...)
	return resp.ParseInfo(r.Text()), err
}

// Setting reads a setting of the server, "" where it does not tell.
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

// Database is one that has keys.
type Database struct {
	Number int
	Keys   int64
	// Volatile says that some of them have an expiry.
	Volatile bool
}

// Databases reads them from INFO, in order.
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
