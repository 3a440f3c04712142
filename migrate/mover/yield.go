package mover

import (
	"context"
	"time"

	"codis/migrate/internal/catchup"
)

// yield is how a mover gives way to the servers' other clients: while either server is late with an answer, so that they
// wait, too, it rests between the keys.
type yield struct {
	last time.Time // when the servers were asked
	rest time.Duration
}

const (
	// askEvery is how often the servers are asked.
	askEvery = 5 * time.Millisecond
	// late is an answer that takes longer.
	late = 5 * time.Millisecond
	// longestRest keeps a move going at a server that is always late.
	longestRest = 50 * time.Millisecond
)

// giveWay is called between some keys and the next ones. It does not rest while clients wait for the end.
func (m *Mover) giveWay(ctx context.Context) error {
	y := &m.yield
	if m.held || time.Since(y.last) < askEvery {
		return nil
	}
	for _, c := range m.pings {
		began := time.Now()
		if _, err := c.One(ctx, "PING"); err != nil {
			return err
		}
		y.answered(time.Since(began))
	}
	err := catchup.Sleep(ctx, y.rest)
	y.last = time.Now()
	return err
}

// answered makes the rests longer after a late answer, and shorter after others.
func (y *yield) answered(took time.Duration) {
	if took > late {
		y.rest = min(2*y.rest+time.Millisecond, longestRest)
	} else {
		y.rest = y.rest * 3 / 4
	}
}
