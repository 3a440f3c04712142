package resptest

import (
	"context"
	"log/slog"
	"strings"
	"sync"
)

// Log is a slog.Handler that stores each record as a line that starts with its level.
type Log struct {
	slog.Handler
	mu    sync.Mutex // guards lines
	lines []string
}

// NewLog returns an empty Log.
func NewLog() *Log { return &Log{Handler: slog.DiscardHandler} }

func (r *Log) Enabled(context.Context, slog.Level) bool { return true }

func (r *Log) Handle(_ context.Context, record slog.Record) error {
	line := record.Level.String() + " " + record.Message
	record.Attrs(func(a slog.Attr) bool { line += " " + a.String(); return true })
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lines = append(r.lines, line)
	return nil
}

func (r *Log) WithAttrs([]slog.Attr) slog.Handler { return r }

// Level returns the level of the first line that contains text, or "".
func (r *Log) Level(text string) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, line := range r.lines {
		if strings.Contains(line, text) {
			level, _, _ := strings.Cut(line, " ")
			return level
		}
	}
	return ""
}
