package router

import (
	"context"
	"errors"
	"maps"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"codis/router/affinity"
	"codis/router/internal/routing"
	"codis/router/resp"
)

// Unlike a script, a Redis function cannot be wrapped in a probe, because its library has state. It is observed with MONITOR
// instead, which makes the server format every argument of every command. Only calls that are expected to be quick are therefore
// sampled.
const (
	// monitorDelay limits how long a call waits for MONITOR to start. monitorTimeout limits how long MONITOR runs.
	monitorDelay   = 250 * time.Millisecond
	monitorTimeout = 2 * time.Second
	// monitorGrace is how long a heavy call waits for other monitors before it aborts them.
	monitorGrace = 20 * time.Millisecond
	// monitorCloseDelay is the time allowed for a server to notice that a monitor was aborted.
	monitorCloseDelay = 2 * time.Millisecond
	// quickCall is the maximum round trip of a call that is safe to monitor. After a call slower than slowCall, the function is not
	// sampled for slowBackoff.
	quickCall   = int64(5 * time.Millisecond)
	slowCall    = int64(250 * time.Millisecond)
	slowBackoff = int64(time.Minute)
	// maxMonitoredBytes bounds the arguments of a sampled call.
	maxMonitoredBytes = 1 << 20
	maxMonitoredCalls = 32
)

var luaLoop = regexp.MustCompile(`\b(for|while|repeat)\b`)

// functionMonitors tracks a node's active MONITOR connections. It is safe for concurrent use.
type functionMonitors struct {
	active atomic.Int32

	mu sync.Mutex
	// cancels holds each monitor's abort function, keyed by a channel that is closed when the monitor has stopped.
	cancels map[chan struct{}]context.CancelFunc
}

// add registers a monitor until remove is called.
func (m *functionMonitors) add(cancel context.CancelFunc) (remove func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.cancels == nil {
		m.cancels = map[chan struct{}]context.CancelFunc{}
	}
	stopped := make(chan struct{})
	m.cancels[stopped] = cancel
	m.active.Add(1)
	return func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(m.cancels, stopped)
		m.active.Add(-1)
		close(stopped)
	}
}

// wait returns when the current monitors have stopped. It aborts those that are still running after monitorGrace.
func (m *functionMonitors) wait() {
	m.mu.Lock()
	cancels := maps.Clone(m.cancels)
	m.mu.Unlock()
	for stopped, cancel := range cancels {
		abort := time.AfterFunc(monitorGrace, cancel)
		<-stopped
		abort.Stop()
	}
}

// clearOfMonitors reports whether a script call may be sent now. A potentially expensive call first waits for the node's MONITOR
// connections to close, because MONITOR would slow it down.
func (sa *scriptSampler) clearOfMonitors(s *session, r *affinity.Request, schedule *sampleSchedule) bool {
	l := sa.l
	if l.r.functionMonitors.active.Load() == 0 {
		return true
	}
	sa.isConfined(r, schedule) // sets schedule.loops
	name := r.Script().Name
	heavy := schedule.loops || sa.textOf(r) == nil && callSize(r) > schedule.quickBytes
	if !heavy || s.hasDone("unmonitored "+name) || s.hasDone("monitor "+name) {
		return true
	}
	resume := s.awaitStep("unmonitored " + name)
	l.r.spawn(func(context.Context) {
		l.r.functionMonitors.wait()
		l.post(resume)
	})
	return false
}

// callSize returns 1 plus the length of a call's arguments, without its keys.
func callSize(r *affinity.Request) int {
	size := 1
	for _, arg := range r.Args[min(3+len(r.Keys), len(r.Args)):] {
		size += len(arg)
	}
	return size
}

