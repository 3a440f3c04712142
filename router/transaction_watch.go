package router

import (
	"bytes"
	"slices"
	"time"

	"codis/raftstore/topology"
	"codis/router/affinity"
	"codis/router/command"
	"codis/router/internal/routing"
	"codis/router/resp"
)

// minWatchTime is how long a WATCH keeps its dedicated connection when others wait for one.
const minWatchTime = time.Second

// watch is a session's WATCH, which the server maintains on the dedicated connection b (COMMANDS T8 to T12).
type watch struct {
	// b is nil if the connection was preempted.
	b    *backend
	slot int
	keys int
	// first is the first watched key. It represents all of them when recording which keys are used together.
	first affinity.Key
	// names is nil if the keys are too many to keep, or rules do not change automatically.
	names *watchedNames
	// parked is non-nil while the session waits for a rule or another paused slot.
	parked *parked
	// layout is the last layout under which the keys were known to be in slot.
	layout routing.Layout
	// stamp is the table's topology.Stamps value at the first WATCH, used to detect later migrations.
	stamp uint64
	// since and lapses are the loop's time and lease lapse count at the first WATCH.
	since  int64
	lapses uint64
}

// valid reports whether srv has seen every change since WATCH, and the protocol is unchanged. If not, EXEC returns nil, which is
// always safe, whereas running the transaction on another master could lose updates.
func (w *watch) valid(srv *server, protocol resp.Protocol) bool {
	return w.b != nil && w.b.key.protocol() == protocol && w.b.state == backendReady && w.b.srv == srv && w.b.l.leased() && w.lapses == w.b.l.lapses && !w.moved()
}

// moved reports whether a watched slot has migrated since WATCH. It may have returned to the same server.
func (w *watch) moved() bool {
	stamps := &w.b.l.table.Stamps
	if w.slot == everySlot {
		return stamps.Now > w.stamp
	}
	return stamps.Slots[w.slot] > w.stamp
}

// watched returns the watched keys, or the first if their names were not kept.
func (w *watch) watched() (keys []affinity.Key) {
	if w.names == nil {
		return []affinity.Key{w.first}
	}
	for _, name := range w.names.keys {
		keys = append(keys, affinity.Key{DB: w.names.db, Name: name})
	}
	return keys
}

// watchedSlot returns the slot of the watched keys, or noSlot if there are none or a new layout may have moved them.
func (t *txState) watchedSlot(l *loop) int {
	w := t.watch
	if w == nil {
		return noSlot
	}
	if next := l.table.Layout; w.layout != next {
		moves := func(key []byte) bool { return next.Placement.Slot(w.names.db, key) != w.slot }
		if w.names == nil || w.layout.OneGroup != next.OneGroup || slices.ContainsFunc(w.names.keys, moves) {
			return noSlot
		}
		w.layout = next
	}
	return w.slot
}

// watchKeys handles WATCH.
func (t *txState) watchKeys(s *session, cmd *command.Command, args [][]byte, frame []byte) (taken bool) {
	l := s.l
	if t.open != nil {
		s.respond(cmd, []byte(watchLateText))
		return true
	}
	if t.watch == nil && !l.watchGate.admits(s) {
		return false
	}
	keys, err := cmd.AppendKeys(l.keys[:0], args)
	l.keys = keys[:0]
	slot, r := noSlot, &affinity.Request{DB: s.db, Cmd: cmd, Args: args, Keys: keys}
	if err == nil {
		slot, err = l.locator.admit(s, r)
	}
	if watched := t.watchedSlot(l); err == nil && watched != noSlot {
		if slot = affinity.Join(watched, slot); slot == everySlot {
			err = l.locator.span(s, cmd, affinity.Use{Kind: topology.AffinityCommand, Keys: r.AppendKeys(t.watch.watched())}, errCrossSlot)
		}
	}
	if err != nil {
		return s.failOrWait(cmd, err)
	}
	srv, taken := s.masterOf(cmd, slot)
	if srv == nil {
		return taken
	}
	if t.watch == nil {
		b, err := srv.acquireDedicated(s)
		if err == errNoDedicated && srv.preemptOldestWatch() {
			b, err = srv.acquireDedicated(s)
		}
		if err == errNoDedicated {
			return s.awaitDedicated(cmd)
		}
		if err != nil {
			s.failAt(cmd, srv, err)
			return true
		}
		t.watch = &watch{b: b, first: affinity.Keep(s.db, args[1]), layout: l.table.Layout, stamp: l.table.Stamps.Now, since: l.now, lapses: l.lapses}
		if l.r.automatic() {
			t.watch.names = &watchedNames{db: s.db}
		}
	}
	t.watch.names = t.watch.names.add(s.db, args[1:])
	t.watch.slot = slot
	t.watch.keys += len(keys)
	if b := t.watch.b; b == nil || b.state == backendClosed || b.srv != srv { // EXEC will return nil
		s.respond(cmd, []byte(okText))
		return true
	}
	q := s.newRequest(cmd)
	l.enter(q, slot)
	if w := t.watch; w.keys == len(keys) {
		q.then = func(l *loop, q *request, reply []byte) {
			if resp.IsError(reply) && t.watch == w && t.open == nil { // the client will not send UNWATCH
				t.unwatch()
			}
			l.complete(q, reply)
		}
	}
	t.watch.send(q, s.db, frame)
	return true
}

// send sends a WATCH for keys in database db, which may differ from the connection's database.
func (w *watch) send(q *request, db int, frame []byte) {
	b := w.b
	if db == b.key.db() {
		b.send(q, frame)
		return
	}
	var refusal []byte
	note := func(reply []byte) {
		if resp.IsError(reply) {
			refusal = bytes.Clone(reply)
		}
	}
	b.request(appendSelect(nil, db), note)
	b.request(frame, note)
	w.b = nil // do not release the connection until its database is restored
	q.then = func(l *loop, q *request, reply []byte) {
		if note(reply); refusal == nil && b.owner.txn.watch == w {
			w.b = b
		} else {
			l.post(func() { b.abort(errBackendClosed) })
		}
		if refusal != nil {
			reply = refusal
		}
		l.complete(q, reply)
	}
	b.send(q, appendSelect(nil, b.key.db()))
}

// unwatch cancels the session's WATCH, if any.
func (t *txState) unwatch() {
	if w := t.watch; w != nil {
		t.watch = nil
		w.release()
	}
}

// release sends UNWATCH and frees the connection for other sessions.
func (w *watch) release() {
	b := w.b
	if b == nil {
		return
	}
	w.b, b.owner = nil, nil
	if b.state != backendClosed {
		b.sendInternal(unwatchFrame)
	}
}

const unwatchFrame = "*1\r\n$7\r\nUNWATCH\r\n"

// preemptOldestWatch frees the connection of the oldest WATCH, if it is older than minWatchTime. Its EXEC will return
// nil. It does nothing if another connection is about to become free.
func (s *server) preemptOldestWatch() bool {
	var oldest *watch
	for _, b := range s.dedicated {
		if b.owner == nil {
			return false
		}
		if w := b.owner.txn.watch; w != nil && w.b == b && (oldest == nil || w.since < oldest.since) {
			oldest = w
		}
	}
	if oldest == nil || s.l.now-oldest.since < int64(minWatchTime) {
		return false
	}
	oldest.release()
	return true
}

// connection returns the connection for the session's transaction.
func (t *txState) connection(s *session, srv *server, cmd *command.Command) (*backend, error) {
	if t.watch == nil {
		return s.connection(srv, cmd)
	}
	return t.watch.b, s.useDedicated(t.watch.b, true)
}
