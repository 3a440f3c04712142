package mover

import (
	"context"
	"time"

	"codis/raftstore/period"
)

// backoff protects the servers' other clients. While either server is slow to reply to PING, the mover sleeps between pages.
type backoff struct {
	last  time.Time // time of the last PING
	delay time.Duration
}

const (
	// pingEvery is the interval between latency checks.
	pingEvery = 5 * time.Millisecond
	// slowReply is the latency above which a server counts as saturated.
	slowReply = 5 * time.Millisecond
	// maxDelay bounds the sleep, so that a migration progresses even if a server is always slow.
	maxDelay = 50 * time.Millisecond
)

// backOff is called between pages, and sleeps if a server is saturated. It does nothing while requests are paused.
func (m *Mover) backOff(ctx context.Context) error {
	y := &m.backoff
	if m.held || time.Since(y.last) < pingEvery {
		return nil
	}
	for _, c := range m.pings {
		began := time.Now()
		if _, err := c.One(ctx, "PING"); err != nil {
			return err
		}
		y.observe(time.Since(began))
	}
	err := period.Sleep(ctx, y.delay)
	y.last = time.Now()
	return err
}

// observe lengthens the delay after a slow reply, and shortens it after a fast one.
func (y *backoff) observe(took time.Duration) {
	if took > slowReply {
		y.delay = min(2*y.delay+time.Millisecond, maxDelay)
	} else {
		y.delay = y.delay * 3 / 4
	}
}
