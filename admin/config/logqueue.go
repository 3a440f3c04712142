package config

import (
	"bytes"
	"io"
	"sync/atomic"
	"time"
)

const (
	logTimeout = 250 * time.Millisecond // how long a caller waits for its line to be written
	logBacklog = 4096                   // lines kept while the output is stalled
)

// LogQueue keeps a stalled log disk or pipe from blocking the node, which could delay a failover. Writes are synchronous while the
// output keeps up. Otherwise lines are queued, and dropped once the queue is full.
type LogQueue struct {
	lines   chan logLine
	pending atomic.Int64
}

type logLine struct {
	text    []byte
	written chan struct{}
}

// NewLogQueue starts a queue that lasts as long as the process: a stalled write cannot be cancelled.
func NewLogQueue(out io.Writer) *LogQueue {
	q := &LogQueue{lines: make(chan logLine, logBacklog)}
	go func() {
		for line := range q.lines {
			_, _ = out.Write(line.text) // a log error cannot be reported anywhere
			q.pending.Add(-1)
			close(line.written)
		}
	}()
	return q
}

// Write implements io.Writer.
func (q *LogQueue) Write(text []byte) (int, error) {
	position := q.pending.Add(1)
	if position > logBacklog {
		q.pending.Add(-1)
		return 0, io.ErrShortWrite
	}
	line := logLine{bytes.Clone(text), make(chan struct{})}
	q.lines <- line
	if position == 1 {
		select {
		case <-line.written:
		case <-time.After(logTimeout):
		}
	}
	return len(text), nil
}