// monitor samples FCALL if the call is expected to be quick: an earlier call with arguments of this size was quick, or the library
// has no loop.
func (sa *scriptSampler) monitor(s *session, srv *server, r *affinity.Request, schedule *sampleSchedule) (_ *rewrite, ready bool) {
	l, script, size := sa.l, r.Script(), callSize(r)
	if step := "monitor " + script.Name; size <= maxMonitoredBytes && schedule.quickBytes >= 0 && !s.hasDone(step) {
		resume, name, quick := s.awaitStep(step), string(r.Args[1]), size <= schedule.quickBytes
		finish := sa.finisher(s, r)
		l.r.spawn(func(ctx context.Context) {
			waiting, start := context.WithTimeout(ctx, monitorDelay)
			defer start()
			var resumed sync.WaitGroup
			resumed.Go(func() { <-waiting.Done(); l.post(resume) })
			defer resumed.Wait()
			err := l.r.monitorFunction(ctx, srv.Target, name, quick, start, func(run *affinity.ScriptRun, complete bool) {
				l.post(func() { finish(run, complete) })
			})
			if refusal := new(*resp.ServerError); errors.As(err, refusal) {
				l.post(func() {
					l.warn("cannot check which keys functions access; allow MONITOR on the server, or set script-keys allow", "error", err)
					schedule.next = l.now + slowBackoff
				})
			}
			start()
		})
		return nil, false
	}
	sa.pay(schedule)
	sent := l.now
	return &rewrite{finish: func(reply []byte) []byte {
		if wasRejected(reply) {
			return reply
		}
		l.r.affinities.Ran(script, false)
		switch took := l.now - sent; {
		case took >= slowCall:
			schedule.quickBytes, schedule.next = -1, l.now+slowBackoff
		case took <= quickCall:
			schedule.quickBytes = max(schedule.quickBytes, size)
		default:
			schedule.quickBytes = 0
		}
		return reply
	}}, true
}

// monitorFunction monitors a server until it has run a function, and passes its keys to finish. It calls start once
// MONITOR is active.
func (r *Router) monitorFunction(ctx context.Context, at routing.Target, name string, quick bool, start func(), finish func(*affinity.ScriptRun, bool)) error {
	ctx, cancel := context.WithTimeout(ctx, monitorTimeout)
	defer cancel()
	client, err := r.dialTool(ctx, at, 0)
	if err != nil {
		return err
	}
	defer client.Close()
	if !quick {
		libraries, err := client.Do(ctx, "FUNCTION", "LIST", "WITHCODE")
		if err != nil || !slices.ContainsFunc(libraries.Array, func(library resp.Reply) bool { return isLoopFree(library, name) }) {
			return nil
		}
	}
	defer r.functionMonitors.add(cancel)()
	defer func() {
		if client.Close(); ctx.Err() != nil { // the server frees a closed connection only after its current batch of commands
			r.sleep(r.ctx, monitorCloseDelay)
		}
	}()
	if _, err := client.Do(ctx, "MONITOR"); err != nil {
		return err
	}
	start()
	var run *affinity.ScriptRun
	for reset, calls := false, 0; calls <= maxMonitoredCalls; {
		var reply resp.Reply
		if run != nil && !reset { // RESET stops MONITOR, and its reply follows the function's last command
			reset = true
			reply, err = client.Do(ctx, "RESET")
		} else {
			reply, err = client.Receive(ctx)
		}
		line, ok := affinity.ParseLine(reply.Text())
		if run != nil && (err != nil || line.Client != affinity.ScriptClient) {
			finish(run, err == nil)
			run = nil
		}
		if err != nil || !ok { // the reply to RESET
			return nil
		}
		switch request := affinity.Parse(r.commands.Catalog(), line.DB, line.Args); {
		case request == nil:
		case run != nil:
			run.Access(request)
		case request.Cmd.RunsScript() && string(line.Args[1]) == name:
			run = affinity.NewScriptRun(r.table.Load().Placement, request)
			calls++
		}
	}
	return nil
}

// isLoopFree reports whether a library from FUNCTION LIST WITHCODE defines the given function and contains no loop.
func isLoopFree(library resp.Reply, function string) bool {
	const functionsAt, codeAt = 5, 7
	return len(library.Array) > codeAt && !luaLoop.Match(library.Array[codeAt].Str) &&
		slices.ContainsFunc(library.Array[functionsAt].Array, func(f resp.Reply) bool { return len(f.Array) > 1 && f.Array[1].Text() == function })
}
