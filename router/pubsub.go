package router

import (
	"cmp"
	"fmt"
	"slices"

	"codis/migrate/fence"
	"codis/raftstore/topology"
	"codis/router/command"
	"codis/router/poll"
	"codis/router/resp"
)

// PUBLISH goes to the master of the channel's slot, and each loop subscribes on all masters (COMMANDS P1). Messages therefore also
// arrive from transactions, scripts and other nodes, and across migrations.
//
//	SUBSCRIBE ─► every listener: SUBSCRIBE, PING ─► all have replied: confirmed ─► messages
//	                                   a listener fails: reconnect, close the affected subscribers

// pubsub holds the subscriptions of a loop's clients.
type pubsub struct {
	l         *loop
	channels  map[subscription]*channel
	batch     listenerBatch
	handovers map[int]*handover // by group
	expiring  map[waitKey]int   // see expireAt
}

// subscriptions holds one session's subscriptions.
type subscriptions struct {
	set    map[subscription]struct{}
	counts [numSubscriptionKinds]int
	bytes  int // estimated memory
	// confirmed is set once the client relies on getting every message.
	confirmed bool
}

func (s *subscriptions) active() bool { return len(s.set) > 0 }

// subscription is a channel, a pattern or a shard channel that clients subscribe to.
type subscription struct {
	kind subscriptionKind
	name string
}

// message returns the push that delivers text, or nil if the subscription does not cover the channel.
func (sub subscription) message(channel, text string) []byte {
	switch {
	case sub == subscription{toChannel, channel}:
		return resp.AppendStrings(resp.AppendPush(nil, 3), "message", channel, text)
	case sub.kind == toPattern && command.Glob(sub.name, channel):
		return resp.AppendStrings(resp.AppendPush(nil, 4), "pmessage", sub.name, channel, text)
	}
	return nil
}

type subscriptionKind uint8

const (
	toChannel subscriptionKind = iota
	toPattern
	toShard
	numSubscriptionKinds
)

// prefix returns the first letter of the kind's commands and messages.
func (k subscriptionKind) prefix() string { return [...]string{"", "p", "s"}[k] }

// kindOf returns the kind of a (P|S)(UN)SUBSCRIBE.
func kindOf(name string) subscriptionKind {
	switch name[0] {
	case 'p':
		return toPattern
	case 's':
		if name[1] != 'u' || name[2] == 'n' { // ssubscribe, sunsubscribe; not subscribe
			return toShard
		}
	}
	return toChannel
}

// overSubscribed rejects a command that would exceed the client's subscription limit.
func (ps *pubsub) overSubscribed(s *session, cmd *command.Command, args [][]byte) bool {
	kind, limits := kindOf(cmd.Name), &ps.l.table.Limits
	limit, setting := limits.MaxChannels, "pubsub-max-channels"
	if kind == toPattern {
		limit, setting = limits.MaxPatterns, "pubsub-max-patterns"
	}
	if s.subs.counts[kind]+len(args)-1 <= limit {
		return false
	}
	s.fail(cmd, fmt.Errorf("ERR a client may have at most %d subscriptions of this kind, see CODIS.CONFIG GET %s", limit, setting))
	return true
}

// channel holds a loop's subscribers of one subscription.
type channel struct {
	sessions []*session
	// shared2 and shared3 hold the latest messages for slow RESP2 and RESP3 subscribers.
	shared2, shared3 *poll.Shared
}

// join returns false if the session has the subscription already.
func (ps *pubsub) join(s *session, sub subscription) bool {
	if !s.subs.add(sub) {
		return false
	}
	c := ps.channels[sub]
	if c == nil {
		if ps.channels == nil {
			ps.channels = make(map[subscription]*channel)
		}
		c = new(channel)
		ps.channels[sub] = c
	}
	c.sessions = append(c.sessions, s)
	return true
}

// add returns false if the session has the subscription already.
func (s *subscriptions) add(sub subscription) bool {
	if _, has := s.set[sub]; has {
		return false
	}
	if s.set == nil {
		s.set = make(map[subscription]struct{})
	}
	s.set[sub] = struct{}{}
	s.counts[sub.kind]++
	s.bytes += subscriptionCost + len(sub.name)
	return true
}

