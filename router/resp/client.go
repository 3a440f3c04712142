package resp

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"codis/router/secure"
)

var (
	// ErrClosed is returned when a Client is used after Close, Detach, or an error that left its connection unusable.
	ErrClosed = errors.New("connection is closed")
	// ErrUnread is returned by Detach and Exchange when the server has sent more replies than were requested.
	ErrUnread = errors.New("unread bytes are buffered")
)

// Client is a blocking connection to one server, for tools, controllers, probes and connection setup. It is not safe for concurrent
// use. Errors name the server's address and the command, but never an argument, which could be a password.
type Client struct {
	options ClientOptions
	network Network
	addr    string
	timeout time.Duration
	conn    net.Conn
	broken  error // why conn is no longer usable

	in   []byte // received but not yet returned
	size int    // bytes in the previous replies, to size the next buffer
	out  []byte // reused between calls
}

// Addr returns the address that was dialled.
func (c *Client) Addr() string { return c.addr }

// IP returns the peer's IP address, or "" for a Unix socket.
func (c *Client) IP() string {
	host, _, _ := net.SplitHostPort(c.conn.RemoteAddr().String())
	return host
}

// Secured reports whether the connection uses TLS.
func (c *Client) Secured() bool {
	_, secured := c.conn.(*tls.Conn)
	return secured
}

// CertificateExpiry returns when the certificate that the server presented expires, or the zero time without TLS.
func (c *Client) CertificateExpiry() time.Time {
	if conn, secured := c.conn.(*tls.Conn); secured {
		return conn.ConnectionState().PeerCertificates[0].NotAfter
	}
	return time.Time{}
}

// Do sends a command and waits for its reply. For an error reply, it also returns an error that wraps a *ServerError.
func (c *Client) Do(ctx context.Context, args ...string) (Reply, error) {
	if len(args) == 0 {
		return Reply{}, fmt.Errorf("%s: empty command", c.addr)
	}
	c.out = AppendCommandStrings(c.out[:0], args...)
	return c.one(ctx, strings.ToUpper(args[0]))
}

// DoBytes is like Do, for byte-slice arguments.
func (c *Client) DoBytes(ctx context.Context, args ...[]byte) (Reply, error) {
	if len(args) == 0 {
		return Reply{}, fmt.Errorf("%s: empty command", c.addr)
	}
	c.out = AppendCommand(c.out[:0], args...)
	return c.one(ctx, strings.ToUpper(string(args[0])))
}

// Pipeline sends all commands and waits for all replies. Error replies are returned as replies; the error is non-nil only if the
// connection fails.
func (c *Client) Pipeline(ctx context.Context, cmds ...[]string) ([]Reply, error) {
	if len(cmds) == 0 {
		return nil, nil
	}
	c.out = c.out[:0]
	for _, args := range cmds {
		if len(args) == 0 {
			return nil, fmt.Errorf("%s: empty command", c.addr)
		}
		c.out = AppendCommandStrings(c.out, args...)
	}
	return c.exchange(ctx, "pipeline of "+strings.ToUpper(cmds[0][0]), len(cmds))
}

// Send sends commands without waiting. Collect returns their replies.
func (c *Client) Send(ctx context.Context, cmds ...[]string) error {
	c.out = c.out[:0]
	for _, args := range cmds {
		c.out = AppendCommandStrings(c.out, args...)
	}
	_, err := c.exchange(ctx, "send", 0)
	return err
}

// Collect returns the replies to n sent commands. If none has begun to arrive in time, it returns os.ErrDeadlineExceeded, and may be
// called again.
func (c *Client) Collect(ctx context.Context, n int, wait time.Duration) ([]Reply, error) {
	if c.broken == nil && len(c.in) == 0 && c.conn.SetReadDeadline(time.Now().Add(wait)) == nil {
		first := make([]byte, min(max(512, c.size*5/4), maxReadAhead))
		stop := context.AfterFunc(ctx, func() {
			if errors.Is(ctx.Err(), context.Canceled) {
				c.conn.Close()
			}
		})
		m, err := c.conn.Read(first)
		stop()
		if c.in = first[:m]; m == 0 && errors.Is(err, os.ErrDeadlineExceeded) {
			return nil, os.ErrDeadlineExceeded
		}
	}
	c.out = c.out[:0]
	return c.exchange(ctx, "replies", n)
}

// undoTimeout limits the duration of Undo.
const undoTimeout = time.Second

// Undo sends commands that revert an earlier change, such as a temporary setting. It works even after ctx is done, and uses a new
// connection, because cancellation may have closed this one.
func (c *Client) Undo(ctx context.Context, cmds ...[]string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), undoTimeout)
	defer cancel()
	fresh, err := Dial(WithNetwork(ctx, c.network), c.options)
	if err != nil {
		return err
	}
	defer fresh.Close()
	replies, err := fresh.Pipeline(ctx, cmds...)
	for _, r := range replies {
		err = errors.Join(err, r.Err())
	}
	return err
}

