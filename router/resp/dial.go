package resp

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"codis/router/secure"
)

// ErrAuth is wrapped by the errors for rejected or missing credentials.
var ErrAuth = errors.New("not authenticated")

// DialError reports a failure to connect. It may be wrapped.
type DialError struct {
	Addr string
	Err  error
}

func (e *DialError) Error() string { return e.Addr + ": dial: " + e.Err.Error() }

func (e *DialError) Unwrap() error { return e.Err }

// ClientOptions configures a connection to a server.
type ClientOptions struct {
	// Addr is host:port, or unix:/path.
	Addr string
	// User and Password are sent with AUTH. User is optional, and AUTH is skipped if Password is empty.
	User, Password string
	// TLS configures TLS, which is off by default.
	TLS secure.Client
	// Name, if set, is sent with CLIENT SETNAME.
	Name string
	// DB, if non-zero, is selected with SELECT.
	DB int
	// Protocol, if it is RESP3, is negotiated with HELLO.
	Protocol Protocol
	// DialTimeout bounds the time to connect; 0 means 5 s. The TLS handshake gets the longer of the two timeouts,
	// because it waits for a busy server.
	DialTimeout time.Duration
	// Timeout limits each call, including the setup commands. If it is zero, only the context applies.
	Timeout time.Duration
}

// Dial connects, and sends AUTH, CLIENT SETNAME, SELECT and HELLO as configured.
func Dial(ctx context.Context, o ClientOptions) (*Client, error) {
	if o.DialTimeout <= 0 {
		o.DialTimeout = 5 * time.Second
	}
	first := o
	first.TLS.On = o.TLS.On && !o.TLS.Optional
	c, err := first.connect(ctx)
	if err == nil && o.TLS.Optional && !c.acceptsPlaintext(ctx) {
		c.Close()
		c, err = o.connect(ctx)
	}
	if err != nil {
		return nil, err
	}
	c.options, c.network = o, NetworkOf(ctx)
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
	dialing, stop := context.WithTimeout(ctx, o.DialTimeout)
	defer stop()
	conn, err := NetworkOf(ctx).DialContext(dialing, network, addr)
	if err != nil {
		return nil, &DialError{Addr: o.Addr, Err: simplifyError(ctx, err)}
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

// acceptsPlaintext reports whether the server replies without TLS. A server that requires TLS closes the connection.
func (c *Client) acceptsPlaintext(ctx context.Context) bool {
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

// explainAuth adds an explanation to a failed AUTH. It redacts the server's message, because a server without the AUTH command
// echoes its arguments.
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

// redact removes the password and any echoed arguments from an error message.
func redact(text, password string) string {
	text, _, _ = strings.Cut(text, ", with args beginning with")
	return strings.ReplaceAll(text, password, "***")
}
