package router

import (
	"bytes"
	"slices"
	"strings"
	"time"

	"codis/migrate/fence"
	"codis/raftstore/topology"
	"codis/router/command"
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
func (b *backend) deliver(message []byte) {
	l := b.l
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
		case askChannel:
			if b.srv.role == routing.RoleMaster { // a successor hears it, too
				b.answerCount(text)
			}
		case ownerChannel:
			b.turned(string(text))
		}
		return
	}
	c := l.channels[sub]
	if c == nil || fence.IsReserved(channel) || !b.speaks(channel, text) {
		return
	}
	l.fanOut(c, message, true)
	message[0] = '*'
	l.fanOut(c, message, false)
}

// fanOut sends a message to a channel's RESP3 or RESP2 subscribers. Those that can't take it immediately share one copy.
func (l *loop) fanOut(c *channel, message []byte, resp3 bool) {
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
		if len(c.sessions) == 1 || s.unsent == 0 && len(s.out)+len(message) < directWrite {
			s.write(message)
			continue
		}
		if s.unsent == 0 && len(message) < directWrite {
			s.writeNow(message)
			continue
		}
		if part == nil {
			*last, part = l.poll.Extend(*last, message)
		}
		if len(s.out) > 0 {
			s.writeNow(nil)
		}
		l.stats.BytesOut += uint64(len(part))
		s.conn.WriteShared(*last, part)
		s.checkOutput()
	}
	if part != nil {
		(*last).Release()
	}
}

// listener returns the connection that is subscribed for this loop's clients. When it has to be
// made while clients are subscribed, the last one was cut off, or the group has another master,
// and they may have missed messages. They are closed: that is the only sign that libraries know,
// and they subscribe again at once (COMMANDS P3).
func (s *server) listener() (*backend, error) {
	if b := s.currentListener(); b != nil {
		return b, nil
	}
	missed := false
	for _, c := range s.l.channels {
		missed = missed || len(c.sessions) > 0
	}
	return s.listen(func(reply []byte) {
		if missed && !resp.IsError(reply) {
			s.l.closeDeaf(s.Group)
		}
	})
}

// listen makes a listener, and calls done when it hears everything.
func (s *server) listen(done func(reply []byte)) (*backend, error) {
	b, err := s.connect(&s.conns, listenerLane)
	if err != nil {
		return nil, err
	}
	b.wantEvents()
	frames := resp.AppendCommandStrings(nil, "SUBSCRIBE", askChannel, ownerChannel)
	for sub := range s.l.channels {
		frames = append(frames, resp.AppendCommandStrings(nil, sub.kind.prefix()+"subscribe", sub.name)...)
	}
	b.ask(frames, done)
	return b, nil
}

func (s *server) currentListener() *backend {
	if len(s.conns) <= listenerLane {
		return nil
	}
	return s.conns[listenerLane]
}

// ask sends a command that changes what a listener hears. In RESP3 the server answers it by
// messages, or by an error. So a PING behind it tells that it is done.
func (b *backend) ask(frame []byte, done func(reply []byte)) {
	b.request(append(frame[:len(frame):len(frame)], pingFrame...), done)
}

// request sends a command of the router's own that writes nothing, and passes its reply to done.
func (b *backend) request(frame []byte, done func(reply []byte)) {
	q := b.l.newRequest(nil, uint8(command.FamilyPubSub))
	q.readonly = true
	q.then = func(l *loop, q *request, reply []byte) {
		done(reply)
		l.freeRequest(q)
	}
	b.send(q, frame)
}

// wantEvents gives the server the keyspace events that are set for the cluster, so all masters at which
// anybody listens have them: after a restart, too, and a new one before it is the master (COMMANDS E1).
// What a server has by itself stays as long as nothing is set.
func (b *backend) wantEvents() {
	events := b.l.table.Limits.Events
	if b.events == events {
		return
	}
	b.events = events
	b.request(resp.AppendCommandStrings(nil, "CONFIG", "SET", routing.EventsParameter, events), func(reply []byte) {
		if resp.IsError(reply) {
			b.l.complain("server rejected notify-keyspace-events, subscribers will not receive its keyspace events",
				"group", b.srv.Group, "server", b.srv.Addr, "reply", strings.TrimSpace(string(reply)))
		}
	})
}

// checkListeners has every master listened at, while anybody is subscribed, and nobody else but the
// candidates of switchovers.
func (l *loop) checkListeners() {
	for _, srv := range l.servers {
		if b := srv.currentListener(); b != nil && srv.role != routing.RoleMaster && !l.isSuccessor(srv) {
			b.giveUp(errBackendClosed)
		}
	}
	if len(l.channels) == 0 {
		return
	}
	for _, index := range l.table.Masters {
		if srv := l.servers[index]; srv.role == routing.RoleMaster {
			if b, err := srv.listener(); err == nil {
				b.wantEvents()
				if l.ticks%pingTicks == 0 {
					b.sendOwn(pingFrame) // one that hangs tells nothing, and gives no error
				}
			}
		}
	}
}

// closeDeaf closes the clients that may have missed a message of a group's master.
func (l *loop) closeDeaf(group int) {
	for _, s := range l.sessions {
		for sub := range s.subs {
			if s.entrance != fromSentinelClients && l.mayComeFrom(sub, group) {
				s.abort()
				break
			}
		}
	}
}

