package router

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"codis/router/command"
	"codis/router/internal/analysis"
	"codis/router/internal/routing"
	"codis/router/internal/scripts"
	"codis/router/resp"
)

// FCALL names its code without identifying the version, so nodes announce every change to each other before they send it (COMMANDS N9).

const (
	// functionsLifetime is how long a server's functions are cached. It bounds the effect of a change that bypasses the nodes.
	functionsLifetime = int64(time.Second)
	// announceTimeout is how long a change waits for a node that neither confirms it nor loses its lease.
	announceTimeout = 10 * time.Second
	// busyAnswer means that a node still has earlier calls in flight.
	busyAnswer = "BUSY"

	unannouncedText = "-TRYAGAIN the functions were not changed, because a node or server does not respond, see CODIS.INFO\r\n"
)

// knownFunction is a function of a server. Its library is analyzed on the first call.
type knownFunction struct {
	scripts.Function
	library *knownScript
	entry   *analysis.Entry
}

func (f *knownFunction) analyze(known *knownScripts) (*knownScript, *analysis.Entry) {
	if f.library == nil {
		f.library = known.get(append([]byte{libraryTag}, f.Library...), f.Library, scripts.NewLibrary)
		f.entry = f.library.Code.Entry(f.Name)
	}
	return f.library, f.entry
}

func findFunction(byName map[string]*knownFunction, name []byte) *knownFunction {
	if f := byName[string(name)]; f != nil {
		return f
	}
	return byName[string(bytes.ToLower(name))]
}

// serverFunctions is a loop's copy of a server's functions.
type serverFunctions struct {
	// byName is indexed by the name, also in lower case.
	byName map[string]*knownFunction
	// missing is the error for any other name. It is empty if the server refuses to list its functions.
	missing string
	// version is that of functionChanges when the list was requested, or 0 if a change was in progress.
	version uint64
	until   int64
	// fetch is the request in flight, or nil.
	fetch *functionsFetch
}

type functionsFetch struct {
	version uint64
	at      int64
	waiting []func()
}

// isCurrent reports whether the server still has these functions when it runs a call that is sent now. A replica applies a change later
// than its end is announced, and a node without a lease misses announcements.
func (f *serverFunctions) isCurrent(srv *server) bool {
	return f.version != 0 && f.version == srv.l.r.functionChanges.settled(srv.l.now) && srv.role != routing.RoleReplica && srv.l.leased()
}

// await reports whether the list is recent enough for a call. If not, it pauses the session.
func (f *serverFunctions) await(c *scriptCall) bool {
	l := c.g.l
	version, listed := l.r.functionChanges.settled(l.now), f.missing == "" || findFunction(f.byName, c.Args[1]) != nil
	if version != 0 && version == f.version && l.now < f.until && listed {
		return true
	}
	step := "FUNCTION LIST " + c.b.srv.Addr
	if c.s.hasDone(step) {
		return true
	}
	if c.s.pending > 0 && (version == 0 || !listed) { // one of them may load the function
		return c.s.awaitReplies()
	}
	if fetch := f.fetch; fetch == nil || fetch.version != version || (version == 0 || !listed) && fetch.at != l.now {
		fetch = &functionsFetch{version: version, at: l.now}
		f.fetch = fetch
		c.b.request(resp.AppendCommandStrings(nil, "FUNCTION", "LIST", "WITHCODE"), func(reply []byte) { f.fetched(c.b, fetch, reply) }).setup = true
	}
	f.fetch.waiting = append(f.fetch.waiting, c.s.awaitStep(step))
	return false
}

func (f *serverFunctions) fetched(b *backend, fetch *functionsFetch, reply []byte) {
	for _, resume := range fetch.waiting {
		resume()
	}
	if f.fetch == fetch {
		f.fetch = nil
	}
	if fetch.at+functionsLifetime < f.until { // another connection has returned a newer list
		return
	}
	f.byName, f.missing, f.version, f.until = map[string]*knownFunction{}, "", fetch.version, fetch.at+functionsLifetime
	switch {
	case isTransient(reply), b.state == backendClosed:
		f.missing = string(reply)
	case !resp.IsError(reply):
		f.missing, b.l.scriptGuard.functions = noFunctionText, f.byName
	}
	for _, one := range scripts.ParseFunctions(reply) {
		known := &knownFunction{Function: one}
		f.byName[one.Name], f.byName[strings.ToLower(one.Name)] = known, known
	}
}

