package resptest

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"
)

// Log is a slog.Handler that stores each record as a line that starts with its level.
type Log struct {
	slog.Handler
	level slog.Level
	mu    sync.Mutex // guards lines
	lines []string
}

// NewLog returns an empty Log that ignores records below level.
func NewLog(level slog.Level) *Log { return &Log{Handler: slog.DiscardHandler, level: level} }

func (r *Log) Enabled(_ context.Context, level slog.Level) bool { return level >= r.level }

func (r *Log) Handle(_ context.Context, record slog.Record) error {
	line := record.Level.String() + " " + record.Message
	record.Attrs(func(a slog.Attr) bool { line += " " + a.String(); return true })
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lines = append(r.lines, line)
	return nil
}

func (r *Log) WithAttrs([]slog.Attr) slog.Handler { return r }

// Lines returns the lines that contain text.
func (r *Log) Lines(text string) []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(r.lines), func(line string) bool { return !strings.Contains(line, text) })
}

// Count returns the number of lines that contain text.
func (r *Log) Count(text string) int { return len(r.Lines(text)) }

// Level returns the level of the first line that contains text, or "".
func (r *Log) Level(text string) (level string) {
	if lines := r.Lines(text); len(lines) > 0 {
		level, _, _ = strings.Cut(lines[0], " ")
	}
	return level
}