// Detach returns the underlying connection with its deadline cleared. The Client is unusable afterwards.
func (c *Client) Detach() (net.Conn, error) {
	if c.broken != nil {
		return nil, fmt.Errorf("%s: detach: %w", c.addr, c.broken)
	}
	if len(c.in) > 0 {
		return nil, fmt.Errorf("%s: detach: %w", c.addr, ErrUnread)
	}
	if err := c.conn.SetDeadline(time.Time{}); err != nil {
		return nil, fmt.Errorf("%s: detach: %w", c.addr, err)
	}
	c.broken = ErrClosed
	return c.conn, nil
}

// Close closes the connection. It is idempotent, and has no effect after Detach.
func (c *Client) Close() error {
	if c.broken != nil {
		return nil
	}
	c.broken = ErrClosed
	return c.conn.Close()
}

// Receive waits for the next message on a subscribed channel.
func (c *Client) Receive(ctx context.Context) (Reply, error) {
	c.out = c.out[:0]
	return c.one(ctx, "message")
}

func (c *Client) one(ctx context.Context, step string) (Reply, error) {
	replies, err := c.exchange(ctx, step, 1)
	if err != nil {
		return Reply{}, err
	}
	var se *ServerError
	switch err := replies[0].Err(); {
	case !errors.As(err, &se):
		return replies[0], nil
	case se.Code == "NOAUTH":
		return replies[0], fmt.Errorf("%s: %s: %w: %w", c.addr, step, ErrAuth, err)
	default:
		return replies[0], fmt.Errorf("%s: %s: %w", c.addr, step, err)
	}
}

// exchange sends c.out and parses n replies.
func (c *Client) exchange(ctx context.Context, step string, n int) ([]Reply, error) {
	frames, err := c.roundTrip(ctx, c.out, n)
	if cap(c.out) > 1<<20 {
		c.out = nil
	}
	replies := make([]Reply, len(frames))
	for i := 0; err == nil && i < len(frames); i++ {
		replies[i], _, err = ParseReply(frames[i])
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %s: %w", c.addr, step, c.fail(ctx, err))
	}
	return replies, nil
}

// Exchange sends encoded requests and returns n unparsed replies, which the caller owns. With n = 0, it sends part of a request.
func (c *Client) Exchange(ctx context.Context, requests []byte, n int) ([][]byte, error) {
	frames, err := c.roundTrip(ctx, requests, n)
	if err == nil && len(c.in) > 0 {
		err = ErrUnread
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", c.addr, c.fail(ctx, err))
	}
	return frames, nil
}

// fail closes the connection, whose replies can no longer be matched to requests, and returns the error to report.
func (c *Client) fail(ctx context.Context, err error) error {
	if errors.Is(err, ErrClosed) {
		return err
	}
	c.conn.Close()
	err = simplifyError(ctx, err)
	c.broken = fmt.Errorf("%w: %w", ErrClosed, err)
	return err
}

func (c *Client) roundTrip(ctx context.Context, requests []byte, n int) ([][]byte, error) {
	if c.broken != nil {
		return nil, c.broken
	}
	var deadline time.Time
	if c.timeout > 0 {
		deadline = time.Now().Add(c.timeout)
	}
	if d, ok := ctx.Deadline(); ok && (deadline.IsZero() || d.Before(deadline)) {
		deadline = d
	}
	if err := c.conn.SetDeadline(deadline); err != nil {
		return nil, err
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { c.conn.Close() })
	defer func() {
		if !stop() && c.broken == nil { // cancelled after the last reply was read
			c.broken = fmt.Errorf("%w: %w", ErrClosed, context.Cause(ctx))
		}
	}()
	wait := c.write(requests, n)
	replies, sawText, err := c.read(n)
	if err != nil {
		c.conn.Close() // unblocks the writer
	}
	werr := wait()
	if err == nil && werr != nil && n > 0 && IsError(replies[n-1]) {
		// A server that rejects the connection sends an error without reading the commands, so report its reply instead of the
		// write error.
		c.conn.Close()
		c.broken = fmt.Errorf("%w: %w", ErrClosed, werr)
		return replies, nil
	}
	if werr != nil && (n == 0 || !errors.Is(werr, net.ErrClosed)) {
		err = werr
	}
	if err == nil && sawText && hasLineBreak(requests) {
		if err = c.verify(); err != nil && IsError(replies[0]) && n == 1 { // the error is this request's, whatever follows it
			_ = c.fail(ctx, err)
			return replies, nil
		}
		if at := slices.IndexFunc(replies, IsError); err != nil && at >= 0 {
			err = fmt.Errorf("%w, after %.200q", err, replies[at])
		}
	}
	return replies, err
}

// smallWrite is a size that fits the socket buffers of any system.
const smallWrite = 16 << 10

// EmptyLine is input that a server ignores between requests. It works around a bug in Valkey 9.0 and 9.1: if a command blocks while the
// next one has been read only in part, the server does not run that one until further input arrives (valkey-io/valkey#4531).
const EmptyLine = "\r\n"

