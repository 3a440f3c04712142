package main

import (
	"context"
	"strings"
	"time"

	"codis/router/resp"
)

const (
	largeValue = 1 << 20
	// streamPause is the interval between reads of the large value. It is fixed, because the fastest target would otherwise get the
	// heaviest background load.
	streamPause = 5 * time.Millisecond
)

// stream repeatedly reads a 1 MB value over one connection until end is called. end returns the first error.
func stream(ctx context.Context, addr string) (end func() error, err error) {
	c, err := resp.Dial(ctx, resp.ClientOptions{Addr: addr, Timeout: 10 * time.Second})
	if err != nil {
		return nil, err
	}
	if _, err := c.Do(ctx, "SET", "stream", strings.Repeat("x", largeValue)); err != nil {
		_ = c.Close()
		return nil, err
	}
	stop, ended := make(chan struct{}), make(chan error, 1)
	go func() {
		defer c.Close()
		ticks := time.NewTicker(streamPause)
		defer ticks.Stop()
		for {
			select {
			case <-stop:
				ended <- nil
				return
			case <-ticks.C:
			}
			if _, err := c.Do(ctx, "GET", "stream"); err != nil {
				ended <- err
				return
			}
		}
	}()
	return func() error {
		close(stop)
		return <-ended
	}, nil
}
