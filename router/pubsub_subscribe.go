package router

import (
	"bytes"
	"fmt"
	"slices"
	"time"

	"codis/migrate/fence"
	"codis/raftstore/topology"
	"codis/router/command"
	"codis/router/resp"
)

// A subscription starts when it is dispatched, because some clients do not wait for the confirmation. Messages queue behind that reply.
// After the confirmation, the client gets every message or is disconnected (COMMANDS P2, P3).

const (
	// confirmLimit bounds how long a stalled master delays the confirmation of other groups' channels.
	confirmLimit = time.Second
	// flushLimit bounds how long it delays an UNSUBSCRIBE.
	flushLimit = 250 * time.Millisecond
)

// subscriberPath lets a session's subscription commands overlap with each other, but with no other request.
var subscriberPath = connPath{key: listenerKey}

// pendingSubscribe is a SUBSCRIBE that some listeners have not confirmed yet.
type pendingSubscribe struct {
	s *session
	// q is nil once the client has its reply.
	q     *request
	reply []byte
	// added lists the subscriptions that the session did not have before.
	added []subscription
	// home counts the missing confirmations of the channels' own groups, and others those that are awaited until the timer fires.
	home, others int
	timer        *time.Timer
}

// subscribe handles SUBSCRIBE, PSUBSCRIBE and SSUBSCRIBE.
func (ps *pubsub) subscribe(s *session, cmd *command.Command, args [][]byte) (taken bool) {
	l := ps.l
	switch {
	case len(l.table.Masters) == 0:
		return l.pauses.waitOrFail(s, cmd, s.waitingSince(), "the cluster has had no group")
	case !l.table.RESP3:
		s.respond(cmd, []byte("-ERR subscriptions require servers of version 6.0 or newer, see CODIS.GROUPS\r\n"))
		return true
	case !s.enterPath(subscriberPath):
		return false
	case ps.overSubscribed(s, cmd, args):
		return true
	case slices.ContainsFunc(args[1:], fence.IsReserved):
		s.fail(cmd, errReserved)
		return true
	case slices.ContainsFunc(args[1:], func(name []byte) bool { return len(name) > maxChannelName }):
		s.fail(cmd, fmt.Errorf("ERR a channel name or pattern may have at most %d bytes", maxChannelName))
		return true
	}
	p, listeners := &pendingSubscribe{s: s, q: s.newRequest(cmd)}, ps.listeners()
	p.q.state, p.q.muted, p.q.needsLease = requestBackground, false, false // CLIENT REPLY OFF does not suppress push messages
	subs := make([]subscription, len(args)-1)
	for i, name := range args[1:] {
		if subs[i] = (subscription{kindOf(cmd.Name), string(name)}); ps.join(s, subs[i]) {
			p.added = append(p.added, subs[i])
		}
		p.reply = s.subs.appendEvent(p.reply, s.protocol, cmd.Name, subs[i])
	}
	s.limit()
	ps.batch.changed = append(ps.batch.changed, subs...)
	ps.batch.subscribers++
	home := ps.homeGroups(s, cmd, args)
	for _, b := range listeners {
		missing := &p.others
		switch {
		case b.srv.hung:
			missing = new(int)
		case home&setOf(b.srv.Group) != 0, len(listeners) == 1:
			missing = &p.home
		case b.lags(confirmLimit):
			missing = new(int)
		}
		*missing++
		ps.batch.await(b, func(reply []byte, ambiguous bool) { *missing--; p.onReply(b, reply, ambiguous) })
	}
	p.timer = time.AfterFunc(confirmLimit, func() { l.post(func() { p.others = 0; p.settle() }) })
	p.settle()
	return true
}

// homeGroups returns the groups on which a command's channels are usually published: by PUBLISH, or together with a key of the same name.
func (ps *pubsub) homeGroups(s *session, cmd *command.Command, args [][]byte) (groups groupSet) {
	t := ps.l.table
	for _, name := range args[1:] {
		if kindOf(cmd.Name) == toPattern || bytes.HasPrefix(name, []byte("__")) { // keyspace events come from any group
			return 0
		}
		groups |= setOf(t.GroupOf(topology.SlotOf(name))) | setOf(t.GroupOf(t.Placement.Slot(s.db, name)))
	}
	return groups
}

// onReply handles one listener's confirmation.
func (p *pendingSubscribe) onReply(b *backend, reply []byte, ambiguous bool) {
	switch ps := &b.l.pubsub; {
	case b.state == backendClosed, isTransient(reply): // the next listener closes the client
		b.l.post(func() { b.abort(errBackendClosed) })
	case p.q == nil:
		if p.s.subs.active() && ps.relaysFrom(b.srv) {
			p.s.abort()
		}
	case resp.IsError(reply) && ambiguous:
		p.s.abort()
	case resp.IsError(reply):
		for _, sub := range p.added {
			ps.leave(p.s, sub)
		}
		p.s.limit()
		p.reply = bytes.Clone(reply)
	}
	p.settle()
}

// settle replies to the client if no confirmation is awaited.
func (p *pendingSubscribe) settle() {
	if q := p.q; q != nil && p.home == 0 && p.others <= 0 {
		p.timer.Stop()
		p.q, p.s.subs.confirmed = nil, p.s.subs.active()
		p.s.l.complete(q, p.reply)
	}
}

// flushMessages reports whether everything that was published before an UNSUBSCRIBE has been delivered. If not, the session pauses
// for one round trip to the channels' groups.
func (ps *pubsub) flushMessages(s *session, cmd *command.Command, args [][]byte) bool {
	l := ps.l
	const step = "flush messages"
	if !s.subs.active() || s.hasDone(step) {
		return true
	}
	missing, home := 1, ps.homeGroups(s, cmd, args)
	resume := s.awaitStep(step)
	timer := time.AfterFunc(flushLimit, func() { l.post(resume) })
	replied := func([]byte, bool) {
		if missing--; missing == 0 && timer.Stop() {
			l.post(resume)
		}
	}
	for _, srv := range l.servers {
		if b := srv.currentListener(); b != nil && !srv.hung && !b.lags(flushLimit) && (home == 0 || home&setOf(srv.Group) != 0) {
			missing++
			ps.batch.await(b, replied)
		}
	}
	replied(nil, false)
	return false
}
