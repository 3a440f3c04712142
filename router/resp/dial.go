package resp

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"

	"codis/router/secure"
)

// ErrAuth is returned, wrapped, when a server refuses the user and password, or
// asks for them.
var ErrAuth = errors.New("not authenticated")

// DialError is returned, wrapped or not, when no connection could be made.
type DialError struct {
	Addr string
	Err  error
}

func (e *DialError) Error() string { return e.Addr + ": dial: " + e.Err.Error() }

func (e *DialError) Unwrap() error { return e.Err }

// ClientOptions say how to reach a server.
type ClientOptions struct {
	// Addr is host:port, or unix:/path.
	Addr string
	// User and Password are for AUTH; without a User only the Password is sent,
	// without a Password no AUTH.
	User, Password string
	// TLS says how to use it; by default it is not used.
	TLS secure.Client
	// Name is given to CLIENT SETNAME when it is not empty.
	Name string
	// DB is selected when it is not 0.
	DB int
	// Protocol is asked for with HELLO when it is RESP3.
	Protocol Protocol
	// DialTimeout bounds the time to connect; 0 means 5 s. The TLS handshake gets the longer of the two timeouts,
	// because it waits for a busy server.
	DialTimeout time.Duration
	// Timeout bounds each call, the set-up commands included; 0 leaves it to
	// the context.
	Timeout time.Duration
}

// Dial connects and does AUTH, CLIENT SETNAME and SELECT as asked.
func Dial(ctx context.Context, o ClientOptions) (*Client, error) {
	if o.DialTimeout <= 0 {
		o.DialTimeout = 5 * time.Second
	}
	first := o
	first.TLS.On = o.TLS.On && !o.TLS.Optional
	c, err := first.connect(ctx)
	if err == nil && o.TLS.Optional && !c.answers(ctx) {
		c.Close()
		c, err = o.connect(ctx)
	}
	if err != nil {
		return nil, err
	}
	c.options = o
	if err := c.setUp(ctx, o); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

func (o ClientOptions) connect(ctx context.Context) (*Client, error) {
	network, addr := "tcp", o.Addr
	if path, ok := strings.CutPrefix(addr, "unix:"); ok {
		network, addr = "unix", path
	}
	d := net.Dialer{Timeout: o.DialTimeout}
	conn, err := d.DialContext(ctx, network, addr)
	if err != nil {
		return nil, &DialError{Addr: o.Addr, Err: plain(ctx, err)}
	}
	c := &Client{addr: o.Addr, timeout: o.Timeout, conn: conn}
	if !o.TLS.On {
		return c, nil
	}
	ctx, cancel := context.WithTimeout(ctx, max(o.DialTimeout, o.Timeout))
	defer cancel()
	if c.conn, err = o.TLS.Shake(ctx, conn, o.Addr); err != nil {
		return nil, fmt.Errorf("%s: %w", o.Addr, err)
	}
	return c, nil
}

// answers says whether the server talks without TLS. One that wants it closes the connection.
func (c *Client) answers(ctx context.Context) bool {
	_, err := c.Do(ctx, "PING")
	return err == nil || errors.As(err, new(*ServerError))
}

func (c *Client) setUp(ctx context.Context, o ClientOptions) error {
	if o.Password != "" {
		args := []string{"AUTH", o.Password}
		if o.User != "" {
			args = []string{"AUTH", o.User, o.Password}
		}
		if _, err := c.Do(ctx, args...); err != nil {
			return explainAuth(o, err)
		}
	}
	if o.Name != "" {
		if _, err := c.Do(ctx, "CLIENT", "SETNAME", o.Name); err != nil {
			return err
		}
	}
	if o.DB != 0 {
		if _, err := c.Do(ctx, "SELECT", strconv.Itoa(o.DB)); err != nil {
			return err
		}
	}
	if o.Protocol == RESP3 {
		if _, err := c.Do(ctx, "HELLO", "3"); err != nil {
			return err
		}
	}
	return nil
}

// explainAuth says what a refused AUTH means. The server's own text goes through redact,
// since a server that does not know AUTH repeats its arguments.
func explainAuth(o ClientOptions, err error) error {
	var se *ServerError
	if !errors.As(err, &se) {
		return err
	}
	refusal := &ServerError{Code: se.Code, Text: redact(se.Text, o.Password)}
	var hint string
	switch {
	case se.Code == "WRONGPASS" || strings.HasPrefix(se.Text, "ERR invalid password"):
		hint = "wrong user or password"
	case strings.Contains(se.Text, "no password is set") || strings.Contains(se.Text, "without any password configured"):
		hint = "a password was given, but the server has none set"
	case o.User != "" && strings.Contains(se.Text, "wrong number of arguments"):
		hint = "the server is older than Redis 6 and has no ACL users, specify only a password"
	default:
		return fmt.Errorf("%s: AUTH: %w", o.Addr, refusal)
	}
	return fmt.Errorf("%s: AUTH: %s: %w: %w", o.Addr, hint, ErrAuth, refusal)
}

// redact removes the password, and the arguments that a server repeats, from an error
// text.
func redact(text, password string) string {
	text, _, _ = strings.Cut(text, ", with args beginning with")
	return strings.ReplaceAll(text, password, "***")
}
