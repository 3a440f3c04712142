package stream

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"

	"codis/router/command"
	"codis/router/resp"
)

const (
	readBuffer = 256 << 10
	// keptBuffer is the maximum buffer capacity that is retained after a large command.
	keptBuffer = 4 << 20
)

// read reports writes until the connection is closed or a command cannot be interpreted.
func (f *Follower) read(r *bufio.Reader, p *parser) {
	buf := make([]byte, 0, readBuffer)
	for {
		n, err := p.parse(buf)
		f.advance(p.offset, p.db >= 0, err)
		if err != nil {
			return
		}
		if buf = buf[:copy(buf, buf[n:])]; len(buf) == 0 && cap(buf) > keptBuffer {
			buf = make([]byte, 0, readBuffer)
		} else if len(buf) == cap(buf) {
			buf = slices.Grow(buf, cap(buf))
		}
		if n, err = r.Read(buf[len(buf):cap(buf)]); err != nil {
			f.advance(p.offset, false, fmt.Errorf("the replication stream was closed: %w", err))
			return
		}
		buf = buf[:len(buf)+n]
	}
}

// parser extracts writes from a replication stream.
type parser struct {
	scan    resp.Scanner
	written func(Write)
	flushed func(db int)
	db      int // selected database, or unknownDB
	offset  int64
	multi   int64 // see Write.Transaction
	at      []int
	keys    [][]byte
	// lookUp returns the keys of a command that the command table does not describe.
	lookUp func(args [][]byte) ([][]byte, error)
}

func newParser(written func(Write)) *parser {
	return &parser{db: unknownDB, written: written,
		lookUp: func([][]byte) ([][]byte, error) { return nil, errors.ErrUnsupported },
		scan:   resp.Scanner{Limits: resp.Limits{MaxBulk: math.MaxInt, MaxInline: 1 << 20, MaxArgs: math.MaxInt}}}
}

// parse reports the writes of all complete commands in buf, and returns the number of bytes consumed. The next call must start with
// the remaining bytes.
func (p *parser) parse(buf []byte) (done int, err error) {
	for {
		n, err := p.scan.Next(buf[done:])
		if n == 0 || err != nil {
			return done, err
		}
		done += n
		p.offset += int64(n)
		if args := p.scan.Args(); len(args) > 0 {
			if err := p.command(args); err != nil {
				return done, err
			}
		}
	}
}

// command reports the keys of a command. The server replicates every modification with its keys, including expirations, evictions,
// scripts and transactions.
func (p *parser) command(args [][]byte) error {
	c := command.Lookup(args[0])
	if c != nil {
		c = c.Resolve(args)
	}
	if c == nil || !c.CheckArity(len(args)) {
		return p.unknown(args)
	}
	switch c.Name {
	case "select":
		db, err := strconv.Atoi(string(args[1]))
		if err != nil || db < 0 {
			return fmt.Errorf("the replication stream selects database %.40q", args[1])
		}
		p.db = db
		return nil
	case "flushall", "flushdb", "swapdb":
		if c.Name == "flushdb" && p.flushed != nil {
			if p.db != unknownDB {
				p.flushed(p.db)
			}
			return nil
		}
		return fmt.Errorf("%w: by %s", ErrUnclear, bytes.ToUpper(args[0]))
	case "multi":
		p.multi = p.offset
		return nil
	case "exec":
		p.multi = 0
		return nil
	case "ping", "replconf", "publish", "spublish", "script|load", "script|flush",
		"function|load", "function|delete", "function|flush", "function|restore":
		return nil
	}
	if p.db < 0 {
		return nil
	}
	var err error
	if p.at, err = c.AppendKeys(p.at[:0], args); err != nil || !c.HasKeys() {
		return p.unknown(args)
	}
	p.keys = p.keys[:0]
	for _, i := range p.at {
		p.keys = append(p.keys, args[i])
	}
	w := Write{Command: c.Name, Args: args, Keys: p.keys, Offset: p.offset, Transaction: p.multi}
	for _, key := range p.keys {
		w.DB, w.Key = p.db, key
		p.written(w)
		if db, ok := otherDatabase(c, args); ok {
			w.DB = db
			p.written(w)
		}
	}
	return nil
}

// unknown reports the keys of a command that the command table lacks, as looked up on the server.
func (p *parser) unknown(args [][]byte) error {
	if p.db < 0 {
		return nil
	}
	keys, err := p.lookUp(args)
	if err != nil {
		return fmt.Errorf("%w: by the command %.40q: %w", ErrUnclear, args[0], err)
	}
	for _, key := range keys {
		p.written(Write{DB: p.db, Key: key, Offset: p.offset, Transaction: p.multi, Command: string(bytes.ToLower(args[0])), Args: args, Keys: keys})
	}
	return nil
}

// otherDatabase returns the database that a command writes to besides the selected one.
func otherDatabase(c *command.Command, args [][]byte) (db int, ok bool) {
	at := -1
	switch c.Name {
	case "move":
		at = 2
	case "copy":
		if option := c.Option(args, "db"); option > 0 {
			at = option + 1
		}
	}
	if at < 0 {
		return 0, false
	}
	db, err := strconv.Atoi(string(args[at]))
	return db, err == nil
}
