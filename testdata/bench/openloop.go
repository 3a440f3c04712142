package main

import (
	"context"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"codis/testdata/lab"
)

const (
	// requestDeadline is the time after its scheduled start at which a request counts as failed.
	requestDeadline = 10 * time.Second
	retryInterval   = 20 * time.Millisecond
	// maxRetrying is the maximum number of requests that retry concurrently. The others queue, so that the backlog of an outage does
	// not take the CPU from the servers.
	maxRetrying = 32
)

// openLoop starts requests on a fixed schedule, whether or not earlier ones have finished.
type openLoop struct {
	// rate is in requests per second.
	rate  int
	sleep func(time.Duration) error
	// attempt tries request i once. It is called concurrently.
	attempt func(ctx context.Context, i int) error
}

// loopResult holds the measurements of an openLoop.
type loopResult struct {
	// latencies holds the time from each request's scheduled start to its success or final failure.
	latencies []time.Duration
	// lags holds the part of each latency that passed before the first attempt, which is the generator's own error.
	lags            []time.Duration
	retried, failed int
}

// run schedules requests while more, which gets the next request's offset in the schedule, returns true. It then waits for all of them.
func (o openLoop) run(ctx context.Context, more func(offset time.Duration) bool) (r loopResult, err error) {
	var mu sync.Mutex
	var requests sync.WaitGroup
	retrying := make(chan struct{}, maxRetrying)
	start := time.Now()
	for i := 0; ctx.Err() == nil; i++ {
		offset := time.Duration(i) * time.Second / time.Duration(o.rate)
		due := start.Add(offset)
		if err = o.sleep(time.Until(due)); err != nil || !more(offset) {
			break
		}
		requests.Go(func() {
			ctx, cancel := context.WithDeadline(ctx, due.Add(requestDeadline))
			defer cancel()
			lag := time.Since(due)
			err := o.attempt(ctx, i)
			retried := err != nil
			if retried {
				retrying <- struct{}{}
				for err = o.attempt(ctx, i); err != nil && lab.Sleep(ctx, retryInterval); {
					err = o.attempt(ctx, i)
				}
				<-retrying
			}
			latency := time.Since(due)
			mu.Lock()
			defer mu.Unlock()
			r.latencies, r.lags = append(r.latencies, latency), append(r.lags, lag)
			if retried {
				r.retried++
			}
			if err != nil {
				r.failed++
			}
		})
	}
	requests.Wait()
	return r, err
}

// preciseTimer sleeps on a timerfd. In an idle process, time.Sleep can be a millisecond late, which is more than a request takes.
type preciseTimer struct {
	*os.File
	fd int
}

func newPreciseTimer() (preciseTimer, error) {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	return preciseTimer{os.NewFile(uintptr(fd), "timerfd"), fd}, err
}

func (t preciseTimer) sleep(d time.Duration) error {
	if d <= 0 {
		return nil
	}
	if err := unix.TimerfdSettime(t.fd, 0, &unix.ItimerSpec{Value: unix.NsecToTimespec(int64(d))}, nil); err != nil {
		return err
	}
	var expirations [8]byte
	_, err := t.Read(expirations[:])
	return err
}