// write sends n requests, and returns a function that waits until they are sent. A large pipeline is written concurrently with
// reading: otherwise a server that stops reading until its replies are consumed would cause a deadlock.
func (c *Client) write(requests []byte, n int) (wait func() error) {
	if len(requests) == 0 {
		return func() error { return nil }
	}
	if len(requests) <= smallWrite {
		_, err := c.conn.Write(requests)
		return func() error { return err }
	}
	done := make(chan error)
	go func() { // owned by roundTrip, which waits for it
		_, err := c.conn.Write(requests)
		for {
			select {
			case done <- err:
				return
			case <-time.After(time.Second): // the replies are late
				if n > 1 && err == nil {
					_, _ = io.WriteString(c.conn, EmptyLine) // read reports a broken connection
				}
			}
		}
	}()
	return func() error { return <-done }
}

// maxReadAhead limits how much buffer space is allocated before the data has arrived.
const maxReadAhead = 4 << 20

// read returns n complete replies. They point into buffers that are never overwritten, so they need no copy. sawText reports
// whether any has an error or an unusual status.
func (c *Client) read(n int) (frames [][]byte, sawText bool, _ error) {
	var scan ReplyScanner
	frames, size := make([][]byte, 0, n), 0
	for len(frames) < n {
		m, err := scan.Next(c.in)
		if err != nil {
			return nil, false, err
		}
		if m > 0 {
			if c.in[0] != '>' { // a push is not a reply
				frames = append(frames, c.in[:m:m])
			}
			c.in, size = c.in[m:], size+m
			continue
		}
		if len(c.in) == cap(c.in) { // grow by the bytes received, never by a length that the server announces
			expected := min(max(512, size, c.size*5/4), maxReadAhead)
			c.in = append(make([]byte, 0, max(expected, 2*len(c.in))), c.in...)
		}
		m, err = c.conn.Read(c.in[len(c.in):cap(c.in)])
		if c.in = c.in[:len(c.in)+m]; m == 0 && err != nil {
			return nil, false, err
		}
	}
	if c.size = cmp.Or(size, c.size); len(c.in) == 0 {
		c.in = nil // an idle connection must not pin a large buffer
	}
	return frames, scan.sawText, nil
}

// simplifyError strips the address from an error of package net, because the caller adds it. If ctx is done, it returns the
// context's cause instead.
func simplifyError(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); cause != nil {
		return cause
	}
	// The connection's deadline can fire just before the context's.
	if d, ok := ctx.Deadline(); ok && errors.Is(err, os.ErrDeadlineExceeded) && !time.Now().Before(d) {
		<-ctx.Done()
		return context.Cause(ctx)
	}
	if errors.Is(err, io.EOF) {
		return errors.New("the server closed the connection")
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return fmt.Errorf("timed out: %w", os.ErrDeadlineExceeded)
	}
	var op *net.OpError
	if errors.As(err, &op) && !secure.Refused(err) {
		return op.Err
	}
	return err
}

// EndNamed kills the server's client connections whose name (CLIENT SETNAME) is accepted by the chosen function, and returns their
// number. Afterwards the server runs none of their commands, including buffered ones.
func (c *Client) EndNamed(ctx context.Context, chosen func(name string) bool) (int, error) {
	list, err := c.Do(ctx, "CLIENT", "LIST")
	if err != nil {
		return 0, err
	}
	var kills [][]string
	for line := range strings.Lines(list.Text()) {
		if id, name := idAndName(line); chosen(name) {
			kills = append(kills, []string{"CLIENT", "KILL", "ID", id})
		}
	}
	replies, err := c.Pipeline(ctx, kills...)
	if err != nil {
		return 0, err
	}
	for _, r := range replies { // a reply of 0 means that the connection was already closed
		if err := r.Err(); err != nil {
			return 0, fmt.Errorf("%s: CLIENT KILL: %w", c.addr, err)
		}
	}
	return len(kills), nil
}

// idAndName extracts the id and name fields from a line of CLIENT LIST.
func idAndName(line string) (id, name string) {
	for field := range strings.FieldsSeq(line) {
		switch key, value, _ := strings.Cut(field, "="); key {
		case "id":
			id = value
		case "name":
			name = value
		}
	}
	return id, name
}

// Info holds the fields of a reply to INFO. Fields may be missing or malformed.
type Info map[string]string

// Int returns a field's integer value, or 0 if it is missing or malformed.
func (i Info) Int(field string) int64 {
	n, err := strconv.ParseInt(strings.TrimSpace(i[field]), 10, 64)
	if err != nil {
		return 0
	}
	return n
}

// ParseInfo parses the "name:value" lines of a reply to INFO, skipping comments and empty lines.
func ParseInfo(text string) Info {
	fields := make(Info, strings.Count(text, "\n"))
	for line := range strings.Lines(text) {
		line = strings.TrimRight(line, "\r\n")
		if strings.HasPrefix(line, "#") {
			continue
		}
		if name, value, ok := strings.Cut(line, ":"); ok {
			fields[name] = value
		}
	}
	return fields
}
