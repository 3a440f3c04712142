package router

import (
	"bytes"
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

// PUBLISH goes to the master of its channel's slot, like a write of a key with that name, and
// each loop listens at all masters for its clients (COMMANDS P1). So it does not matter where a
// message was published: in a transaction next to its keys, by a script, through another node,
// before or after a move.
//
//	SUBSCRIBE ─► every listener: SUBSCRIBE, PING ─► all have answered: confirmed ─► messages
//	                                   a listener ends: connect again, close who missed something

// subscription is a channel, a pattern or a shard channel that clients subscribe to.
type subscription struct {
	kind subscriptionKind
	name string
}

type subscriptionKind uint8

const (
	toChannel subscriptionKind = iota
	toPattern
	toShard
	numSubscriptionKinds
)

// prefix is what stands before the words of the kind's commands and messages.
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

// subscribing is a SUBSCRIBE whose confirmation is missing, since some masters have not
// answered yet. Clients act on the confirmation: they read what there is, and rely on hearing
// of each change after that (COMMANDS P2).
type subscribing struct {
	s       *session
	q       *request
	subs    []subscription
	missing int
	failed  []byte
}

// subscribe answers SUBSCRIBE, PSUBSCRIBE and SSUBSCRIBE.
func (s *session) subscribe(cmd *command.Command, args [][]byte) (taken bool) {
	l := s.l
	switch {
	case !l.table.RESP3:
		s.answer(cmd, []byte("-ERR subscriptions require servers of version 6.0 or newer, see CODIS.GROUPS\r\n"))
		return true
	case !s.enterExclusive():
		return false
	case s.overSubscribed(cmd, args):
		return true
	case slices.ContainsFunc(args[1:], fence.IsReserved):
		s.fail(cmd, errReserved)
		return true
	case slices.ContainsFunc(args[1:], func(name []byte) bool { return len(name) > maxChannelName }):
		s.fail(cmd, fmt.Errorf("ERR a channel name or pattern may have at most %d bytes", maxChannelName))
		return true
	case len(l.table.Masters) == 0:
		s.fail(cmd, l.noOwner(0))
		return true
	}
	if free, answered := s.onPromotion(cmd); !free {
		return answered
	}
	if slices.ContainsFunc(l.table.Masters, func(index int) bool { return s.awaits(l.servers[index]) }) {
		return false
	}
	p := &subscribing{s: s, subs: make([]subscription, 0, len(args)-1), missing: len(l.table.Masters)}
	for _, name := range args[1:] {
		p.subs = append(p.subs, subscription{kindOf(cmd.Name), string(name)})
	}
	for _, sub := range p.subs { // before anything is asked: a listener that opens meanwhile subscribes to all
		l.register(sub)
	}
	p.q = s.newRequest(cmd)
	p.q.state = requestBackground
	s.pause |= pauseBackground
	frame := appendBatches(nil, "subscribe", p.subs)
	for _, index := range l.table.Masters {
		srv := l.servers[index]
		b, err := srv.listener()
		if err != nil {
			p.answered(srv.appendError(nil, err))
			continue
		}
		b.ask(frame, p.answered)
	}
	return true
}

// A server closes the shared listener if a request or its confirmations exceed its limits, which are at least 1 MB.
const (
	maxChannelName = 512 << 10
	batchBytes     = 16 << 10
)

// appendBatches encodes SUBSCRIBE or UNSUBSCRIBE for any number of subscriptions as commands of moderate size.
func appendBatches(dst []byte, verb string, subs []subscription) []byte {
	for len(subs) > 0 {
		n, kind := 0, subs[0].kind
		for size := 0; n < len(subs) && subs[n].kind == kind && size < batchBytes; n++ {
			size += len(subs[n].name) + bulkOverhead
		}
		dst = resp.AppendBulkString(resp.AppendArray(dst, 1+n), kind.prefix()+verb)
		for _, sub := range subs[:n] {
			dst = resp.AppendBulkString(dst, sub.name)
		}
		subs = subs[n:]
	}
	return dst
}

// overSubscribed refuses what would be more subscriptions than one client may have.
func (s *session) overSubscribed(cmd *command.Command, args [][]byte) bool {
	kind, limits := kindOf(cmd.Name), &s.l.table.Limits
	limit, setting := limits.MaxChannels, "pubsub-max-channels"
	if kind == toPattern {
		limit, setting = limits.MaxPatterns, "pubsub-max-patterns"
	}
	if s.subsOf[kind]+len(args)-1 <= limit {
		return false
	}
	s.fail(cmd, fmt.Errorf("ERR a client may have at most %d subscriptions of this kind, see CODIS.CONFIG GET %s", limit, setting))
	return true
}

// answered takes a master's answer to the PING behind SUBSCRIBE.
func (p *subscribing) answered(reply []byte) {
	if resp.IsError(reply) && p.failed == nil {
		p.failed = bytes.Clone(reply)
	}
	if p.missing--; p.missing > 0 {
		return
	}
	s := p.q.sess
	l := p.s.l
	var out []byte
	for _, sub := range p.subs {
		if s != nil && p.failed == nil {
			l.join(s, sub)
			out = s.appendEvent(out, sub.kind.prefix()+"subscribe", sub)
		}
		l.unregister(sub)
	}
	l.flushUnused()
	if p.failed != nil {
		out = p.failed
	} else {
		p.q.silent = false // also with CLIENT REPLY OFF: it is no reply
	}
	if s != nil {
		s.limit()
	}
	l.complete(p.q, out)
	if s != nil {
		s.unpause(pauseBackground)
	}
}

// channel is who listens to a subscription in one loop. pending counts the clients that wait
// for its confirmation.
type channel struct {
	sessions []*session
	pending  int
	// shared2 and shared3 hold the latest messages for slow RESP2 and RESP3 subscribers.
	shared2, shared3 *poll.Shared
}

func (l *loop) register(sub subscription) *channel {
	c := l.channels[sub]
	if c == nil {
		if l.channels == nil {
			l.channels = make(map[subscription]*channel)
		}
		c = new(channel)
		l.channels[sub] = c
	}
	c.pending++
	return c
}

func (l *loop) unregister(sub subscription) {
	l.channels[sub].pending--
	l.dropUnused(sub)
}

func (l *loop) join(s *session, sub subscription) {
	if s.addSub(sub) {
		c := l.channels[sub]
		c.sessions = append(c.sessions, s)
	}
}

// addSub returns false if the session has the subscription already.
func (s *session) addSub(sub subscription) bool {
	if _, has := s.subs[sub]; has {
		return false
	}
	if s.subs == nil {
		s.subs = make(map[subscription]struct{})
	}
	s.subs[sub] = struct{}{}
	s.subsOf[sub.kind]++
	s.subBytes += subscriptionCost + len(sub.name)
	return true
}

// dropUnused ends a subscription at the masters with its last client, so that PUBLISH says 0
// when nobody listens (COMMANDS P6).
func (l *loop) dropUnused(sub subscription) {
	if c := l.channels[sub]; c.pending > 0 || len(c.sessions) > 0 {
		return
	}
	delete(l.channels, sub)
	l.unused = append(l.unused, sub)
}

// flushUnused unsubscribes the listeners from what dropUnused has collected.
func (l *loop) flushUnused() {
	if len(l.unused) == 0 {
		return
	}
	frame := appendBatches(nil, "unsubscribe", l.unused)
	l.unused = nil
	if len(l.channels) == 0 {
		l.channels = nil // a map never shrinks
	}
	for _, srv := range l.servers {
		if b := srv.currentListener(); b != nil {
			b.ask(frame, func([]byte) {})
		}
	}
}

// part ends one subscription of a session.
func (s *session) part(sub subscription) {
	if _, has := s.subs[sub]; !has {
		return
	}
	delete(s.subs, sub)
	s.subsOf[sub.kind]--
	s.subBytes -= subscriptionCost + len(sub.name)
	if len(s.subs) == 0 {
		s.subs = nil
	}
	if s.entrance == fromSentinelClients {
		return // see awaitSwitches
	}
	c := s.l.channels[sub]
	i := slices.Index(c.sessions, s)
	c.sessions = slices.Delete(c.sessions, i, i+1)
	s.l.dropUnused(sub)
}

func (s *session) partAll() {
	for sub := range s.subs {
		s.part(sub)
	}
	s.l.flushUnused()
}

// unsubscribe answers UNSUBSCRIBE, PUNSUBSCRIBE and SUNSUBSCRIBE.
func (s *session) unsubscribe(cmd *command.Command, args [][]byte) {
	kind := kindOf(cmd.Name)
	var subs []subscription
	for _, name := range args[1:] {
		subs = append(subs, subscription{kind, string(name)})
	}
	if len(subs) == 0 {
		for sub := range s.subs {
			if sub.kind == kind {
				subs = append(subs, sub)
			}
		}
	}
	var out []byte
	for _, sub := range subs {
		s.part(sub)
		out = s.appendEvent(out, kind.prefix()+"unsubscribe", sub)
	}
	s.l.flushUnused()
	if len(subs) == 0 {
		out = s.appendEvent(nil, kind.prefix()+"unsubscribe", subscription{kind: kind})
	}
	s.limit()
	s.l.stats.ObserveLocal(cmd, out)
	s.inTurn(out) // also with CLIENT REPLY OFF: it is no reply
}

// flushLimit bounds how long a hung master delays an UNSUBSCRIBE.
const flushLimit = 250 * time.Millisecond

// flushMessages reports whether everything that was published before the session's next request has been delivered. If
// not, the session pauses for one round trip on each listener.
func (s *session) flushMessages() bool {
	const step = "flush messages"
	if len(s.subs) == 0 || slices.Contains(s.asked, step) {
		return true
	}
	l, missing := s.l, 1
	resume := func() { s.goOn(step) }
	timer := time.AfterFunc(flushLimit, func() { l.post(resume) })
	answered := func([]byte) {
		if missing--; missing == 0 && timer.Stop() {
			l.post(resume)
		}
	}
	for _, index := range l.table.Masters {
		if b := l.servers[index].currentListener(); b != nil {
			missing++
			b.ask(nil, answered)
		}
	}
	s.pause |= pauseBackground
	answered(nil)
	return false
}

// appendEvent writes that a subscription has begun or ended, with how many are left: of shard
// channels, or of all others. A subscription without a name stands for none.
func (s *session) appendEvent(dst []byte, word string, sub subscription) []byte {
	left := s.subsOf[toShard]
	if sub.kind != toShard {
		left = len(s.subs) - left
	}
	if s.protocol == resp.RESP3 {
		dst = resp.AppendPush(dst, 3)
	} else {
		dst = resp.AppendArray(dst, 3)
	}
	dst = resp.AppendBulkString(dst, word)
	if sub.name == "" {
		dst = s.protocol.AppendAs(dst, resp.AppendNull(nil))
	} else {
		dst = resp.AppendBulkString(dst, sub.name)
	}
	return resp.AppendInt(dst, int64(left))
}

// publish sends PUBLISH or SPUBLISH to the master of the channel's slot.
func (s *session) publish(cmd *command.Command, args [][]byte, frame []byte) (taken bool) {
	if fence.IsReserved(args[1]) {
		s.fail(cmd, errReserved)
		return true
	}
	slot := topology.SlotOf(args[1])
	srv, taken := s.masterOf(cmd, slot)
	if srv != nil {
		s.forward(cmd, srv, slot, frame)
		return true
	}
	return taken
}

// PUBSUB counts the clients of all nodes, since some libraries wait for as many answers as NUMSUB
// says (COMMANDS P7). The question is published: every loop that has subscribers, at any node,
// listens to askChannel at all masters, and publishes its counts on the channel that the question
// names. PUBLISH tells how many answers there will be.
const (
	askChannel    = fence.Prefix + "ask"
	answerChannel = fence.Prefix + "answer:"
	// pubsubTimeout bounds how long PUBSUB waits for them. Who does not answer is left out.
	pubsubTimeout = time.Second
	// maxPubSubQueries bounds concurrent queries, since each answer lists all subscriptions of a loop.
	maxPubSubQueries = 4
)

// pubsub answers PUBSUB CHANNELS, NUMSUB, NUMPAT, SHARDCHANNELS and SHARDNUMSUB.
func (s *session) pubsub(cmd *command.Command, args [][]byte) {
	args = cloneArgs(args)
	r := s.l.r
	s.inBackground(cmd, func(ctx context.Context) []byte {
		r.pubsubQueries <- struct{}{}
		defer func() { <-r.pubsubQueries }()
		ctx, cancel := context.WithTimeout(ctx, pubsubTimeout)
		defer cancel()
		clients, err := r.countSubscribers(ctx)
		if err != nil {
			return resp.AppendError(nil, "ERR PUBSUB: "+err.Error())
		}
		return appendPubSub(cmd, args, clients)
	})
}

// countSubscribers asks all loops of all nodes.
func (r *Router) countSubscribers(ctx context.Context) (map[subscription]int64, error) {
	clients := make(map[subscription]int64)
	t := r.table.Load()
	if len(t.Masters) == 0 {
		return clients, nil
	}
	var at routing.Target
	var hear *resp.Client
	var err error
	for _, index := range t.Masters { // any will do, but one may be dead
		at = t.Targets[index]
		if hear, err = r.dialTool(ctx, at, 0); err == nil {
			break
		}
	}
	if err != nil {
		return nil, err
	}
	defer hear.Close()
	ask, err := r.dialTool(ctx, at, 0)
	if err != nil {
		return nil, err
	}
	defer ask.Close()
	answers := answerChannel + r.token + ":" + strconv.FormatInt(r.nextID.Add(1), 10)
	if _, err := hear.Do(ctx, "SUBSCRIBE", answers); err != nil {
		return nil, err
	}
	loops, err := ask.Do(ctx, "PUBLISH", askChannel, answers)
	if err != nil {
		return nil, err
	}
	for range loops.Int {
		message, err := hear.Receive(ctx)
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
		for row := range slices.Chunk(counts.Array, 3) {
			if len(row) == 3 {
				clients[subscription{subscriptionKind(row[0].Int), string(row[1].Str)}] += row[2].Int
			}
		}
	}
	return clients, nil
}

// answerCount publishes the counts of this loop where the question has come from.
func (b *backend) answerCount(channel []byte) {
	l := b.l
	counts := resp.AppendArray(nil, 3*len(l.channels))
	for sub, c := range l.channels {
		counts = resp.AppendInt(counts, int64(sub.kind))
		counts = resp.AppendBulkString(counts, sub.name)
		counts = resp.AppendInt(counts, int64(len(c.sessions)))
	}
	if to, err := b.srv.readyFor(0, len(counts)); err == nil && bytes.HasPrefix(channel, []byte(answerChannel)) {
		to.sendOwn(string(resp.AppendCommand(nil, []byte("PUBLISH"), channel, counts)))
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
	b := resp.AppendArray(nil, len(names))
	for _, name := range names {
		b = resp.AppendBulkString(b, name)
	}
	return b
}
