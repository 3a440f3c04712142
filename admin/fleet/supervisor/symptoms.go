package supervisor

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"codis/admin/internal/aof"
	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/raftstore/topology"
)

const (
	// filesInterval is how often a running server's AOF is checked.
	filesInterval = 2 * time.Second
	// logWindow is how long a line of the log counts as recent.
	logWindow = 2 * time.Minute
	// maxLogRead is the most that one check reads of a log.
	maxLogRead = 64 << 10
)

// symptoms holds what a node knows about a server beyond its INFO.
type symptoms struct {
	// crashes has the times of the recent unexpected exits, and crash describes the last one.
	crashes []time.Time
	crash   string
	// oomKills is the count of the node's cgroup when the server started.
	oomKills int64
	// logRead is the number of bytes that have been read of the log.
	logRead                             int64
	diskError, saveError, overflow, bug logLine
	// checked is the time of the last check of the AOF. missing counts the consecutive ones that found a file missing.
	checked, deleted time.Time
	missing          int
}

type logLine struct {
	text string
	at   time.Time
}

func (l logLine) within(d time.Duration) string {
	if time.Since(l.at) > d {
		return ""
	}
	return l.text
}

// reported returns the symptoms that are recent.
func (s *symptoms) reported() probe.Reported {
	s.crashes = slices.DeleteFunc(s.crashes, func(at time.Time) bool { return time.Since(at) > probe.CrashWindow })
	r := probe.Reported{Crashes: len(s.crashes), AOFDeleted: time.Since(s.deleted) < probe.CrashWindow,
		DiskError: s.diskError.within(logWindow), SaveError: s.saveError.text, Overflow: s.overflow.within(probe.CrashWindow+logWindow) != ""}
	if r.Crashes > 0 {
		r.Crash = s.crash
	}
	return r
}

// readLog notes the warnings that a server has logged since the last call. The first call reads only the end of the log, and does not
// know its age.
func (s *symptoms) readLog(d directory, size int64) {
	from := s.logRead
	if s.logRead = size; size == from || s.checked.IsZero() {
		return
	} else if size < from { // it was rotated
		from = 0
	}
	f, err := os.Open(d.path(logFile))
	if err != nil {
		return
	}
	defer f.Close()
	from = max(from, size-maxLogRead)
	text, _ := io.ReadAll(io.NewSectionReader(f, from, size-from))
	for line := range strings.Lines(string(text)) {
		_, warning, _ := strings.Cut(line, " # ")
		has := func(parts ...string) bool {
			return slices.ContainsFunc(parts, func(part string) bool { return strings.Contains(warning, part) })
		}
		switch found := (logLine{lastLines([]byte(strings.TrimSpace(warning))), time.Now()}); {
		case has("overcoming of output buffer limits") && has("flags=S", "flags=C"): // the line includes a client's name, so only its existence is reported
			s.overflow = found
		case has("Error writing to the AOF", "Short write while writing", "Fail to fsync the AOF", "Can't persist AOF", "Can't recover from AOF"):
			s.diskError = found
		case has("in background: fork", "Write error", "Error writing AOF", "Failed opening", "Can't open", "AOF rewrite terminated by signal"):
			s.saveError = found
		case has("Out Of Memory allocating", "crashed by signal", "Guru Meditation", "==> "):
			if s.bug.within(time.Second) == "" { // the first line names the cause
				s.bug = found
			}
		}
	}
}

// noteCrash records an unexpected exit. status is empty for an adopted process.
func (s *symptoms) noteCrash(status string) {
	s.crashes = append(s.crashes, time.Now())
	switch cause := s.bug.within(5*time.Second) + s.diskError.within(5*time.Second); {
	case oomKills() > s.oomKills:
		s.crash = "the kernel killed it for lack of memory in its container or machine"
	case cause != "":
		s.crash = "it logged: " + cause
	case strings.HasSuffix(status, syscall.SIGKILL.String()):
		s.crash = "it got SIGKILL, from a person, a program, or the kernel for lack of memory"
	case status != "":
		s.crash = "it ended with " + status
	default:
		s.crash = "it logged no reason"
	}
}

// checkFiles makes a running server write a new AOF if a file of the current one has been deleted. It would otherwise keep appending to
// a file that no restart can find.
func (v *server) checkFiles(ctx context.Context, s *topology.State, m topology.ManagedServer) {
	if time.Since(v.signs.checked) < filesInterval {
		return
	}
	v.signs.checked = time.Now()
	absent := func(name string) bool { _, err := os.Stat(v.dir.path(name)); return errors.Is(err, os.ErrNotExist) }
	if names, _ := aof.Files(string(v.dir)); v.RunID == "" || !v.dir.lacksData() && !slices.ContainsFunc(names, absent) {
		v.signs.missing = 0
		return
	}
	if v.signs.missing++; v.signs.missing < 2 { // a rewrite may have just replaced the files
		return
	}
	if v.signs.deleted = time.Now(); v.signs.missing == 2 {
		v.log.Error("files of a running server's AOF were deleted; rewriting it")
	}
	_ = v.send(ctx, s, m, "BGREWRITEAOF") // it fails while one is running, and the next check retries
}

// endScript ends a script that blocks a replaced master, which could otherwise never become a replica. If the script has written, only
// an exit ends it. The writes before it are in the AOF.
func (v *server) endScript(ctx context.Context, s *topology.State, m topology.ManagedServer) {
	g := s.Groups[m.Group]
	if g.Master == m.Addr || !slices.ContainsFunc(g.Forks, func(f topology.Fork) bool { return f.Addr == m.Addr }) ||
		!errors.Is(v.send(ctx, s, m, "PING"), redis.ErrBusy) {
		return
	}
	if v.send(ctx, s, m, "SCRIPT", "KILL") == nil || v.send(ctx, s, m, "FUNCTION", "KILL") == nil || !errors.Is(v.send(ctx, s, m, "PING"), redis.ErrBusy) {
		return
	}
	v.log.Warn("restarting a replaced master, because a script that has written blocks it")
	v.stopping = true
	_ = v.send(ctx, s, m, "SHUTDOWN", "NOSAVE") // success closes the connection
}

// send runs a command on the server.
func (v *server) send(ctx context.Context, s *topology.State, m topology.ManagedServer, args ...string) error {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	c, err := redis.Dial(ctx, Target(s, m))
	if err != nil {
		return err
	}
	defer c.Close()
	if _, err = c.Do(ctx, args...); err != nil {
		return fmt.Errorf("%s: %w", args[0], redis.Explain(m.Addr, err))
	}
	return nil
}
