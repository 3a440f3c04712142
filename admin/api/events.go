package api

import (
	"bytes"
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"codis/raftstore/period"
	"codis/router/acl"
)

// Limits of event streams.
const (
	maxStreams = 64
	// heartbeat is the interval of keep-alive comments. streamWrite limits each write to a client. retryLine sets the client's
	// reconnection delay.
	heartbeat   = 15 * time.Second
	streamWrite = 10 * time.Second
	retryLine   = "retry: 2000\n\n"
)

// events streams server-sent events, each named after the GET route whose result it carries. The stream ends when the client
// disconnects, its session expires or the node stops.
func (a *API) events(w http.ResponseWriter, r *http.Request) error {
	select {
	case a.streams <- struct{}{}:
		defer func() { <-a.streams }()
	default:
		w.Header().Set("Retry-After", "5")
		return problemf(http.StatusServiceUnavailable, codeTooMany, "%d event streams are already open", maxStreams).hinted("close some, or use another node")
	}
	h := a.hub
	if who := a.caller(r); !who.User.MayReadAll() { // this user's events are redacted, so they cannot come from the shared hub
		h = newHub(a.cfg.Ops)
		h.user = who.User
		ctx, cancel := context.WithCancel(a.ctx)
		var running sync.WaitGroup
		running.Go(func() { h.run(ctx) })
		defer running.Wait()
		defer cancel()
	}
	watcher, ok := h.watch()
	if !ok {
		return problemf(http.StatusServiceUnavailable, "STOPPING", "this node is stopping").hinted("use another node")
	}
	defer h.leave(watcher)
	if r.URL.Query().Get("changes") == "true" {
		watcher.has = map[string]any{}
	}
	s := &stream{w: w, control: http.NewResponseController(w)}
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("X-Accel-Buffering", "no") // disables buffering in reverse proxies
	// The request has been read and the stream is unbounded, so clear the listener's read deadline.
	_ = s.control.SetReadDeadline(time.Time{})
	if s.send([]byte(retryLine)) != nil {
		return nil
	}
	a.follow(r, s, h, watcher)
	return nil
}

// follow sends events until the client, the session or the hub closes.
func (a *API) follow(r *http.Request, s *stream, h *hub, watcher *watcher) {
	var over <-chan struct{}
	login := sessionOf(r)
	if login != nil {
		over = login.over
	}
	beat := time.NewTicker(heartbeat)
	defer beat.Stop()
	var buf []byte
	for {
		select {
		case _, open := <-watcher.ready:
			if !open {
				return
			}
			buf = buf[:0]
			for _, e := range h.take(watcher) {
				buf = watcher.append(buf, e)
			}
		case <-beat.C:
			if login != nil && !a.sessions.keep(login) {
				return
			}
			buf = append(buf[:0], ":\n\n"...)
		case <-over:
			return
		case <-r.Context().Done():
			return
		}
		if login != nil && !a.mayFollow(login, h) || s.send(buf) != nil {
			return
		}
	}
}

// mayFollow reports whether a session may still receive a hub's events.
func (a *API) mayFollow(login *session, h *hub) bool {
	if login.user == "" {
		return true
	}
	user := a.userOf(login)
	return user != nil && user.Role >= acl.RoleRead && a.confirmed(login.user) &&
		(user.MayReadAll() || h.user != nil && slices.Equal(user.KeyRules(), h.user.KeyRules()))
}

// stream writes to a client, and fails when the client is too slow.
type stream struct {
	w       http.ResponseWriter
	control *http.ResponseController
}

func (s *stream) send(text []byte) error {
	if len(text) == 0 {
		return nil
	}
	_ = s.control.SetWriteDeadline(time.Now().Add(streamWrite)) // fails only on test connections, which lack deadlines
	if _, err := s.w.Write(text); err != nil {
		return err
	}
	return s.control.Flush()
}

// pollInterval is how often all topics are polled while there are watchers. minPollGap is the minimum time between polls, however
// often the topology changes.
const (
	pollInterval = time.Second
	minPollGap   = 100 * time.Millisecond
)

// topic is a kind of event. It carries the result of the GET route with the same name.
type topic struct {
	name string
	args []string
	// slow is set if the topic queries the leader. The table field is set if a slow topic must also be polled on each topology
	// change.
	slow, table bool
}

// topics returns all topics, in the order in which a new watcher receives them.
func topics() []topic {
	return []topic{
		{name: "slots", args: []string{"CODIS.SLOTS"}},
		{name: "groups", args: []string{"CODIS.GROUPS"}},
		{name: "settings", args: []string{"CODIS.CONFIG", "GET", "*"}},
		{name: "history", args: []string{"CODIS.HISTORY", "100"}},
		{name: "overview", args: []string{"CODIS.INFO"}, slow: true},
		{name: "nodes", args: []string{"CODIS.NODES"}, slow: true},
		{name: "jobs", args: []string{"CODIS.JOBS"}, slow: true, table: true},
	}
}

