package ledger

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"codis/router/resp"
	"codis/testdata/lab"
)

// ErrDisconnected is the failure of a connection that was closed between two replies.
var ErrDisconnected = errors.New("disconnected")

// Load describes clients that write continuously. Client i starts at address i, and moves to the next address after any failure.
type Load struct {
	// Addrs returns the addresses to connect to.
	Addrs    func() []string
	Password string
	Clients  int
	// Command returns a client's ith command. Its first argument must be the key, and its reply must be an integer.
	Command func(client, i int) []string
	// Depth is the number of commands per pipeline. The default is 1.
	Depth int
	// Interval is the pause after each pipeline.
	Interval time.Duration
	// Rotate, if not 0, moves a client to the next address after that many pipelines.
	Rotate int
	// Timeout bounds each pipeline.
	Timeout time.Duration
	// StopCode, if set, is an error code that stops a client. The rejected write counts as Failed.
	StopCode string
}

// Progress holds the statistics of one client.
type Progress struct {
	Acknowledged, Disconnects int
	// LongestGap is the longest time between two acknowledgments.
	LongestGap time.Duration
	last       time.Time
}

// Progress returns the statistics of each client that has started.
func (l *Ledger) Progress() []Progress {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.clients)
}

// TakeFailures returns the errors that clients have seen since the last call.
func (l *Ledger) TakeFailures() []error {
	l.mu.Lock()
	defer l.mu.Unlock()
	failures := l.failures
	l.failures = nil
	return failures
}

// Run runs a load until ctx is canceled, and waits for the writes in flight.
func (l *Ledger) Run(ctx context.Context, load Load) {
	l.mu.Lock()
	l.clients = slices.Repeat([]Progress{{last: time.Now()}}, load.Clients)
	l.mu.Unlock()
	var clients sync.WaitGroup
	for id := range load.Clients {
		c := &client{Load: load, ledger: l, id: id, node: id}
		clients.Go(func() { c.run(ctx) })
	}
	clients.Wait()
}

type client struct {
	Load
	ledger         *Ledger
	id, node, sent int
	stopped        bool
}

func (c *client) run(ctx context.Context) {
	for ; ctx.Err() == nil && !c.stopped; c.node++ {
		conn, err := c.dial()
		if err == nil {
			replies := bufio.NewReader(conn)
			for n := 0; err == nil && ctx.Err() == nil && (c.Rotate == 0 || n < c.Rotate); n++ {
				if err = c.pipeline(conn, replies); c.Interval > 0 {
					lab.Sleep(ctx, c.Interval)
				}
			}
			conn.Close()
		}
		if err != nil {
			c.update(func(p *Progress) {
				c.ledger.failures = append(c.ledger.failures, fmt.Errorf("client %d: %w", c.id, err))
				if errors.Is(err, ErrDisconnected) {
					p.Disconnects++
				}
			})
			lab.Sleep(ctx, 10*time.Millisecond) // avoids spinning while the cluster is down
		}
	}
}

func (c *client) update(change func(*Progress)) {
	c.ledger.mu.Lock()
	defer c.ledger.mu.Unlock()
	change(&c.ledger.clients[c.id])
}

// dial connects to the first address, starting at the client's current one, that accepts the connection.
func (c *client) dial() (_ net.Conn, failures error) {
	addrs := c.Addrs()
	for range addrs {
		conn, err := resp.Dial(context.Background(), resp.ClientOptions{Addr: addrs[c.node%len(addrs)], Password: c.Password, DialTimeout: c.Timeout, Timeout: c.Timeout})
		if err == nil {
			return conn.Detach()
		}
		failures = errors.Join(failures, err)
		c.node++
	}
	return nil, fmt.Errorf("cannot connect to any address: %w", failures)
}

// pipeline sends Depth commands and records their outcomes. It returns all errors.
func (c *client) pipeline(conn net.Conn, replies *bufio.Reader) (failures error) {
	c.ledger.Pause.RLock()
	defer c.ledger.Pause.RUnlock()
	var request []byte
	numbers := make([]int, max(c.Depth, 1))
	for i := range numbers {
		command := c.Command(c.id, c.sent)
		request, numbers[i] = resp.AppendCommandStrings(request, command...), c.ledger.Begin(command[1])
		c.sent++
	}
	_ = conn.SetDeadline(time.Now().Add(c.Timeout))
	_, _ = conn.Write(request) // the read below reports a failure
	for _, n := range numbers {
		line, err := replies.ReadString('\n')
		timeout, _ := errors.AsType[net.Error](err)
		switch {
		case err != nil && (line != "" || timeout != nil && timeout.Timeout() || failures != nil):
			return errors.Join(failures, fmt.Errorf("incomplete reply %q: %w", line, err))
		case err != nil:
			return ErrDisconnected
		case line[0] != ':':
			rejection := &resp.ServerError{Text: strings.TrimSpace(line[1:])}
			rejection.Code, _, _ = strings.Cut(rejection.Text, " ")
			if c.stopped = rejection.Code == c.StopCode; c.stopped || OutcomeOf(rejection) == Failed {
				c.ledger.End(n, Failed)
			}
			failures = errors.Join(failures, rejection)
		default:
			c.ledger.End(n, Done)
			c.update(func(p *Progress) {
				p.Acknowledged, p.LongestGap, p.last = p.Acknowledged+1, max(p.LongestGap, time.Since(p.last)), time.Now()
			})
		}
	}
	return failures
}
