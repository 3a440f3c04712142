package router

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"codis/raftstore/period"
	"codis/raftstore/topology"
	"codis/router/affinity"
	"codis/router/command"
	"codis/router/internal/scripts"
	"codis/router/resp"
)

// relayStep is done once a call has turned out to need a rule.
const relayStep = "relay"

// relayRetry spaces the attempts of a pass whose server is unavailable.
var relayRetry = period.Backoff{Min: time.Millisecond, Max: 100 * time.Millisecond}

// relayedCall sends the passes of a script call that runs across groups (COMMANDS N10). Each pass is routed by the current table, and only its
// own slots are in flight, so migrations and failovers proceed between the passes.
type relayedCall struct {
	*scripts.Relay
	call scriptCall
	q    *request
	// declared is the number of Keys that the call has declared.
	declared int
	// stalledAt is when the current pass has first failed, or 0. delay is the time that it has waited since the last attempt.
	stalledAt int64
	delay     time.Duration
}

// access returns what a call may change.
func (c *scriptCall) access() scripts.Access {
	switch {
	case c.entry.ChangesData:
		return scripts.ChangesData
	case c.entry.Writes:
		return scripts.ChangesTTLs
	}
	return scripts.Reads
}

// mayRelay reports whether a call can run across groups instead of getting a rule.
func (c *scriptCall) mayRelay() bool {
	t := c.g.l.table
	switch {
	case c.s.txn.active(), c.s.hasDone(relayStep), c.script.Text == nil, c.script.Compiled == scripts.Unwrappable, c.script.needsOneServer,
		c.function != nil && c.script.Code.Stateful, len(c.Keys) > scripts.MaxRelayedKeys:
		return false
	case !c.entry.ChangesData && t.Limits.SplitBatches:
		return true
	}
	return t.Placement.HasSplits() && firstKey(c.Request) != nil && (len(c.Keys) <= scripts.MaxOrderedKeys || !c.entry.ChangesData) &&
		affinity.Use{Keys: c.AppendKeys(nil)}.Splits(t.Placement)
}

// startRelay runs a call across groups, and returns the result of dispatch. first is the key to start with if the call has none.
func (c *scriptCall) startRelay(first []byte) (taken bool) {
	s, l := c.s, c.g.l
	if !s.enterExclusive() {
		return false
	}
	r := &relayedCall{call: *c}
	r.call.Request, r.call.waited = c.keep(cloneArgs(c.Args)), nil
	var keys [][]byte
	for _, key := range r.call.AppendKeys(nil) {
		keys = append(keys, key.Name)
	}
	if keys == nil {
		keys = [][]byte{bytes.Clone(first)}
	}
	r.Relay, r.q = scripts.NewRelay(c.access(), keys), s.suspend(c.Cmd, requestBackground)
	r.declared = len(r.Keys)
	if s.tracking != nil && c.entry.UsesOnlyDeclared() {
		l.tracker.track(s, r.q, nil, s.tracking.keysOf(c.Cmd, c.Args, c.Keys))
	} else if s.tracking != nil && s.tracking.wanted() {
		r.q.then = func(l *loop, q *request, reply []byte) {
			if l.complete(q, reply); l.sessions[s.id] != nil {
				s.inTurn(invalidation(nil))
			}
		}
	}
	r.pass(false)
	return true
}

// pass sends the next pass. refreshed is set if its server user has just been defined.
func (r *relayedCall) pass(refreshed bool) {
	c := r.call
	s, g, l := c.s, c.g, c.g.l
	slot := l.table.Placement.Slot(c.DB, r.Next)
	route := l.table.Slots[slot]
	switch {
	case r.q.needsLease && !l.leased():
		r.fail(resp.AppendError(nil, "CLUSTERDOWN this node has lost its lease"))
		return
	case route == nil && l.pauses.holds[slot] == nil:
		r.fail(resp.AppendError(nil, l.noOwner(slot).Error()))
		return
	case route == nil:
		r.retry(slot, fmt.Appendf(nil, "-TRYAGAIN slot %d is paused\r\n", slot))
		return
	}
	srv, cmd, size := l.servers[route.Master], &readingCommand, r.Size()+len(c.script.Text)+32<<10
	if r.Writes() {
		cmd = c.Cmd
	}
	slots := r.setScope(&c, route.Master)
	for _, arg := range slices.Concat(c.Args, r.Keys, r.Keys) {
		size += len(arg) + 10
	}
	l.memory.state, r.q.kept = l.memory.state+int64(size-r.q.kept), size
	s.path.large = size >= largeRequest
	b, err := s.connection(srv, cmd)
	if err != nil {
		r.retry(slot, srv.appendError(nil, err))
		return
	}
	role := scriptRole{caller: c.caller()}
	user, known, fresh := g.knownUser(b, role)
	switch {
	case !fresh && !refreshed:
		g.refresh(b, role, func() { l.post(func() { r.pass(true) }) })
		return
	case !known && g.failure != nil && !isTransient(g.failure) && b.state != backendClosed:
		r.fail(g.failure)
		return
	case !known:
		r.retry(slot, srv.appendError(nil, errBackendUnproven))
		return
	}
	c.b, c.relay = b, r.Relay
	w, frame := c.request(scripts.Decision{})
	q := l.newRequest(nil, uint8(command.FamilyScripting))
	q.origin, q.needsLease, q.readonly, q.values, q.unconfirmed = s, r.q.needsLease, !r.Writes(), 1, l.ifUnconfirmed(c.Cmd, alwaysError)
	l.enterAll(q, slots)
	q.then = func(l *loop, q *request, reply []byte) {
		lost := q.lost
		switch l.freeRequest(q); {
		case c.lostWrapper(w, reply):
			r.retry(slot, []byte(lostWrapperText))
		case lost && r.Access != scripts.ChangesData: // a change of a TTL can be repeated
			r.Wrote = r.Wrote || r.Writes()
			r.retry(slot, bytes.Clone(reply))
		case lost:
			r.q.lost = true
			r.fail(reply)
		default:
			r.apply(&c, w, reply)
		}
	}
	sendAs(b, g.login(user, nil), q, frame)
}

