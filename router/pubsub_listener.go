package router

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"time"

	"codis/migrate/fence"
	"codis/raftstore/topology"
	"codis/router/internal/routing"
	"codis/router/resp"
)

// Each loop has a listener at every master while any of its clients is subscribed: a connection that
// is subscribed to all that they are. What comes there is passed on to them, unless it is about the
// cluster itself.

// listenerName is the name of listeners at the servers. It is none of fence.Owner: a listener writes
// nothing, so it may live on when a candidate for a master is cleared of all that nodes may have sent.
func (r *Router) listenerName() string { return "listener:" + r.cfg.NodeID + "@" + r.token }

// deliver passes on what a server tells its listener.
func (ps *pubsub) deliver(b *backend, message []byte) {
	r, _, err := resp.ParseReply(message)
	if err != nil || len(r.Array) < 3 {
		return
	}
	sub, rest := subscription{name: string(r.Array[1].Str)}, r.Array[1:]
	switch string(r.Array[0].Str) {
	case "message":
	case "pmessage":
		sub.kind, rest = toPattern, r.Array[2:]
	case "smessage":
		sub.kind = toShard
	default:
		return // a subscription has begun or ended
	}
	if len(rest) != 2 {
		return
	}
	channel, text := rest[0].Str, rest[1].Str
	if sub.kind == toChannel && fence.IsReserved(channel) {
		switch string(channel) {
		case queryChannel:
			if b.srv.role == routing.RoleMaster { // a successor hears it, too
				ps.reportCounts(b, text)
			}
		case ownerChannel:
			ps.onMarker(b, string(text))
		}
		return
	}
	c := ps.channels[sub]
	if c == nil || fence.IsReserved(channel) || !ps.isAuthoritative(b, channel, text) {
		return
	}
	ps.fanOut(c, message, true)
	message[0] = '*'
	ps.fanOut(c, message, false)
}

// fanOut sends a message to a channel's RESP3 or RESP2 subscribers. Those that can't take it immediately share one copy.
func (ps *pubsub) fanOut(c *channel, message []byte, resp3 bool) {
	last := &c.shared2
	if resp3 {
		last = &c.shared3
	}
	var part []byte
	for i := len(c.sessions) - 1; i >= 0; i-- { // backwards: a subscriber over its limit is removed
		s := c.sessions[i]
		if (s.protocol == resp.RESP3) != resp3 {
			continue
		}
		if len(c.sessions) == 1 {
			s.write(message)
			continue
		}
		if s.tryWrite(message) {
			continue
		}
		if part == nil {
			*last, part = ps.l.poll.Extend(*last, message)
		}
		s.writeShared(*last, part)
	}
	if part != nil {
		(*last).Release()
	}
}

// listener returns the connection that is subscribed for this loop's clients. When it has to be
// made while clients are subscribed, the last one was cut off, or the group has another master,
// and they may have missed messages. They are closed: that is the only sign that libraries know,
// and they subscribe again at once (COMMANDS P3).
func (ps *pubsub) listener(s *server) (*backend, error) {
	if b := s.currentListener(); b != nil {
		return b, nil
	}
	missed := false
	for _, c := range ps.channels {
		missed = missed || len(c.sessions) > 0
	}
	return ps.listen(s, func(reply []byte) {
		if missed && !resp.IsError(reply) {
			ps.closeAffected(s.Group)
		}
	})
}

// listen makes a listener, and calls done when it hears everything.
func (ps *pubsub) listen(s *server, done func(reply []byte)) (*backend, error) {
	b, err := s.connect(&s.conns, listenerKey)
	if err != nil {
		return nil, err
	}
	ps.configureEvents(b)
	frames := resp.AppendCommandStrings(nil, "SUBSCRIBE", queryChannel, ownerChannel)
	for sub := range ps.channels {
		frames = append(frames, resp.AppendCommandStrings(nil, sub.kind.prefix()+"subscribe", sub.name)...)
	}
	b.sendConfirmed(frames, done)
	return b, nil
}

func (s *server) currentListener() *backend {
	if len(s.conns) <= listenerKey {
		return nil
	}
	return s.conns[listenerKey]
}

// sendConfirmed sends a command that changes what a listener hears. In RESP3 the server answers it by
// messages, or by an error. So a PING behind it tells that it is done.
func (b *backend) sendConfirmed(frame []byte, done func(reply []byte)) {
	b.request(append(frame[:len(frame):len(frame)], pingFrame...), done)
}

