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

	"codis/router/acl"
)

// Bounds of streams.
const (
	maxStreams = 64
	// heartbeat is how often a stream sends a comment when there is no event. streamWrite
	// bounds each write to a client. retryLine tells the client when to connect again.
	heartbeat   = 15 * time.Second
	streamWrite = 10 * time.Second
	retryLine   = "retry: 2000\n\n"
)

// events sends server-sent events. Each is named after the GET request whose answer it
// carries. The stream ends when the client goes, its session is over, or the node stops.
func (a *API) events(w http.ResponseWriter, r *http.Request) error {
	select {
	case a.streams <- struct{}{}:
		defer func() { <-a.streams }()
	default:
		w.Header().Set("Retry-After", "5")
		return problemf(http.StatusServiceUnavailable, codeTooMany, "%d event streams are already open", maxStreams).hinted("close some, or use another node")
	}
	h := a.hub
	if who := a.caller(r); !who.User.MayReadAll() { // its events are redacted, so they cannot be shared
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
	w.Header().Set("X-Accel-Buffering", "no") // tells proxies not to buffer the events
	// The whole request has been read, and a stream has no end, so the listener's read
	// deadline must not apply.
	_ = s.control.SetReadDeadline(time.Time{})
	if s.send([]byte(retryLine)) != nil {
		return nil
	}
	a.follow(r, s, h, watcher)
	return nil
}

// follow sends new events until the stream has to end.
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
	_ = s.control.SetWriteDeadline(time.Now().Add(streamWrite)) // only connections of tests have no deadlines
	if _, err := s.w.Write(text); err != nil {
		return err
	}
	return s.control.Flush()
}

// lookEvery is how often all topics are read while somebody watches. changeGap is the
// least time between two looks, however often the table changes.
const (
	lookEvery = time.Second
	changeGap = 100 * time.Millisecond
)

// topic is one kind of event: the answer of the GET of the same name.
type topic struct {
	name  string
	words []string
	// slow says that another node is asked, which may take long. table says that the answer
	// of a slow topic also changes with the table.
	slow, table bool
}

// topics are in the order in which a new watcher gets them.
func topics() []topic {
	return []topic{
		{name: "slots", words: []string{"CODIS.SLOTS"}},
		{name: "groups", words: []string{"CODIS.GROUPS"}},
		{name: "settings", words: []string{"CODIS.CONFIG", "GET", "*"}},
		{name: "history", words: []string{"CODIS.HISTORY", "100"}},
		{name: "overview", words: []string{"CODIS.INFO"}, slow: true},
		{name: "nodes", words: []string{"CODIS.NODES"}, slow: true},
		{name: "jobs", words: []string{"CODIS.JOBS"}, slow: true, table: true},
	}
}

// hub reads the topics once for all watchers, and only while there are some. It sends an
// answer only when it has changed.
type hub struct {
	ops Ops
	// user is the reader for whom events are redacted, or nil.
	user *acl.User
	// wake gets a value when a watcher has come.
	wake chan struct{}

	mu       sync.Mutex
	closed   bool
	latest   map[string]event
	number   uint64
	watchers map[*watcher]bool
}

// event is one message.
type event struct {
	name string
	data json.RawMessage
	id   uint64
	// tree is data, parsed when a stream needs it.
	tree func() any
}

// append writes the event in the form that the HTML standard defines for server-sent
// events.
func (e event) append(dst []byte) []byte {
	dst = append(dst, "id: "...)
	dst = strconv.AppendUint(dst, e.id, 10)
	dst = append(dst, "\nevent: "...)
	dst = append(dst, e.name...)
	dst = append(dst, "\ndata: "...)
	dst = append(dst, e.data...)
	return append(dst, "\n\n"...)
}

// watcher is one stream. It keeps only the newest event of each topic, so that a slow
// reader costs no memory.
type watcher struct {
	// ready gets a value when pending has events. It is closed when the hub ends.
	ready   chan struct{}
	pending map[string]event // guarded by the hub's mu
	// has is what the reader has of each topic; nil for one who wants whole answers. Only
	// the stream's goroutine uses it.
	has map[string]any
}

// append writes an event in the form that the reader wants; nothing if there is no change
// for it.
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
		return e.append(dst) // what came from JSON always has that form
	}
	return event{name: e.name + changedSuffix, data: data, id: e.id}.append(dst)
}

func newHub(ops Ops) *hub {
	return &hub{ops: ops, wake: make(chan struct{}, 1), latest: map[string]event{}, watchers: map[*watcher]bool{}}
}

// watch begins a stream, which first gets the latest known events. It returns false when
// the hub has ended.
func (h *hub) watch() (*watcher, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.closed {
		return nil, false
	}
	if len(h.watchers) == 0 {
		clear(h.latest) // these date from when somebody last watched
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

// leave ends a stream.
func (h *hub) leave(w *watcher) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.watchers, w)
}

// take returns what a stream has not sent yet.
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

// publish gives an answer to all streams if it has changed.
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

// run reads the topics until ctx ends.
func (h *hub) run(ctx context.Context) {
	defer h.close()
	changed, end := h.ops.Subscribe()
	defer end()
	tick := time.NewTicker(lookEvery)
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
		h.look(ctx, all)
		select {
		case <-time.After(changeGap):
		case <-ctx.Done():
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

// look reads all topics, or only those that follow from the table. Topics that this node
// can answer come first. Those that need the leader follow, all at the same time, since
// the leader may be the node that does not answer.
func (h *hub) look(ctx context.Context, all bool) {
	var slow sync.WaitGroup
	for _, t := range topics() {
		ask := func() {
			if data, err := h.ops.JSON(ctx, acl.Caller{Name: "events", Role: acl.RoleRead, User: h.user}, t.words...); err == nil {
				h.publish(t.name, data)
			}
		}
		switch {
		case !t.slow:
			ask()
		case all || t.table:
			slow.Go(ask) // ends with ctx, or when the leader has not answered in time
		}
	}
	slow.Wait()
}

// close ends all streams.
func (h *hub) close() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.closed = true
	for w := range h.watchers {
		close(w.ready)
	}
	clear(h.watchers)
}

// notify puts a value into a channel with one place, unless there is one already.
func notify(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
