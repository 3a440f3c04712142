package stream

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"time"

	"codis/router/resp"
)

// idleLimit is the read timeout. A server sends newlines while it saves, so a slow save does not trigger it.
const idleLimit = time.Minute

var errClosed = errors.New("the server closed the connection; see its log")

// Snapshot transfers one RDB file from a server: call Fork, then Size, then Read that many bytes.
type Snapshot struct {
	conn net.Conn
	r    *bufio.Reader
}

// NewSnapshot takes ownership of a connection, and closes it on failure.
func NewSnapshot(ctx context.Context, c *resp.Client) (*Snapshot, error) {
	// With this option, Redis 7 does not buffer the writes that follow the snapshot.
	if _, err := c.Do(ctx, "REPLCONF", "rdb-only", "1"); err != nil && !errors.As(err, new(*resp.ServerError)) {
		c.Close()
		return nil, err
	}
	conn, err := c.Detach()
	if err != nil {
		c.Close()
		return nil, err
	}
	return &Snapshot{conn: conn, r: bufio.NewReaderSize(conn, 1<<20)}, nil
}

// Fork makes the server start saving, and returns the snapshot's replication offset. It obeys ctx's deadline.
func (s *Snapshot) Fork(ctx context.Context) (offset int64, err error) {
	deadline, _ := ctx.Deadline()
	if err := s.conn.SetDeadline(deadline); err != nil {
		return 0, err
	}
	// Without "capa eof" the server cannot sync disklessly, so it skips repl-diskless-sync-delay.
	reply, err := PSync(s.conn, "", 0)
	return reply.Offset, closedIfEOF(err)
}

// Size waits until the server has saved the snapshot, and returns its length in bytes.
func (s *Snapshot) Size() (int64, error) {
	for {
		if err := s.conn.SetDeadline(time.Now().Add(idleLimit)); err != nil {
			return 0, err
		}
		line, err := s.r.ReadString('\n')
		if err != nil {
			return 0, closedIfEOF(err)
		}
		if line = strings.TrimSpace(line); line == "" {
			continue
		}
		size, err := strconv.ParseInt(strings.TrimPrefix(line, "$"), 10, 64)
		if err != nil {
			return 0, fmt.Errorf("unexpected reply %.100q", line)
		}
		return size, nil
	}
}

// Read reads snapshot data. The size is known, so the end of the stream is an error.
func (s *Snapshot) Read(p []byte) (int, error) {
	if err := s.conn.SetDeadline(time.Now().Add(idleLimit)); err != nil {
		return 0, err
	}
	n, err := s.r.Read(p)
	if n > 0 && errors.Is(err, io.EOF) {
		return n, nil // TLS can return the last bytes together with EOF
	}
	return n, closedIfEOF(err)
}

// Close may be called concurrently with the other methods, and interrupts them.
func (s *Snapshot) Close() error { return s.conn.Close() }

func closedIfEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return errClosed
	}
	return err
}
