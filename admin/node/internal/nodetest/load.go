package nodetest

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	goredis "github.com/redis/go-redis/v9"

	"codis/router/resp"
)

// Ledger writes distinct keys through one node, and remembers the acknowledged ones.
type Ledger struct {
	t    *testing.T
	addr string
	conn *resp.Client

	mu       sync.Mutex // guards what follows
	acked    []string
	failures []error
}

func StartLedger(t *testing.T, addr string) *Ledger {
	l := &Ledger{t: t, addr: addr}
	var writer sync.WaitGroup
	t.Cleanup(writer.Wait)
	writer.Go(func() {
		for i := 0; t.Context().Err() == nil; i++ {
			key := fmt.Sprint("ledger:", i)
			err := l.set(key)
			l.mu.Lock()
			if err == nil {
				l.acked = append(l.acked, key)
			} else {
				l.failures = append(l.failures, err)
			}
			l.mu.Unlock()
			time.Sleep(10 * time.Millisecond) // leaves CPU for other tests
		}
	})
	return l
}

// RollingLoad writes without a pause through all nodes, and connects to another one
// when its connection is closed, as a client with a list of nodes does.
type RollingLoad struct {
	addrs  []string
	stop   context.CancelFunc
	ended  sync.WaitGroup
	writes atomic.Int64
	pipes  []*Pipeliner

	// mu guards what follows.
	mu     sync.Mutex
	errors []string
}

const (
	pipeClients  = 6
	pipeDepth    = 20
	goRedisConns = 4
)

// StartRollingLoad runs raw pipelining clients, and go-redis with its own retries.
func StartRollingLoad(t *testing.T, addrs []string) *RollingLoad {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	l := &RollingLoad{addrs: addrs, stop: cancel}
	t.Cleanup(l.End)
	for i := range pipeClients {
		p := &Pipeliner{load: l, id: i, node: i}
		l.pipes = append(l.pipes, p)
		l.ended.Go(func() { p.run(ctx) })
	}
	var next atomic.Int64
	client := goredis.NewClient(&goredis.Options{
		Addr: "the cluster", PoolSize: goRedisConns, Protocol: 2,
		Dialer: func(ctx context.Context, _, _ string) (net.Conn, error) { return l.dial(ctx, int(next.Add(1))) },
	})
	for i := range goRedisConns {
		l.ended.Go(func() { l.runGoRedis(ctx, client, fmt.Sprintf("go-redis:%d", i)) })
	}
	return l
}

func (l *RollingLoad) End() {
	l.stop()
	l.ended.Wait()
}

// dial connects to the first node from there on that lets it in.
func (l *RollingLoad) dial(ctx context.Context, from int) (net.Conn, error) {
	var errs []error
	for i := range l.addrs {
		var d net.Dialer
		c, err := d.DialContext(ctx, "tcp", l.addrs[(from+i)%len(l.addrs)])
		if err == nil {
			return c, nil
		}
		errs = append(errs, err)
	}
	return nil, errors.Join(errs...)
}

func (l *RollingLoad) failf(format string, args ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.errors = append(l.errors, fmt.Sprintf(format, args...))
}

// TakeErrors returns what clients have met since the last call.
func (l *RollingLoad) TakeErrors() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	errs := l.errors
	l.errors = nil
	return errs
}

// AwaitProgress waits until the load has made some progress.
func (l *RollingLoad) AwaitProgress(t *testing.T) {
	t.Helper()
	before := l.writes.Load()
	WaitFor(t, "progress of the load", func() error {
		if got := l.writes.Load() - before; got < 2000 {
			return fmt.Errorf("%d writes; errors: %q", got, l.TakeErrors())
		}
		return nil
	})
}

func (l *RollingLoad) runGoRedis(ctx context.Context, client *goredis.Client, key string) {
	for n := 1; ctx.Err() == nil; n++ {
		if err := client.Set(ctx, key, n, 0).Err(); err != nil && ctx.Err() == nil {
			l.failf("%s: %v", key, err)
		}
		l.writes.Add(1)
	}
}

// Pipeliner is one raw client, which has a key of its own for each place in its
// pipeline.
type Pipeliner struct {
	load     *RollingLoad
	id, node int
	sent     int // the number of the last batch that was answered in full
	closings atomic.Int64
}

func (p *Pipeliner) key(place int) string { return fmt.Sprintf("pipe:%d:%d", p.id, place) }

func (p *Pipeliner) run(ctx context.Context) {
	for first := true; ctx.Err() == nil; first = false {
		if !first {
			p.node++
			p.closings.Add(1)
		}
		c, err := p.load.dial(ctx, p.node)
		if err != nil {
			if ctx.Err() == nil {
				p.load.failf("client %d can't connect anywhere: %v", p.id, err)
			}
			return
		}
		end := context.AfterFunc(ctx, func() { c.Close() })
		err = p.talk(c)
		end()
		c.Close()
		if err != nil && ctx.Err() == nil {
			p.load.failf("client %d: %v", p.id, err)
			return
		}
	}
}

// talk writes batches until the connection is closed, which is no error. What was
// not answered is written again, elsewhere.
func (p *Pipeliner) talk(c net.Conn) error {
	replies := bufio.NewReader(c)
	for {
		var batch strings.Builder
		for place := range pipeDepth {
			key, value := p.key(place), fmt.Sprint(p.sent+1)
			fmt.Fprintf(&batch, "*3\r\n$3\r\nSET\r\n$%d\r\n%s\r\n$%d\r\n%s\r\n", len(key), key, len(value), value)
		}
		if _, err := io.WriteString(c, batch.String()); err != nil {
			return nil
		}
		for range pipeDepth {
			line, err := replies.ReadString('\n')
			if err != nil && line != "" {
				return fmt.Errorf("closed in the middle of a reply: %q", line)
			}
			if err != nil {
				return nil
			}
			if line != "+OK\r\n" {
				return fmt.Errorf("SET answered %q", line)
			}
			p.load.writes.Add(1)
		}
		p.sent++
	}
}

// Check compares what was acknowledged with what is there; the load has ended.
func (l *RollingLoad) Check(t *testing.T, addr string) {
	t.Helper()
	for _, p := range l.pipes {
		for place := range pipeDepth {
			got := Do(t, addr, "GET", p.key(place)).Text()
			// A batch that was cut off may have been written too.
			if got != fmt.Sprint(p.sent) && got != fmt.Sprint(p.sent+1) {
				t.Errorf("%s is %s, acknowledged was %d", p.key(place), got, p.sent)
			}
		}
	}
}

// EndWhole ends the load, which must have met no error but one closed connection a
// client and restart, and lost nothing.
func (l *RollingLoad) EndWhole(t *testing.T, addr string, restarts int) {
	t.Helper()
	l.End()
	for _, p := range l.pipes {
		if got := p.closings.Load(); got > int64(restarts) {
			t.Errorf("client %d: %d connections were closed by %d restarts", p.id, got, restarts)
		}
	}
	t.Logf("%d writes", l.writes.Load())
	l.Check(t, addr)
	for _, text := range l.TakeErrors() {
		t.Error(text)
	}
}
