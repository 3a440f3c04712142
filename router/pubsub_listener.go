package router

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"time"

	"codis/migrate/fence"
	"codis/router/internal/routing"
	"codis/router/resp"
)

// A listener is a loop's pub/sub connection to a master. It has all subscriptions of the loop's clients, and forwards
// messages to them, except those on the cluster's reserved channels.

// listenerName returns the client name of pub/sub connections. They never write, so the name is not a fence.Owner and fencing does
// not kill them.
func (r *Router) listenerName() string { return "listener:" + r.cfg.NodeID + "@" + r.token }

// deliver handles a message from a listener.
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
		return // a subscribe or unsubscribe confirmation
	}
	if len(rest) != 2 {
		return
	}
	channel, text := rest[0].Str, rest[1].Str
	if sub.kind == toChannel && fence.IsReserved(channel) {
		switch string(channel) {
		case queryChannel:
			if b.srv.role == routing.RoleMaster { // a promotion candidate receives it too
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
		if s.isSubscribing() {
			s.inTurn(message)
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

// listener returns a server's listener. If it must connect, subscribers may have missed messages. They are closed, which makes client
// libraries resubscribe (COMMANDS P3). That waits for the new listener, so that they get the other groups' messages until then.
func (ps *pubsub) listener(s *server) (b *backend, err error) {
	if b := s.currentListener(); b != nil {
		return b, nil
	}
	return ps.listen(s, func(reply []byte) {
		if resp.IsError(reply) { // for example, it is still loading its data
			ps.l.post(func() { b.abort(errBackendClosed) })
		} else if ps.relaysFrom(s) {
			ps.closeSubscribers()
		}
	})
}

// relaysFrom reports whether subscribers depend on a server's messages.
func (ps *pubsub) relaysFrom(s *server) bool {
	h := ps.handovers[s.Group]
	return ownsSlots(ps.l.table, s.Group) && (h == nil || s != h.from || !h.done())
}

// listeners returns the listeners that a new subscription needs, and opens those that are missing.
func (ps *pubsub) listeners() (all []*backend) {
	l := ps.l
	for group, next := range l.table.Switchovers {
		if ps.handovers[group] == nil { // there was no subscriber, so the candidate's messages can be used from the start
			h := ps.addHandover(group, next)
			h.seen.from, h.seen.to = true, true
		}
	}
	for _, srv := range l.servers {
		if srv.role == routing.RoleMaster || ps.isCandidate(srv) {
			if b, err := ps.listener(srv); err == nil {
				all = append(all, b)
			}
		}
	}
	return all
}

// listen opens a listener, and calls done when it has all subscriptions.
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

// sendConfirmed sends subscription commands. RESP3 confirms them only with push messages, so a PING marks their
// completion.
func (b *backend) sendConfirmed(frame []byte, done func(reply []byte)) {
	b.request(append(frame[:len(frame):len(frame)], pingFrame...), done)
}

// configureEvents applies the cluster's notify-keyspace-events to a listener's server, which covers restarted masters
// and promotion candidates (COMMANDS E1). The server's own value remains while the setting is unset.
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

// checkListeners keeps listeners on all masters while there are subscribers, and on no replicas except promotion
// candidates.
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
					b.sendInternal(pingFrame) // detects a hung server
				}
			}
		}
	}
}

// closeSubscribers closes the loop's subscribers after a gap in a master's messages. Any of them may have missed one, because
// scripts and transactions publish on the group of their keys, whatever the channel.
func (ps *pubsub) closeSubscribers() {
	for _, s := range ps.l.sessions {
		if s.subs.confirmed {
			s.abort()
		}
	}
}

// ownsSlots reports whether a group has slots. No message is published on a group without any.
func ownsSlots(t *routing.Table, group int) bool {
	return slices.ContainsFunc(t.Owners, func(index int) bool { return t.Targets[index].Group == group })
}

// ownerChannel carries marker messages that tell a loop when to switch to another server's messages. See handover and cutOver.
const ownerChannel = fence.OwnerChannel

// onMarker handles a message on ownerChannel.
func (ps *pubsub) onMarker(b *backend, mark string) {
	if h := ps.handovers[b.srv.Group]; h != nil && h.marker == mark {
		h.markSeen(b.srv)
	}
	ps.cutOver(b.srv.Group, mark)
}

// handover moves a loop's subscriptions to the new master in a switchover (COMMANDS P4). A replica delivers its
// master's messages in the same order, so the loop subscribes on both and publishes a marker. It takes messages from
// the master before the marker and from the replica after it, without loss or duplicates. Then it acknowledges the
// pause.
type handover struct {
	epoch    uint64 // the promotion's epoch
	from, to *server
	marker   string
	// seen records which servers have delivered the marker.
	seen struct{ from, to bool }
	// until is the deadline, after which the loop closes its subscribers as it does after a failover.
	until int64
}

// handoverTimeout is how long a switchover waits for a handover.
const handoverTimeout = 500 * time.Millisecond

func (h *handover) done() bool { return h.seen.from && h.seen.to }

func (h *handover) markSeen(s *server) {
	h.seen.from = h.seen.from || s == h.from
	h.seen.to = h.seen.to || s == h.to
}

// isCandidate reports whether a server is the target of a handover.
func (ps *pubsub) isCandidate(s *server) bool {
	h := ps.handovers[s.Group]
	return h != nil && h.to == s
}

// adopt starts and finishes handovers for a new table.
func (ps *pubsub) adopt(t *routing.Table) {
	for group, h := range ps.handovers {
		if next := t.Switchovers[group]; next.Epoch == h.epoch {
			continue
		}
		delete(ps.handovers, group)
		if (!h.done() || h.to.role != routing.RoleMaster) && ownsSlots(t, group) { // timed out or abandoned
			ps.closeSubscribers()
		}
	}
	for group, next := range t.Switchovers {
		if ps.handovers[group] == nil && len(ps.channels) > 0 {
			ps.startHandover(group, next)
		}
	}
}

func (ps *pubsub) addHandover(group int, next routing.Switchover) *handover {
	l := ps.l
	h := &handover{epoch: next.Epoch, from: l.servers[next.From], to: l.servers[next.To], until: l.now + int64(handoverTimeout)}
	h.marker = l.r.marker(l.index, next.Epoch)
	if ps.handovers == nil {
		ps.handovers = make(map[int]*handover)
	}
	ps.handovers[group] = h
	return h
}

func (ps *pubsub) startHandover(group int, next routing.Switchover) {
	h := ps.addHandover(group, next)
	_, err := ps.listen(h.to, func(reply []byte) {
		if master, err := h.from.ready(0); err == nil && !resp.IsError(reply) {
			master.sendInternal(string(resp.AppendCommandStrings(nil, "PUBLISH", ownerChannel, h.marker)))
		}
	})
	if err != nil {
		h.until = ps.l.now
	}
}

// settledEpoch caps epoch just below that of the oldest unfinished handover.
func (ps *pubsub) settledEpoch(epoch uint64) uint64 {
	for _, h := range ps.handovers {
		if !h.done() && ps.l.now < h.until {
			epoch = min(epoch, h.epoch-1)
		}
	}
	return epoch
}

// evictRecipients closes the subscribers of a message that had to be discarded. head holds the message's first bytes.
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

// marker returns a value that is unique to a loop and epoch.
func (r *Router) marker(loop int, epoch uint64) string {
	return fmt.Sprintf("%s:%d:%d", r.token, loop, epoch)
}
