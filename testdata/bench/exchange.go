package main

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"codis/router/resp"
	"codis/testdata/lab"
)

// exchange is a workload that redis-benchmark cannot generate, such as one in which several connections cooperate. begin opens the
// connections of one client and returns its step, which runs one operation and returns the latency.
type exchange struct {
	clients int
	begin   func(ctx context.Context, dial dialer, client int) (step, error)
}

type (
	dialer func() (*resp.Client, error)
	step   func() (time.Duration, error)
)

func timed(f func() error) (time.Duration, error) {
	start := time.Now()
	err := f()
	return time.Since(start), err
}

// transaction sends MULTI, five commands and EXEC in one write, as most client libraries do.
func transaction(ctx context.Context, dial dialer, client int) (step, error) {
	c, err := dial()
	key := fmt.Sprintf("{tx%d}", client)
	cmds := [][]string{{"MULTI"}, {"SET", key, "1"}, {"INCR", key}, {"GET", key}, {"HSET", key + "h", "f", "v"}, {"EXPIRE", key, "100"}, {"EXEC"}}
	return func() (time.Duration, error) {
		return timed(func() error {
			replies, err := c.Pipeline(ctx, cmds...)
			if err == nil && len(replies[6].Array) != 5 {
				err = fmt.Errorf("EXEC returned %v", replies[6])
			}
			return err
		})
	}, err
}

// blockDelay is the time that a client gets to block in BRPOP before an element is pushed.
const blockDelay = 2 * time.Millisecond

// wake measures the time from LPUSH until a client blocked in BRPOP receives the element.
func wake(ctx context.Context, dial dialer, client int) (step, error) {
	worker, err := dial()
	if err != nil {
		return nil, err
	}
	producer, err := dial()
	key := fmt.Sprint("queue", client)
	return func() (time.Duration, error) {
		got := make(chan error, 1)
		go func() {
			_, err := worker.Do(ctx, "BRPOP", key, "0")
			got <- err
		}()
		time.Sleep(blockDelay) // the server does not signal that the client is blocked
		return timed(func() error {
			if _, err := producer.Do(ctx, "LPUSH", key, "x"); err != nil {
				return err
			}
			return <-got
		})
	}, err
}

const subscribers = 100

// publish measures the time from PUBLISH until all subscribers have received the message.
func publish(ctx context.Context, dial dialer, _ int) (step, error) {
	publisher, err := dial()
	if err != nil {
		return nil, err
	}
	all := make([]*resp.Client, subscribers)
	for i := range all {
		if all[i], err = dial(); err != nil {
			return nil, err
		}
		if _, err := all[i].Do(ctx, "SUBSCRIBE", "news"); err != nil {
			return nil, err
		}
	}
	return func() (time.Duration, error) {
		return timed(func() error {
			if _, err := publisher.Do(ctx, "PUBLISH", "news", "hello"); err != nil {
				return err
			}
			for _, c := range all {
				if _, err := c.Receive(ctx); err != nil {
					return err
				}
			}
			return nil
		})
	}, nil
}

// run executes a total of n steps, concurrently on all clients.
func (x *exchange) run(ctx context.Context, addr string, n int) (s sample, err error) {
	var clients []*resp.Client
	defer func() {
		for _, c := range clients {
			_ = c.Close()
		}
	}()
	dial := func() (*resp.Client, error) {
		c, err := resp.Dial(ctx, resp.ClientOptions{Addr: addr, Timeout: 10 * time.Second})
		if err == nil {
			clients = append(clients, c)
		}
		return c, err
	}
	steps := make([]step, x.clients)
	for i := range steps {
		if steps[i], err = x.begin(ctx, dial, i); err != nil {
			return s, err
		}
	}
	var left atomic.Int64
	left.Store(int64(n))
	took, errs := make([][]time.Duration, len(steps)), make([]error, len(steps))
	start := time.Now()
	var wg sync.WaitGroup
	for i, next := range steps {
		wg.Go(func() {
			for left.Add(-1) >= 0 && errs[i] == nil {
				var d time.Duration
				d, errs[i] = next()
				took[i] = append(took[i], d)
			}
		})
	}
	wg.Wait()
	s.ops = float64(n) / time.Since(start).Seconds()
	var all []time.Duration
	for i := range steps {
		if errs[i] != nil {
			return s, errs[i]
		}
		all = append(all, took[i]...)
	}
	s.p50, s.p99 = milliseconds(lab.Percentile(all, 0.5)), milliseconds(lab.Percentile(all, 0.99))
	return s, nil
}

func milliseconds(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }
