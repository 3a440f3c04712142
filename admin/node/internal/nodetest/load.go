package nodetest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	goredis "github.com/redis/go-redis/v9"

	"codis/router/resp"
	"codis/testdata/lab/ledger"
)

// Load is a running set of clients that increment keys, and the ledger of their writes.
type Load struct {
	ledger.Ledger
	tb      testing.TB
	ctx     context.Context
	cancel  context.CancelFunc
	clients sync.WaitGroup
}

// Increment returns a ledger.Load command with which each client cycles through its own keys. With 0 keys, every write goes to a
// new key.
func Increment(keys int) func(client, i int) []string {
	return func(client, i int) []string {
		if keys > 0 {
			i %= keys
		}
		return []string{"INCR", fmt.Sprintf("count:%d:%d", client, i)}
	}
}

// StartLoad runs a load against fixed addresses until Stop is called or the test ends.
func StartLoad(tb testing.TB, load ledger.Load, addrs ...string) *Load {
	l := &Load{tb: tb}
	l.ctx, l.cancel = context.WithCancel(tb.Context())
	load.Addrs, load.Timeout = func() []string { return addrs }, Timeout
	l.clients.Go(func() { l.Run(l.ctx, load) })
	tb.Cleanup(l.Stop)
	return l
}

// StartRollingLoad starts pipelining clients at full speed. It also starts go-redis clients, whose default retries must hide the
// restart of any node.
func StartRollingLoad(tb testing.TB, addrs []string) *Load {
	l := StartLoad(tb, ledger.Load{Clients: 6, Depth: 20, Command: Increment(20)}, addrs...)
	var next atomic.Int64
	dial := func(ctx context.Context, _, _ string) (conn net.Conn, err error) {
		for i, first := 0, int(next.Add(1)); conn == nil && i < len(addrs); i++ {
			conn, err = new(net.Dialer).DialContext(ctx, "tcp", addrs[(first+i)%len(addrs)])
		}
		return conn, err
	}
	const connections = 4
	client := goredis.NewClient(&goredis.Options{Addr: "the cluster", PoolSize: connections, Protocol: 2, Dialer: dial})
	for i := range connections {
		l.clients.Go(func() {
			for n := 1; l.ctx.Err() == nil; n++ {
				if err := client.Set(l.ctx, fmt.Sprint("go-redis:", i), n, 0).Err(); err != nil && l.ctx.Err() == nil {
					tb.Errorf("go-redis client %d: %v", i, err)
					return
				}
			}
		})
	}
	return l
}

// Stop stops the clients and waits for their writes in flight.
func (l *Load) Stop() {
	l.cancel()
	l.Wait()
}

// Wait waits until all clients have stopped.
func (l *Load) Wait() { l.clients.Wait() }

// AwaitWrites waits until n more writes of every client have been acknowledged.
func (l *Load) AwaitWrites(n int) {
	l.tb.Helper()
	var before []ledger.Progress
	WaitFor(l.tb, "progress of the load", func() error {
		if len(before) == 0 {
			before = l.Progress()
			return errors.New("no client has started")
		}
		for i, p := range l.Progress() {
			if got := p.Acknowledged - before[i].Acknowledged; got < n {
				return fmt.Errorf("client %d has made %d of %d writes", i, got, n)
			}
		}
		return nil
	})
}

// LongestGap returns the longest time that any client waited between two acknowledgments.
func (l *Load) LongestGap() (gap time.Duration) {
	for _, p := range l.Progress() {
		gap = max(gap, p.LongestGap)
	}
	return gap
}

// Verify reads all keys through addr, and fails the test if a write was lost or duplicated.
func (l *Load) Verify(addr string) {
	l.tb.Helper()
	Must(l.tb, l.Check(Getter(l.tb, addr)))
}

// Getter returns a function for ledger.Check that reads keys through addr.
func Getter(tb testing.TB, addr string) func([]string) []resp.Reply {
	return func(keys []string) []resp.Reply { return Do(tb, addr, append([]string{"MGET"}, keys...)...).Array }
}

// WantNoFailures requires that clients have seen no errors since the last check, except for the allowed ones.
func (l *Load) WantNoFailures(allowed ...error) {
	l.tb.Helper()
	failures := slices.DeleteFunc(l.TakeFailures(), func(err error) bool {
		return slices.ContainsFunc(allowed, func(target error) bool { return errors.Is(err, target) })
	})
	if len(failures) > 0 {
		l.tb.Errorf("clients saw %d errors, first: %.1000v", len(failures), failures[:min(len(failures), 5)])
	}
}

// VerifyRolling stops the load after a rolling restart. No write may be lost, and the only permitted failure is one closed
// connection per client and restart.
func (l *Load) VerifyRolling(addr string, restarts int) {
	l.tb.Helper()
	l.Stop()
	for i, p := range l.Progress() {
		if p.Disconnects > restarts {
			l.tb.Errorf("client %d: %d connections were closed by %d restarts", i, p.Disconnects, restarts)
		}
	}
	l.WantNoFailures(ledger.ErrDisconnected)
	l.Verify(addr)
}