// mayComeFrom says whether messages of a subscription may be published at a group.
func (l *loop) mayComeFrom(sub subscription, group int) bool {
	if !slices.ContainsFunc(l.table.Owners, func(index int) bool { return l.table.Targets[index].Group == group }) {
		return false // nothing is published there
	}
	if sub.kind == toPattern && strings.ContainsAny(sub.name, `*?[\`) || strings.HasPrefix(sub.name, eventPrefix) {
		return true
	}
	r := l.table.Slots[topology.SlotOf([]byte(sub.name))]
	return r == nil || r.Group == group
}

// ownerChannel is where it is told that another server speaks from here on: about a group's messages
// (succession), or about the keys of slots that move (cutOver).
const ownerChannel = fence.OwnerChannel

// turned takes a mark from that channel.
func (b *backend) turned(mark string) {
	if h := b.l.successions[b.srv.Group]; h != nil && h.mark == mark {
		h.heardBy(b.srv)
	}
	b.l.cutOver(b.srv.Group, mark)
}

// succession passes the listening on from a master to the one that a switchover puts in its place
// (COMMANDS P4). A replica tells its own subscribers all that is published at its master, in the same
// order. So the loop listens there, too, and publishes a mark at the master: what comes before the
// mark is taken from the master, what comes behind it from the replica. Nothing is lost, and nothing
// told twice. The loop acknowledges the hold only after that.
type succession struct {
	epoch    uint64 // of the promotion
	from, to *server
	mark     string
	// heard says which of the two have told the mark.
	heard struct{ from, to bool }
	// until is when the loop does not wait any longer. Its clients are closed then, as after a failover.
	until int64
}

// successionTime is how long a switchover waits for a loop's succession.
const successionTime = 500 * time.Millisecond

func (h *succession) done() bool { return h.heard.from && h.heard.to }

func (h *succession) heardBy(s *server) {
	h.heard.from = h.heard.from || s == h.from
	h.heard.to = h.heard.to || s == h.to
}

// isSuccessor says whether a server is about to be its group's master, and is listened at already.
func (l *loop) isSuccessor(s *server) bool {
	h := l.successions[s.Group]
	return h != nil && h.to == s
}

// adoptSuccessions begins and ends successions as the table has it.
func (l *loop) adoptSuccessions(t *routing.Table) {
	for group, h := range l.successions {
		if next := t.Switchovers[group]; next.Epoch == h.epoch {
			continue
		}
		delete(l.successions, group)
		if !h.done() || h.to.role != routing.RoleMaster { // too late, or given up
			l.closeDeaf(group)
		}
	}
	for group, next := range t.Switchovers {
		if l.successions[group] == nil && len(l.channels) > 0 {
			l.succeed(group, next)
		}
	}
}

func (l *loop) succeed(group int, next routing.Switchover) {
	h := &succession{epoch: next.Epoch, from: l.servers[next.From], to: l.servers[next.To], until: l.now + int64(successionTime)}
	h.mark = l.r.markOf(l.index, next.Epoch)
	if l.successions == nil {
		l.successions = make(map[int]*succession)
	}
	l.successions[group] = h
	_, err := h.to.listen(func(reply []byte) {
		if master, err := h.from.ready(0); err == nil && !resp.IsError(reply) {
			master.sendOwn(string(resp.AppendCommandStrings(nil, "PUBLISH", ownerChannel, h.mark)))
		}
	})
	if err != nil {
		h.until = l.now
	}
}

// succeeding returns the epoch up to which no succession is under way that a switchover waits for.
func (l *loop) succeeding(epoch uint64) uint64 {
	for _, h := range l.successions {
		if !h.done() && l.now < h.until {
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

// speaks says whether a message that a server tells is for clients: only one server speaks for its
// group, and for a key.
func (b *backend) speaks(channel, text []byte) bool {
	l := b.l
	kind, name, isEvent := bytes.Cut(channel, []byte("__:"))
	isEvent = isEvent && bytes.HasPrefix(kind, []byte(eventPrefix))
	what, key := text, name
	if isEvent && bytes.HasPrefix(kind, []byte("__keyevent")) {
		what, key = name, text
	}
	if isEvent && (fence.IsReserved(key) || !l.serves(b.srv.Group, topology.SlotOf(key))) {
		return false
	}
	h := l.successions[b.srv.Group]
	switch {
	case h == nil:
		return true
	case b.srv == h.from:
		return !h.heard.from || isEvent && string(what) == expired // replicas tell of an expiry as a deletion
	default:
		return h.heard.to
	}
}

// serves says whether a group speaks for the keys of a slot (COMMANDS E2). A move's copies and its
// deletions are events like others, and say that keys are gone which live.
func (l *loop) serves(group, slot int) bool {
	if h := l.holds[slot]; h != nil {
		return group == h.From.Group || h.arrived && group == h.To.Group
	}
	r := l.table.Slots[slot]
	return r != nil && r.Group == group
}

// cutOver notes that a group has all keys of a move's batch: what it tells of them from now on is news
// (COMMANDS E3).
func (l *loop) cutOver(group int, mark string) {
	for _, h := range l.holds {
		if h.To.Group == group && fence.OwnerMark(h.Since) == mark {
			h.arrived = true
		}
	}
}