// configureEvents gives the server the keyspace events that are set for the cluster, so all masters at which
// anybody listens have them: after a restart, too, and a new one before it is the master (COMMANDS E1).
// What a server has by itself stays as long as nothing is set.
func (ps *pubsub) configureEvents(b *backend) {
	events := ps.l.table.Limits.Events
	if b.events == events {
		return
	}
	b.events = events
	b.request(resp.AppendCommandStrings(nil, "CONFIG", "SET", routing.EventsParameter, events), func(reply []byte) {
		if resp.IsError(reply) {
			ps.l.warn("server rejected notify-keyspace-events, subscribers will not receive its keyspace events",
				"group", b.srv.Group, "server", b.srv.Addr, "reply", strings.TrimSpace(string(reply)))
		}
	})
}

// checkListeners has every master listened at, while anybody is subscribed, and nobody else but the
// candidates of switchovers.
func (ps *pubsub) checkListeners() {
	l := ps.l
	for _, srv := range l.servers {
		if b := srv.currentListener(); b != nil && srv.role != routing.RoleMaster && !ps.isCandidate(srv) {
			b.abort(errBackendClosed)
		}
	}
	if len(ps.channels) == 0 {
		return
	}
	for _, index := range l.table.Masters {
		if srv := l.servers[index]; srv.role == routing.RoleMaster {
			if b, err := ps.listener(srv); err == nil {
				ps.configureEvents(b)
				if l.ticks%pingTicks == 0 {
					b.sendInternal(pingFrame) // one that hangs tells nothing, and gives no error
				}
			}
		}
	}
}

// closeAffected closes the clients that may have missed a message of a group's master.
func (ps *pubsub) closeAffected(group int) {
	for _, s := range ps.l.sessions {
		for sub := range s.subs.set {
			if s.discovery.port != sentinelPort && ps.mayComeFrom(sub, group) {
				s.abort()
				break
			}
		}
	}
}