// setScope gives a pass the known keys that a master serves, and the keys that are certain to share a slot with the declared ones. It
// returns their slots.
func (r *relayedCall) setScope(c *scriptCall, master int) []uint16 {
	t, slots, declared := c.g.l.table, map[uint16]bool{}, map[int][][]byte{}
	c.scope = nil
	for i, key := range r.Keys {
		slot := t.Placement.Slot(c.DB, key)
		if route := t.Slots[slot]; route != nil && route.Master == master {
			c.scope, slots[uint16(slot)] = append(c.scope, topology.Selector{Kind: topology.SelectKey, Text: string(key)}), true
			if i < r.declared && !c.entry.UsesOnlyDeclared() {
				declared[slot] = append(declared[slot], key)
			}
		}
	}
	for slot, keys := range declared {
		c.scope = t.Placement.Scope(c.scope, c.DB, slot, keys)
	}
	return slices.Collect(maps.Keys(slots))
}

// apply continues after the reply to a pass.
func (r *relayedCall) apply(c *scriptCall, w *scripts.Wrapper, reply []byte) {
	l := c.g.l
	r.stalledAt, r.delay = 0, 0
	wrote := r.Wrote
	switch result, listing, err := r.Apply(w, &c.plan, reply, c.null()); {
	case err != nil:
		r.abandon(err)
	case result != nil && wrote && wasRejected(result):
		r.fail(result)
	case result != nil:
		l.wake(r.q, result)
	case listing != nil:
		r.list(listing)
	default:
		l.post(func() { r.pass(false) })
	}
}

// list collects the keys of all groups for a listing, and continues.
func (r *relayedCall) list(listing *scripts.Listing) {
	l, reader := r.call.g.l, r.call.s.keyReader(r.call.DB)
	l.r.spawn(func(ctx context.Context) {
		keys, options := map[string]bool{}, []string{"TYPE", listing.Type}
		if listing.Type == "" {
			options = nil
		}
		err := reader.Walk(ctx, listing.Pattern, func(key string) bool {
			keys[key] = true
			return len(keys) <= scripts.MaxRelayedKeys
		}, options...)
		all := slices.Collect(maps.Keys(keys))
		l.post(func() {
			if err != nil {
				r.fail(resp.AppendError(nil, fmt.Sprintf("ERR the script's %s needs all groups: %v", displayName(listing.Command), err)))
			} else if err = r.AddListing(listing, all); err != nil {
				r.abandon(err)
			} else {
				r.pass(false)
			}
		})
	})
}

// retry repeats a pass that has failed with a temporary error. A change of TTLs outlasts the failover of a hung master, because a lease
// that is not renewed is lost, also in the healthy groups.
func (r *relayedCall) retry(slot int, failure []byte) {
	l := r.call.g.l
	limit := 2 * l.table.Limits.HoldDeadline
	if r.Access == scripts.ChangesTTLs && len(l.table.Members[l.table.GroupOf(slot)]) > 0 {
		limit += l.table.Limits.BusyAfter
	}
	if r.stalledAt = cmp.Or(r.stalledAt, l.now); l.now-r.stalledAt >= int64(limit) || l.closer.draining {
		r.fail(failure)
		return
	}
	r.delay = relayRetry.After(r.delay)
	time.AfterFunc(r.delay, func() { l.post(func() { r.pass(false) }) })
}

// abandon ends a call that cannot continue across groups. If it has had no effect, it is dispatched again to get a rule. Otherwise
// the next call gets one.
func (r *relayedCall) abandon(reason error) {
	if !r.Wrote && !errors.Is(reason, scripts.ErrDiverged) {
		r.call.s.redo(r.q, resp.AppendCommand(nil, r.call.Args...), relayStep)
		return
	}
	r.call.script.needsOneServer = true
	r.fail(resp.AppendError(nil, "CROSSSLOT the script cannot run across groups, because "+reason.Error()+": use a common hash tag"))
}

// fail replies with an error, and says whether the call has had an effect.
func (r *relayedCall) fail(reply []byte) {
	if r.Wrote {
		reply = fmt.Appendf(nil, "%s; outcome unknown: the script was stopped there, and its earlier writes remain\r\n", bytes.TrimSpace(reply))
	}
	r.call.g.l.wake(r.q, reply)
}
