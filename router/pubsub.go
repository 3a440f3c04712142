package router

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"codis/migrate/fence"
	"codis/raftstore/topology"
	"codis/router/command"
	"codis/router/internal/routing"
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

// PUBSUB counts the clients of all nodes (COMMANDS P7). The query is published on queryChannel, and every loop with
// subscribers publishes its counts on the channel that the query names. PUBLISH returns how many will reply.
const (
	queryChannel = fence.Prefix + "ask"
	replyChannel = fence.Prefix + "answer:"
	// pubsubTimeout bounds the wait. Loops that do not reply are omitted.
	pubsubTimeout = time.Second
	// maxPubSubQueries bounds concurrent queries, since each reply lists all subscriptions of a loop.
	maxPubSubQueries = 4
)

// introspect handles PUBSUB CHANNELS, NUMSUB, NUMPAT, SHARDCHANNELS and SHARDNUMSUB.
func (ps *pubsub) introspect(s *session, cmd *command.Command, args [][]byte) {
	args = cloneArgs(args)
	r := ps.l.r
	var masters []routing.Target
	if srv := ps.l.healthyMaster(); srv != nil {
		masters = append(masters, srv.Target)
	}
	for _, index := range ps.l.table.Masters {
		masters = append(masters, ps.l.table.Targets[index])
	}
	s.inBackground(cmd, func(ctx context.Context) []byte {
		r.pubsubQueries <- struct{}{}
		defer func() { <-r.pubsubQueries }()
		ctx, cancel := context.WithTimeout(ctx, pubsubTimeout)
		defer cancel()
		clients, err := r.countSubscribers(ctx, masters)
		if err != nil {
			return resp.AppendError(nil, "ERR PUBSUB: "+err.Error())
		}
		return appendPubSub(cmd, args, clients)
	})
}

// countSubscribers queries all loops of all nodes, through the first reachable master.
func (r *Router) countSubscribers(ctx context.Context, masters []routing.Target) (map[subscription]int64, error) {
	clients := make(map[subscription]int64)
	if len(masters) == 0 {
		return clients, nil
	}
	var at routing.Target
	var subscriber *resp.Client
	var err error
	for _, at = range masters {
		if subscriber, err = r.dialTool(ctx, at, 0); err == nil {
			break
		}
	}
	if err != nil {
		return nil, err
	}
	defer subscriber.Close()
	publisher, err := r.dialTool(ctx, at, 0)
	if err != nil {
		return nil, err
	}
	defer publisher.Close()
	channel := replyChannel + r.token + ":" + strconv.FormatInt(r.nextID.Add(1), 10)
	if _, err := subscriber.Do(ctx, "SUBSCRIBE", channel); err != nil {
		return nil, err
	}
	lapsed, lapsedLoops := r.lapsedListeners(ctx, publisher)
	loops, err := publisher.Do(ctx, "PUBLISH", queryChannel, channel)
	if err != nil {
		return nil, err
	}
	for missing := loops.Int - lapsedLoops; missing > 0; missing-- {
		message, err := subscriber.Receive(ctx)
		if err != nil {
			break
		}
		if len(message.Array) != 3 {
			continue
		}
		fields, _, _ := resp.ArrayLen(message.Array[2].Str)
		size := int64(2*len(message.Array[2].Str) + max(fields, 0)/3*subscriptionCost)
		if size > fairShare {
			if !r.budget.reserve(size, r.MemoryBudget()) {
				return nil, errors.New("counting the subscriptions needs more memory than the proxy has left (node-memory-limit)")
			}
			defer r.budget.used.Add(-size)
		}
		counts, _, err := resp.ParseReply(message.Array[2].Str)
		if err != nil {
			continue
		}
		if n := len(counts.Array); n%3 == 1 && slices.Contains(lapsed, string(counts.Array[n-1].Str)) {
			missing++ // not one of the awaited replies
			continue
		}
		for row := range slices.Chunk(counts.Array, 3) {
			if len(row) == 3 {
				clients[subscription{subscriptionKind(row[0].Int), string(row[1].Str)}] += row[2].Int
			}
		}
	}
	return clients, nil
}

// reportCounts publishes this loop's subscriber counts on the server that delivered the query.
func (ps *pubsub) reportCounts(b *backend, channel []byte) {
	counts := resp.AppendArray(nil, 3*len(ps.channels)+1)
	for sub, c := range ps.channels {
		counts = resp.AppendInt(counts, int64(sub.kind))
		counts = resp.AppendBulkString(counts, sub.name)
		counts = resp.AppendInt(counts, int64(len(c.sessions)))
	}
	counts = resp.AppendBulkString(counts, ps.l.r.cfg.NodeID) // older versions ignore an incomplete row
	if to, err := b.srv.readyFor(0, len(counts)); err == nil && bytes.HasPrefix(channel, []byte(replyChannel)) {
		to.sendInternal(string(resp.AppendCommand(nil, []byte("PUBLISH"), channel, counts)))
	}
}

func appendPubSub(cmd *command.Command, args [][]byte, clients map[subscription]int64) []byte {
	kind := toChannel
	if strings.Contains(cmd.Name, "shard") {
		kind = toShard
	}
	switch {
	case cmd.Local == command.LocalPubSubNumPat:
		n := int64(0)
		for sub, count := range clients {
			if sub.kind == toPattern && count > 0 {
				n++
			}
		}
		return resp.AppendInt(nil, n)
	case cmd.Local == command.LocalPubSubNumSub || cmd.Local == command.LocalPubSubShardNumSub:
		b := resp.AppendArray(nil, 2*(len(args)-2))
		for _, name := range args[2:] {
			b = resp.AppendInt(resp.AppendBulk(b, name), clients[subscription{kind, string(name)}])
		}
		return b
	}
	var names []string
	for sub, count := range clients {
		if count > 0 && sub.kind == kind && (len(args) < 3 || command.Glob(string(args[2]), sub.name)) {
			names = append(names, sub.name)
		}
	}
	slices.Sort(names)
	return resp.Append(nil, names)
}