// mayComeFrom says whether messages of a subscription may be published at a group.
func (ps *pubsub) mayComeFrom(sub subscription, group int) bool {
	if !slices.ContainsFunc(ps.l.table.Owners, func(index int) bool { return ps.l.table.Targets[index].Group == group }) {
		return false // nothing is published there
	}
	if sub.kind == toPattern && strings.ContainsAny(sub.name, `*?[\`) || strings.HasPrefix(sub.name, eventPrefix) {
		return true
	}
	r := ps.l.table.Slots[topology.SlotOf([]byte(sub.name))]
	return r == nil || r.Group == group
}

// ownerChannel is where it is told that another server speaks from here on: about a group's messages
// (succession), or about the keys of slots that move (cutOver).
const ownerChannel = fence.OwnerChannel

// onMarker takes a mark from that channel.
func (ps *pubsub) onMarker(b *backend, mark string) {
	if h := ps.handovers[b.srv.Group]; h != nil && h.marker == mark {
		h.markSeen(b.srv)
	}
	ps.cutOver(b.srv.Group, mark)
}

// handover passes the listening on from a master to the one that a switchover puts in its place
// (COMMANDS P4). A replica tells its own subscribers all that is published at its master, in the same
// order. So the loop listens there, too, and publishes a mark at the master: what comes before the
// mark is taken from the master, what comes behind it from the replica. Nothing is lost, and nothing
// told twice. The loop acknowledges the hold only after that.
type handover struct {
	epoch    uint64 // of the promotion
	from, to *server
	marker   string
	// seen says which of the two have told the mark.
	seen struct{ from, to bool }
	// until is when the loop does not wait any longer. Its clients are closed then, as after a failover.
	until int64
}

// handoverTimeout is how long a switchover waits for a loop's succession.
const handoverTimeout = 500 * time.Millisecond

func (h *handover) done() bool { return h.seen.from && h.seen.to }

func (h *handover) markSeen(s *server) {
	h.seen.from = h.seen.from || s == h.from
	h.seen.to = h.seen.to || s == h.to
}

// isCandidate says whether a server is about to be its group's master, and is listened at already.
func (ps *pubsub) isCandidate(s *server) bool {
	h := ps.handovers[s.Group]
	return h != nil && h.to == s
}

// adopt begins and ends successions as the table has it.
func (ps *pubsub) adopt(t *routing.Table) {
	for group, h := range ps.handovers {
		if next := t.Switchovers[group]; next.Epoch == h.epoch {
			continue
		}
		delete(ps.handovers, group)
		if !h.done() || h.to.role != routing.RoleMaster { // too late, or given up
			ps.closeAffected(group)
		}
	}
	for group, next := range t.Switchovers {
		if ps.handovers[group] == nil && len(ps.channels) > 0 {
			ps.startHandover(group, next)
		}
	}
}

func (ps *pubsub) startHandover(group int, next routing.Switchover) {
	l := ps.l
	h := &handover{epoch: next.Epoch, from: l.servers[next.From], to: l.servers[next.To], until: l.now + int64(handoverTimeout)}
	h.marker = l.r.marker(l.index, next.Epoch)
	if ps.handovers == nil {
		ps.handovers = make(map[int]*handover)
	}
	ps.handovers[group] = h
	_, err := ps.listen(h.to, func(reply []byte) {
		if master, err := h.from.ready(0); err == nil && !resp.IsError(reply) {
			master.sendInternal(string(resp.AppendCommandStrings(nil, "PUBLISH", ownerChannel, h.marker)))
		}
	})
	if err != nil {
		h.until = l.now
	}
}

// settledEpoch returns the epoch up to which no succession is under way that a switchover waits for.
func (ps *pubsub) settledEpoch(epoch uint64) uint64 {
	for _, h := range ps.handovers {
		if !h.done() && ps.l.now < h.until {
			epoch = min(epoch, h.epoch-1)
		}
	}
	return epoch
}

// Keyspace events tell of keys on channels of these names: __keyspace@0__:key has the event as its
// message, __keyevent@0__:event the key.
const (
	eventPrefix = "__key"
	expired     = "expired"
)

// isAuthoritative says whether a message that a server tells is for clients: only one server speaks for its
// group, and for a key.
func (ps *pubsub) isAuthoritative(b *backend, channel, text []byte) bool {
	kind, name, isEvent := bytes.Cut(channel, []byte("__:"))
	isEvent = isEvent && bytes.HasPrefix(kind, []byte(eventPrefix))
	what, key := text, name
	if isEvent && bytes.HasPrefix(kind, []byte("__keyevent")) {
		what, key = name, text
	}
	if isEvent && (fence.IsReserved(key) || !ps.ownsEvents(b.srv.Group, topology.SlotOf(key))) {
		return false
	}
	h := ps.handovers[b.srv.Group]
	switch {
	case h == nil:
		return true
	case b.srv == h.from:
		return !h.seen.from || isEvent && string(what) == expired // replicas tell of an expiry as a deletion
	default:
		return h.seen.to
	}
}

// ownsEvents says whether a group speaks for the keys of a slot (COMMANDS E2). A move's copies and its
// deletions are events like others, and say that keys are gone which live.
func (ps *pubsub) ownsEvents(group, slot int) bool {
	if h := ps.l.holds[slot]; h != nil {
		return group == h.From.Group || h.arrived && group == h.To.Group
	}
	r := ps.l.table.Slots[slot]
	return r != nil && r.Group == group
}

// cutOver notes that a group has all keys of a move's batch: what it tells of them from now on is news
// (COMMANDS E3).
func (ps *pubsub) cutOver(group int, mark string) {
	for _, h := range ps.l.holds {
		if h.To.Group == group && fence.OwnerMark(h.Since) == mark {
			h.arrived = true
		}
	}
}

// evictRecipients closes the subscribers that miss the message which starts with head.
func (ps *pubsub) evictRecipients(head []byte) {
	_, head, _ = bytes.Cut(head, []byte("\n"))
	kind, head := resp.CutBulk(head)
	name, _ := resp.CutBulk(head)
	for k := range numSubscriptionKinds {
		if c := ps.channels[subscription{k, string(name)}]; c != nil && string(kind) == k.prefix()+"message" {
			for len(c.sessions) > 0 {
				c.sessions[0].evict()
			}
		}
	}
}

// marker names something that a loop does once for a table.
func (r *Router) marker(loop int, epoch uint64) string {
	return fmt.Sprintf("%s:%d:%d", r.token, loop, epoch)
}
