package raftstore

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// raftLogger adapts Raft's logging to slog. It demotes informational messages to debug level, because this package logs the events
// that matter to operators.
type raftLogger struct {
	hclog.Logger // a null logger, for the methods that Raft does not call
	out          *slog.Logger
	// quiet reports whether to demote all messages to debug level. Raft logs spurious errors before the node has joined and during
	// shutdown.
	quiet func() bool
	seen  *repeats
}

// repeats rate-limits log messages. Raft reports an unreachable peer many times per second.
type repeats struct {
	mu   sync.Mutex
	last map[string]time.Time // guarded by mu
}

const (
	repeatAfter = 30 * time.Second
	maxRepeats  = 256
)

// fresh reports whether line has not been logged within repeatAfter, and records it if so.
func (r *repeats) fresh(line string, now time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if last, ok := r.last[line]; ok && now.Sub(last) < repeatAfter {
		return false
	}
	if len(r.last) >= maxRepeats {
		clear(r.last)
	}
	r.last[line] = now
	return true
}

// newQuietRaftLogger returns a debug-only logger for offline operations on a directory.
func newQuietRaftLogger(log *slog.Logger) hclog.Logger {
	return &raftLogger{Logger: hclog.NewNullLogger(), out: log, seen: &repeats{last: map[string]time.Time{}}, quiet: func() bool { return true }}
}

// loweredLevels demotes messages that are routine during joins and leadership transfers, or that concern an unreachable peer rather
// than this node.
var loweredLevels = map[string]slog.Level{
	"appendEntries rejected, sending older logs":   slog.LevelDebug,
	"peer has newer term, stopping replication":    slog.LevelDebug,
	"failed to commit logs":                        slog.LevelDebug, // logStore logs the cause
	"heartbeat timeout reached, starting election": slog.LevelDebug, // redundant with our own "there is no leader" message
	"skipping application of old log":              slog.LevelDebug, // logged at each start, because earlyLog keeps no commit index
	"failed to contact":                            slog.LevelDebug, // redundant with the heartbeat failure messages
	"failed to heartbeat to":                       slog.LevelWarn,
	"failed to appendEntries to":                   slog.LevelWarn,
	"failed to make requestVote RPC":               slog.LevelWarn,
	"failed to make requestPreVote RPC":            slog.LevelWarn,
	"failed to pipeline appendEntries":             slog.LevelWarn,
}

func (l *raftLogger) levelOf(level hclog.Level) slog.Level {
	switch {
	case l.quiet():
		return slog.LevelDebug
	case level == hclog.Warn:
		return slog.LevelWarn
	case level == hclog.Error:
		return slog.LevelError
	}
	return slog.LevelDebug
}

func (l *raftLogger) Log(level hclog.Level, msg string, args ...any) {
	severity := l.levelOf(level)
	if less, ok := loweredLevels[msg]; ok {
		severity = min(severity, less)
	}
	if slices.Contains(args, any(raft.ErrLogNotFound)) {
		severity = slog.LevelDebug // a joining node gets a snapshot instead of compacted entries
	}
	if slices.ContainsFunc(args, func(arg any) bool { err, _ := arg.(error); return errors.Is(err, net.ErrClosed) }) {
		severity = slog.LevelDebug // this node has closed the connection itself, such as to retire a secret
	}
	if severity > slog.LevelDebug {
		// Rate-limit per peer, which is the first attribute if there is one.
		line := msg
		if len(args) >= 2 {
			line = fmt.Sprint(msg, args[1])
		}
		if !l.seen.fresh(line, time.Now()) {
			severity = slog.LevelDebug
		}
	}
	l.out.Log(context.Background(), severity, "raft: "+msg, args...)
}

func (l *raftLogger) Debug(msg string, args ...any) { l.Log(hclog.Debug, msg, args...) }
func (l *raftLogger) Info(msg string, args ...any)  { l.Log(hclog.Info, msg, args...) }
func (l *raftLogger) Warn(msg string, args ...any)  { l.Log(hclog.Warn, msg, args...) }
func (l *raftLogger) Error(msg string, args ...any) { l.Log(hclog.Error, msg, args...) }
func (l *raftLogger) Named(string) hclog.Logger     { return l }

func (l *raftLogger) With(args ...any) hclog.Logger {
	return &raftLogger{Logger: l.Logger, out: l.out.With(args...), quiet: l.quiet, seen: l.seen}
}
