package raftstore

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// raftLogger writes Raft's log lines to slog. Raft's informational lines do not help
// a person who runs a proxy, so they become debug lines. This package itself logs
// the events that matter.
type raftLogger struct {
	hclog.Logger // a null logger, for the methods that Raft does not call
	out          *slog.Logger
	// quiet says when all lines become debug lines: before the node is a member,
	// because Raft complains that it has no peers, and while Raft stops, because it
	// complains about its connections.
	quiet func() bool
	seen  *repeats
}

// repeats remembers which lines were written lately: Raft repeats its complaints
// about a peer that is away many times a second.
type repeats struct {
	mu   sync.Mutex
	last map[string]time.Time // guarded by mu
}

const (
	repeatAfter = 30 * time.Second
	maxRepeats  = 256
)

// fresh says whether a line has not been written for a while.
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

// newQuietRaftLogger is for work on a directory while its node does not run.
func newQuietRaftLogger(log *slog.Logger) hclog.Logger {
	return &raftLogger{Logger: hclog.NewNullLogger(), out: log, seen: &repeats{last: map[string]time.Time{}}, quiet: func() bool { return true }}
}

// loweredLevels lowers the level of lines that matter less than Raft assumes. They are
// about what happens whenever a node joins or leadership is handed over, or about a
// peer that is away, which is not an error of this node.
var loweredLevels = map[string]slog.Level{
	"appendEntries rejected, sending older logs":   slog.LevelDebug,
	"peer has newer term, stopping replication":    slog.LevelDebug,
	"failed to commit logs":                        slog.LevelDebug, // logStore tells
	"heartbeat timeout reached, starting election": slog.LevelDebug, // "there is no leader" was said
	"skipping application of old log":              slog.LevelDebug, // earlyLog keeps no commit index, so each start has this
	"failed to contact":                            slog.LevelDebug, // failed heartbeats say more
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
		severity = slog.LevelDebug // a node that joins gets a snapshot for the entries that are gone
	}
	if severity > slog.LevelDebug {
		// The first argument is the peer that a line is about, if it is about one.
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