// dropUnused removes a subscription without clients, so that PUBLISH returns 0 (COMMANDS P6).
func (ps *pubsub) dropUnused(sub subscription) {
	if len(ps.channels[sub].sessions) > 0 {
		return
	}
	delete(ps.channels, sub)
	if ps.batch.changed = append(ps.batch.changed, sub); len(ps.channels) == 0 {
		ps.channels = nil // a map never shrinks
	}
}

// leave removes one of a session's subscriptions.
func (ps *pubsub) leave(s *session, sub subscription) {
	if _, has := s.subs.set[sub]; !has {
		return
	}
	delete(s.subs.set, sub)
	s.subs.counts[sub.kind]--
	s.subs.bytes -= subscriptionCost + len(sub.name)
	if !s.subs.active() {
		s.subs.set, s.subs.confirmed = nil, false
	}
	if s.discovery.port == sentinelPort {
		return // see subscribeLocally
	}
	c := ps.channels[sub]
	i := slices.Index(c.sessions, s)
	c.sessions = slices.Delete(c.sessions, i, i+1)
	ps.dropUnused(sub)
}

func (ps *pubsub) leaveAll(s *session) {
	if !s.subs.active() { // new sessions are reset on the accepting goroutine, which must not touch the loop
		return
	}
	for sub := range s.subs.set {
		ps.leave(s, sub)
	}
}

// unsubscribe handles UNSUBSCRIBE, PUNSUBSCRIBE and SUNSUBSCRIBE.
func (ps *pubsub) unsubscribe(s *session, cmd *command.Command, args [][]byte) {
	kind := kindOf(cmd.Name)
	var subs []subscription
	for _, name := range args[1:] {
		subs = append(subs, subscription{kind, string(name)})
	}
	if len(subs) == 0 {
		for sub := range s.subs.set {
			if sub.kind == kind {
				subs = append(subs, sub)
			}
		}
	}
	var out []byte
	for _, sub := range subs {
		ps.leave(s, sub)
		out = s.subs.appendEvent(out, s.protocol, kind.prefix()+"unsubscribe", sub)
	}
	if len(subs) == 0 {
		out = s.subs.appendEvent(nil, s.protocol, kind.prefix()+"unsubscribe", subscription{kind: kind})
	}
	s.limit()
	ps.l.stats.ObserveLocal(cmd, out)
	s.inTurn(out) // CLIENT REPLY OFF does not suppress push messages
}

// appendEvent appends a subscribe or unsubscribe confirmation with the remaining count. Shard channels are counted separately. An
// empty name is encoded as null.
func (s *subscriptions) appendEvent(dst []byte, protocol resp.Protocol, event string, sub subscription) []byte {
	left := s.counts[toShard]
	if sub.kind != toShard {
		left = len(s.set) - left
	}
	if protocol == resp.RESP3 {
		dst = resp.AppendPush(dst, 3)
	} else {
		dst = resp.AppendArray(dst, 3)
	}
	dst = resp.AppendBulkString(dst, event)
	if sub.name == "" {
		dst = protocol.AppendAs(dst, resp.AppendNull(nil))
	} else {
		dst = resp.AppendBulkString(dst, sub.name)
	}
	return resp.AppendInt(dst, int64(left))
}

// publish sends PUBLISH or SPUBLISH to the master of the channel's slot.
func (ps *pubsub) publish(s *session, cmd *command.Command, args [][]byte, frame []byte) (taken bool) {
	if fence.IsReserved(args[1]) {
		s.fail(cmd, errReserved)
		return true
	}
	slot := topology.SlotOf(args[1])
	srv, taken := s.masterOf(cmd, slot)
	if srv == nil {
		return taken
	}
	if srv.isDown() { // subscribers listen on every master
		srv = cmp.Or(ps.l.healthyMaster(), srv)
	}
	s.forward(cmd, srv, slot, frame)
	return true
}

// subscribeLocally subscribes a Sentinel client to this node's announcements. No server is involved.
func (ps *pubsub) subscribeLocally(s *session, cmd *command.Command, args [][]byte) {
	if ps.overSubscribed(s, cmd, args) {
		return
	}
	var out []byte
	for _, name := range args[1:] {
		sub := subscription{kindOf(cmd.Name), string(name)}
		s.subs.add(sub)
		out = s.subs.appendEvent(out, s.protocol, sub.kind.prefix()+"subscribe", sub)
	}
	s.limit()
	s.respond(cmd, out)
}
