package trial

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"codis/migrate/fence"
	"codis/router/resp"
)

// tap reads a server's replication stream during a fault, bypassing the proxies, so that the writes that a failover discards can be
// counted. To the server it looks like an up-to-date replica.
//
// It acknowledges no data, so WAIT never counts it. Migrations wait for every connected replica, however, so a tap runs only during
// faults.
type tap struct {
	m       *member
	reading sync.WaitGroup

	mu   sync.Mutex
	open bool // set while a stream is being read
	runs []segment
}

// segment is a contiguous range of one replication stream, from offset from (exclusive) to offset to (inclusive).
type segment struct {
	history  string
	from, to int64
	writes   []streamWrite
}

// streamWrite is one client command or transaction in the stream.
type streamWrite struct {
	end               int64 // the offset after the command
	writes, deletions int64
	ledger            []string // the ledger keys that it sets
}

// lostPart is the part of a replication stream after a divergence point.
type lostPart struct {
	writes, deletions int64
	keys              []string // ledger keys
	// whole is set if the tap observed the entire part.
	whole bool
}

const (
	tapTick = 200 * time.Millisecond
	// tapGrace is how long a tap keeps reading after a fault. A server that is demoted closes the connection within this time.
	tapGrace = 5 * time.Second
)

// begin starts reading the stream, unless the server is not a master. The caller must call end when the fault is over.
func (p *tap) begin(ctx context.Context) (end func()) {
	c, err := resp.Dial(ctx, resp.ClientOptions{Addr: p.m.addr, DialTimeout: time.Second, Timeout: time.Second})
	if err != nil {
		return func() {}
	}
	defer c.Close()
	info, err := c.Do(ctx, "INFO", "replication")
	f := resp.ParseInfo(info.Text())
	if err != nil || f["role"] != "master" || f["repl_backlog_active"] != "1" {
		return func() {}
	}
	conn, err := c.Detach()
	if err != nil {
		return func() {}
	}
	from, _ := strconv.ParseInt(f["master_repl_offset"], 10, 64)
	if err := psync(conn, f["master_replid"], from); err != nil {
		conn.Close()
		return func() {}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.open {
		conn.Close()
		return func() {}
	}
	run := len(p.runs)
	p.runs, p.open = append(p.runs, segment{history: f["master_replid"], from: from, to: from}), true
	p.reading.Go(func() { p.read(conn, run, from) })
	return func() { time.AfterFunc(tapGrace, func() { conn.Close() }) }
}

// psync requests the replication stream after an offset, and reads the +CONTINUE reply.
func psync(conn net.Conn, history string, from int64) error {
	_ = conn.SetDeadline(time.Now().Add(time.Second))
	if _, err := conn.Write(resp.AppendCommandStrings(nil, "PSYNC", history, strconv.FormatInt(from+1, 10))); err != nil {
		return err
	}
	line := ""
	for one := make([]byte, 1); !strings.HasSuffix(line, "\r\n"); line += string(one) {
		if _, err := io.ReadFull(conn, one); err != nil {
			return err
		}
	}
	if !strings.HasPrefix(line, "+CONTINUE") {
		return fmt.Errorf("PSYNC returned %q", line)
	}
	return nil
}

// read consumes the stream until the connection closes.
func (p *tap) read(conn net.Conn, run int, from int64) {
	defer func() {
		conn.Close()
		p.mu.Lock()
		defer p.mu.Unlock()
		p.open = false
	}()
	r := tapReader{at: from, seen: from}
	buf, chunk := []byte(nil), make([]byte, 64<<10)
	for lastAck := time.Now(); ; {
		_ = conn.SetDeadline(time.Now().Add(tapTick))
		n, err := conn.Read(chunk)
		if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
			return
		}
		if time.Since(lastAck) > time.Second { // otherwise the server would close the connection
			lastAck = time.Now()
			_, _ = conn.Write(resp.AppendCommandStrings(nil, "REPLCONF", "ACK", "0")) // the next read notices a closed connection
		}
		buf = append(buf, chunk[:n]...)
		used, err := r.take(buf)
		buf = buf[used:]
		p.add(run, &r)
		if err != nil {
			return
		}
	}
}

func (p *tap) add(run int, r *tapReader) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.runs[run].to = r.seen
	p.runs[run].writes = append(p.runs[run].writes, r.found...)
	r.found = r.found[:0]
}

// tapReader counts the writes in a replication stream.
type tapReader struct {
	scan     resp.Scanner
	at       int64 // the offset after the last command
	seen     int64 // the offset after the last command or complete transaction
	multi    bool
	internal bool // set if the transaction uses reserved keys, and so comes from the cluster itself
	open     streamWrite
	found    []streamWrite
}

// take parses the complete commands at the start of buf, and returns their total length.
func (r *tapReader) take(buf []byte) (used int, err error) {
	for {
		n, err := r.scan.Next(buf[used:])
		if n == 0 || err != nil {
			return used, err
		}
		used += n
		r.at += int64(n)
		r.command(r.scan.Args())
		if !r.multi {
			if !r.internal && r.open.writes+r.open.deletions > 0 {
				r.open.end = r.at
				r.found = append(r.found, r.open)
			}
			r.open, r.internal, r.seen = streamWrite{}, false, r.at
		}
	}
}

func (r *tapReader) command(args [][]byte) {
	if len(args) == 0 {
		return
	}
	switch name := strings.ToUpper(string(args[0])); name {
	case "PING", "SELECT", "REPLCONF", "PUBLISH", "SPUBLISH", "SCRIPT":
		return
	case "MULTI", "EXEC":
		r.multi = name == "MULTI"
		return
	case "DEL", "UNLINK":
		r.open.deletions++
	case "HDEL":
		if len(args) == 3 {
			r.open.deletions++
			break
		}
		r.open.writes++
	default:
		r.open.writes++
		if key := string(args[min(1, len(args)-1)]); name == "SET" && strings.HasPrefix(key, ledgerPrefix) {
			r.open.ledger = append(r.open.ledger, key)
		}
	}
	r.internal = r.internal || slices.ContainsFunc(args[1:], fence.IsReserved)
}

// lost returns the writes that the tap observed after a divergence point. bytes is the length of the lost part, or -1 if it is
// unknown.
func (p *tap) lost(history string, fork, bytes int64) lostPart {
	p.mu.Lock()
	defer p.mu.Unlock()
	var part lostPart
	reached := int64(-1)
	for _, run := range p.runs {
		if run.history != history || run.to <= fork {
			continue
		}
		if run.from <= fork && reached < fork {
			reached = fork
		}
		if reached >= run.from {
			reached = max(reached, run.to)
		}
		for _, d := range run.writes {
			if d.end > fork && (bytes < 0 || d.end <= fork+bytes) {
				part.writes += d.writes
				part.deletions += d.deletions
				part.keys = append(part.keys, d.ledger...)
			}
		}
	}
	part.whole = bytes == 0 || bytes > 0 && reached >= fork+bytes
	return part
}
