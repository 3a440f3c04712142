package node_test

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
)

// rollingLoad writes without a pause through all nodes, and connects to another one
// when its connection is closed, as a client with a list of nodes does.
type rollingLoad struct {
	addrs  []string
	stop   context.CancelFunc
	ended  sync.WaitGroup
	writes atomic.Int64
	pipes  []*pipeliner

	// mu guards what follows.
	mu     sync.Mutex
	errors []string
}

const (
	pipeClients  = 6
	pipeDepth    = 20
	goRedisConns = 4
)

// startRollingLoad runs raw pipelining clients, and go-redis with its own retries.
func startRollingLoad(t *testing.T, addrs []string) *rollingLoad {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	l := &rollingLoad{addrs: addrs, stop: cancel}
	t.Cleanup(l.end)
	for i := range pipeClients {
		p := &pipeliner{load: l, id: i, node: i}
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

func (l *rollingLoad) end() {
	l.stop()
	l.ended.Wait()
}

// dial connects to the first node from there on that lets it in.
func (l *rollingLoad) dial(ctx context.Context, from int) (net.Conn, error) {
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

func (l *rollingLoad) failf(format string, args ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.errors = append(l.errors, fmt.Sprintf(format, args...))
}

// takeErrors returns what clients have met since the last call.
func (l *rollingLoad) takeErrors() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	errs := l.errors
	l.errors = nil
	return errs
}

// awaitProgress waits until the load has made some progress.
func (l *rollingLoad) awaitProgress(t *testing.T) {
	t.Helper()
	before := l.writes.Load()
	waitFor(t, "progress of the load", func() error {
		if got := l.writes.Load() - before; got < 2000 {
			return fmt.Errorf("%d writes; errors: %q", got, l.takeErrors())
		}
		return nil
	})
}

func (l *rollingLoad) runGoRedis(ctx context.Context, client *goredis.Client, key string) {
	for n := 1; ctx.Err() == nil; n++ {
		if err := client.Set(ctx, key, n, 0).Err(); err != nil && ctx.Err() == nil {
			l.failf("%s: %v", key, err)
		}
		l.writes.Add(1)
	}
}

// pipeliner is one raw client, which has a key of its own for each place in its
// pipeline.
type pipeliner struct {
	load     *rollingLoad
	id, node int
	sent     int // the number of the last batch that was answered in full
	closings atomic.Int64
}

func (p *pipeliner) key(place int) string { return fmt.Sprintf("pipe:%d:%d", p.id, place) }

func (p *pipeliner) run(ctx context.Context) {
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
func (p *pipeliner) talk(c net.Conn) error {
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

// check compares what was acknowledged with what is there; the load has ended.
func (l *rollingLoad) check(t *testing.T, addr string) {
	t.Helper()
	for _, p := range l.pipes {
		for place := range pipeDepth {
			got := do(t, addr, "GET", p.key(place)).Text()
			// A batch that was cut off may have been written too.
			if got != fmt.Sprint(p.sent) && got != fmt.Sprint(p.sent+1) {
				t.Errorf("%s is %s, acknowledged was %d", p.key(place), got, p.sent)
			}
		}
	}
}

// TestRollingRestart restarts every node under load, including the leader. Clients must see closed connections but no errors.
func TestRollingRestart(t *testing.T) {
	if testing.Short() {
		t.Skip("takes some seconds")
	}
	nodes := startProcesses(t)
	addrs := addrsOfProcesses(nodes)
	relaxTimeouts(t, addrs[0])
	do(t, addrs[0], "CODIS.CONFIG", "SET", "drain-delay", "200ms")
	load := startRollingLoad(t, addrs)
	load.awaitProgress(t)
	load.roll(t, nodes)
	load.endWhole(t, addrs[1], len(nodes))
}

// TestRollingRestartDuringMigration restarts every node while a job runs. Each new leader must continue the job, and clients must
// see no errors.
func TestRollingRestartDuringMigration(t *testing.T) {
	if testing.Short() {
		t.Skip("takes some seconds")
	}
	nodes := startProcesses(t)
	addrs := addrsOfProcesses(nodes)
	for i := range 2000 { // keys for the job to copy
		do(t, addrs[i%3], "SET", fmt.Sprint("cold", i), "v")
	}
	relaxTimeouts(t, addrs[0])
	do(t, addrs[0], "CODIS.CONFIG", "SET", "drain-delay", "200ms")
	load := startRollingLoad(t, addrs)
	load.awaitProgress(t)
	job := fmt.Sprint(do(t, addrs[0], "CODIS.MIGRATE", "0", "511", "2", "KEYS", "20").Int)
	phases := func() string { return flat(do(t, addrs[0], "CODIS.SLOTS")) }
	waitFor(t, "slots on the move", func() error {
		if got := phases(); !strings.Contains(got, "migrating") {
			return errors.New(got)
		}
		return nil
	})
	load.roll(t, nodes)
	if got := phases(); !strings.Contains(got, "migrating") {
		t.Errorf("the job did not last as long as the restarts: %s", got)
	}
	do(t, addrs[0], "CODIS.JOB", job, "LIMIT", "KEYS", "0")
	waitFor(t, "the end of the job", func() error {
		if got := flat(do(t, addrs[0], "CODIS.JOB", job)); !strings.Contains(got, "state done") {
			return errors.New(got)
		}
		return nil
	})
	load.endWhole(t, addrs[1], len(nodes))
	if findings := do(t, addrs[0], "CODIS.FSCK"); len(findings.Array) > 0 {
		t.Error(flat(findings))
	}
	for i := range 2000 {
		if got := do(t, addrs[i%3], "GET", fmt.Sprint("cold", i)).Text(); got != "v" {
			t.Fatalf("cold%d is %q", i, got)
		}
	}
}

// roll restarts the nodes one at a time.
func (l *rollingLoad) roll(t *testing.T, nodes []*process) {
	t.Helper()
	for _, p := range nodes {
		stopGracefully(t, p)
		l.awaitProgress(t)
		p.start(t)
		waitServes(t, p)
		l.awaitProgress(t)
	}
}

// endWhole ends the load, which must have met no error but one closed connection a
// client and restart, and lost nothing.
func (l *rollingLoad) endWhole(t *testing.T, addr string, restarts int) {
	t.Helper()
	l.end()
	for _, p := range l.pipes {
		if got := p.closings.Load(); got > int64(restarts) {
			t.Errorf("client %d: %d connections were closed by %d restarts", p.id, got, restarts)
		}
	}
	t.Logf("%d writes", l.writes.Load())
	l.check(t, addr)
	for _, text := range l.takeErrors() {
		t.Error(text)
	}
}

// stopGracefully sends SIGTERM and requires a clean shutdown.
func stopGracefully(t *testing.T, p *process) {
	t.Helper()
	begin := time.Now()
	p.Stop(within(t, waitTimeout))
	if log := p.log(t); !strings.Contains(log, "msg=stopped") {
		t.Errorf("%s has not ended gracefully:\n%s", p.Name(), log)
	}
	t.Logf("%s stopped in %v", p.Name(), time.Since(begin).Round(time.Millisecond))
}

// waitServes waits until a node accepts writes.
func waitServes(t *testing.T, p *process) {
	t.Helper()
	waitFor(t, p.Name()+" to serve", func() error {
		_, err := try(t, p.addr, "SET", "is it there", "yes")
		return err
	})
}
