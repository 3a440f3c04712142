package backup

import (
	"context"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"codis/raftstore/period"
	"codis/router/bytesize"
)

func (c Config) reportf(format string, args ...any) {
	if c.Report != nil {
		c.Report(fmt.Sprintf(format, args...))
	}
}

// step runs work, and reports its progress periodically if it takes more than two seconds.
func (c Config) step(name string, work func(*meter) error) error {
	var m meter
	done, start := make(chan error), time.Now()
	go func() { done <- work(&m) }()
	backoff := period.Backoff{Min: 2 * time.Second, Max: 10 * time.Second}
	for {
		select {
		case err := <-done:
			return err
		case <-time.After(backoff.Next()):
		}
		amount := ""
		if total := m.total.Load(); total > 0 {
			amount = fmt.Sprintf(": %s of %s", bytesize.Format(m.done.Load()), bytesize.Format(total))
		} else if planned := m.planned.Load(); planned > 0 {
			amount = fmt.Sprintf(": %d of %d keys", m.keys.Load(), planned)
		} else if keys := m.keys.Load(); keys > 0 {
			amount = fmt.Sprintf(": %d keys", keys)
		}
		c.reportf("%s%s (%v)", name, amount, time.Since(start).Round(time.Second))
	}
}

// meter counts the bytes of a step, or its keys.
type meter struct {
	done, total   atomic.Int64
	keys, planned atomic.Int64
}

// reader returns the next size bytes of r. It counts them, and fails once ctx is cancelled.
func (m *meter) reader(ctx context.Context, r io.Reader, size int64) io.Reader {
	m.total.Add(size)
	return io.LimitReader(readFunc(func(p []byte) (int, error) {
		if ctx.Err() != nil {
			return 0, context.Cause(ctx)
		}
		n, err := r.Read(p)
		m.done.Add(int64(n))
		return n, err
	}), size)
}

type readFunc func([]byte) (int, error)

func (f readFunc) Read(p []byte) (int, error) { return f(p) }