// hub polls the topics on behalf of all watchers, and only while there are any. It publishes a result only if it has changed.
type hub struct {
	ops Ops
	// user is the reader for whom events are redacted, or nil.
	user *acl.User
	// wake is signalled when a watcher is added.
	wake chan struct{}

	mu       sync.Mutex
	closed   bool
	latest   map[string]event
	number   uint64
	watchers map[*watcher]bool
}

// event is a server-sent event.
type event struct {
	name string
	data json.RawMessage
	id   uint64
	// tree returns the decoded data. It parses lazily, and only once.
	tree func() any
}

// append encodes the event in the text/event-stream format.
func (e event) append(dst []byte) []byte {
	dst = append(dst, "id: "...)
	dst = strconv.AppendUint(dst, e.id, 10)
	dst = append(dst, "\nevent: "...)
	dst = append(dst, e.name...)
	dst = append(dst, "\ndata: "...)
	dst = append(dst, e.data...)
	return append(dst, "\n\n"...)
}

// watcher is the hub's state for one stream. It keeps only the newest event per topic, so that a slow client uses bounded memory.
type watcher struct {
	// ready is signalled when pending has events, and closed when the hub stops.
	ready   chan struct{}
	pending map[string]event // guarded by the hub's mu
	// has maps each topic to the value that the client currently holds. It is nil if the client wants full results. Only the
	// stream's goroutine uses it.
	has map[string]any
}

// append encodes an event in full or as a delta, as the client requested. It skips an empty delta.
func (w *watcher) append(dst []byte, e event) []byte {
	if w.has == nil {
		return e.append(dst)
	}
	was, known := w.has[e.name]
	changes, has, changed, whole := changesOf(was, e.tree())
	w.has[e.name] = has
	if !known || whole {
		w.has[e.name] = e.tree()
		return e.append(dst)
	}
	if !changed {
		return dst
	}
	data, err := json.Marshal(changes)
	if err != nil {
		return e.append(dst) // unreachable: decoded JSON can always be encoded
	}
	return event{name: e.name + changedSuffix, data: data, id: e.id}.append(dst)
}

func newHub(ops Ops) *hub {
	return &hub{ops: ops, wake: make(chan struct{}, 1), latest: map[string]event{}, watchers: map[*watcher]bool{}}
}

// watch registers a watcher, which starts with the latest events. It returns false if the hub has stopped.
func (h *hub) watch() (*watcher, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.closed {
		return nil, false
	}
	if len(h.watchers) == 0 {
		clear(h.latest) // stale, because nothing is polled without watchers
	}
	w := &watcher{ready: make(chan struct{}, 1), pending: map[string]event{}}
	for name, e := range h.latest {
		w.pending[name] = e
	}
	h.watchers[w] = true
	notify(w.ready)
	notify(h.wake)
	return w, true
}

// leave unregisters a watcher.
func (h *hub) leave(w *watcher) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.watchers, w)
}

// take returns and clears a watcher's pending events.
func (h *hub) take(w *watcher) []event {
	h.mu.Lock()
	defer h.mu.Unlock()
	var list []event
	for _, t := range topics() {
		if e, ok := w.pending[t.name]; ok {
			list = append(list, e)
		}
	}
	clear(w.pending)
	return list
}

// publish sends a result to all watchers if it has changed.
func (h *hub) publish(name string, data json.RawMessage) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if bytes.Equal(h.latest[name].data, data) {
		return
	}
	h.number++
	e := event{name: name, data: data, id: h.number, tree: sync.OnceValue(func() any { return parse(data) })}
	h.latest[name] = e
	for w := range h.watchers {
		w.pending[name] = e
		notify(w.ready)
	}
}

func (h *hub) watched() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.watchers) > 0
}

// run polls the topics until ctx is done.
func (h *hub) run(ctx context.Context) {
	defer h.close()
	changed, end := h.ops.Subscribe()
	defer end()
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for all := true; ; {
		for !h.watched() {
			select {
			case <-h.wake:
				all = true
			case <-ctx.Done():
				return
			}
		}
		h.poll(ctx, all)
		if period.Sleep(ctx, minPollGap) != nil {
			return
		}
		select {
		case <-changed:
			all = false
		case <-h.wake:
			all = true
		case <-tick.C:
			all = true
		case <-ctx.Done():
			return
		}
	}
}

// poll reads all topics, or only those that depend on the topology. Topics that need the leader are read concurrently and after the
// local ones, so that an unreachable leader does not delay the rest.
func (h *hub) poll(ctx context.Context, all bool) {
	var slow sync.WaitGroup
	for _, t := range topics() {
		query := func() {
			if data, err := h.ops.JSON(ctx, acl.Caller{Name: "events", Role: acl.RoleRead, User: h.user}, t.args...); err == nil {
				h.publish(t.name, data)
			}
		}
		switch {
		case !t.slow:
			query()
		case all || t.table:
			slow.Go(query) // bounded by ctx and by the timeout of leader queries
		}
	}
	slow.Wait()
}

// close terminates all streams.
func (h *hub) close() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.closed = true
	for w := range h.watchers {
		close(w.ready)
	}
	clear(h.watchers)
}

// notify signals a channel of capacity one without blocking.
func notify(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