// functionChanges holds the announced changes that may still reach a server.
type functionChanges struct {
	// count is the number of announcements, and until the time when the last open one expires.
	count atomic.Uint64
	until atomic.Int64

	mu   sync.Mutex
	open map[string]int64
}

// settled returns the version of the functions, or 0 while they may be changing.
func (c *functionChanges) settled(now int64) uint64 {
	if count := c.count.Load(); now >= c.until.Load() {
		return count + 1
	}
	return 0
}

// set opens a change until the given time, or closes it if that has passed.
func (c *functionChanges) set(id string, until, now int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.open == nil {
		c.open = map[string]int64{}
	}
	c.open[id] = until
	maps.DeleteFunc(c.open, func(_ string, until int64) bool { return until <= now })
	c.until.Store(slices.Max(slices.AppendSeq([]int64{0}, maps.Values(c.open))))
	c.count.Add(1)
}

// beginFunctionChange opens a change, and waits until the masters have answered the script calls that were sent before.
func (r *Router) beginFunctionChange(ctx context.Context, id string) []byte {
	limits, now := r.table.Load().Limits, r.cfg.Clock()
	r.functionChanges.set(id, now+int64(announceTimeout+limits.HoldDeadline+limits.BackendTimeout), now)
	var earlier map[markerToken]bool
	for {
		pending := map[markerToken]bool{}
		err := r.eachLoop(ctx, func(l *loop) {
			for t := range l.awaitedMarkers() {
				if earlier == nil || earlier[t] {
					pending[t] = true
				}
			}
		})
		if err == nil && len(pending) == 0 {
			return nil
		}
		if err != nil || !r.sleep(ctx, time.Millisecond) {
			return []byte(busyAnswer)
		}
		earlier = pending
	}
}

// changesFunctions reports whether a command can replace or delete a function.
func changesFunctions(cmd *command.Command, args [][]byte) bool {
	return strings.HasPrefix(cmd.Name, "function|") && (cmd.Name != "function|load" || len(args) > 3)
}

// changeID identifies the request that a session is dispatching.
func changeID(s *session) string { return fmt.Sprint(s.l.r.token, " ", s.id, " ", s.used.Requests) }

// announceChange returns ready once all nodes with a lease expect a change of the functions. Otherwise the caller must stop and return
// taken as its result.
func (g *scriptGuard) announceChange(s *session, cmd *command.Command) (ready, taken bool) {
	switch {
	case s.hasDone(queryFunctions):
		return true, false
	case s.hasDone(unannouncedText):
		s.respond(cmd, []byte(unannouncedText))
		return false, true
	}
	l, id, required := g.l, changeID(s), g.l.scriptMode() == scripts.Check && g.l.leased()
	resume, fail := s.awaitStep(queryFunctions), s.awaitStep(unannouncedText)
	l.r.spawn(func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, announceTimeout)
		defer cancel()
		for !l.r.announce(ctx, id) && required {
			if !l.r.sleep(ctx, tickInterval) {
				l.post(fail)
				return
			}
		}
		l.post(resume)
	})
	return false, false
}

// announce reports whether all nodes with a lease have opened a change.
func (r *Router) announce(ctx context.Context, id string) bool {
	missing := 0
	if r.cfg.State != nil && r.cfg.Lapsed != nil {
		for node := range r.cfg.State().Nodes {
			if node != r.cfg.NodeID && !slices.Contains(r.cfg.Lapsed(), node) {
				missing++
			}
		}
	}
	for reply := range r.queryForClient(ctx, r.cfg.PollNodes, queryFunctions, id) {
		if string(reply) != busyAnswer {
			missing--
		}
	}
	return r.beginFunctionChange(ctx, id) == nil && missing <= 0
}

// announceEnd closes a change when all masters have answered its request. After a lost reply, it is left to expire.
func (g *scriptGuard) announceEnd(s *session, q *request) {
	id := changeID(s)
	q.then = func(l *loop, q *request, reply []byte) {
		if !q.lost {
			l.r.functionChanges.set(id, 0, l.now)
			l.r.spawn(func(ctx context.Context) {
				for range queryPeers(ctx, l.r.cfg.PollNodes, queryFunctions, id, "END") {
				}
			})
		}
		l.complete(q, reply)
	}
}
