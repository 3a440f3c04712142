package router

import (
	"bytes"
	"context"
	"errors"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"codis/migrate/fence"
	"codis/router/command"
	"codis/router/internal/routing"
	"codis/router/resp"
)

// PUBSUB counts the clients of all nodes (COMMANDS P7). The query is published on queryChannel, and every loop with
// subscribers publishes its counts on the channel that the query names. PUBLISH returns how many will reply.
const (
	queryChannel = fence.Prefix + "ask"
	replyChannel = fence.Prefix + "answer:"
	// pubsubTimeout bounds a query, and the time in which failed ones are repeated.
	pubsubTimeout = time.Second
	// pubsubFirstTimeout bounds the first queries, so that a stalled master leaves time to try another one.
	pubsubFirstTimeout = 250 * time.Millisecond
	pubsubRetryDelay   = 10 * time.Millisecond
	// maxPubSubQueries bounds concurrent queries, since each reply lists all subscriptions of a loop.
	maxPubSubQueries = 4
)

var (
	errCountIncomplete = errors.New("an event loop has not replied")
	errCountTooLarge   = errors.New("counting the subscriptions needs more memory than the proxy has left (node-memory-limit)")
)

// introspect handles PUBSUB CHANNELS, NUMSUB, NUMPAT, SHARDCHANNELS and SHARDNUMSUB.
func (ps *pubsub) introspect(s *session, cmd *command.Command, args [][]byte) {
	args = cloneArgs(args)
	r, healthy := ps.l.r, ps.l.healthyMaster()
	first := slices.IndexFunc(ps.l.table.Owners, func(index int) bool { return ps.l.servers[index] == healthy })
	s.inBackground(cmd, func(ctx context.Context) []byte {
		clients, err := r.countSubscribers(ctx, max(first, 0))
		if err != nil {
			return resp.AppendError(nil, "ERR PUBSUB: "+err.Error())
		}
		return appendPubSub(cmd, args, clients)
	})
}

// countSubscribers queries all loops of all nodes. It tries the masters in turn, from the given position in Table.Owners.
// A loop can miss one query, because the master fails or changes. One that misses two is on a node that is down, and is omitted.
func (r *Router) countSubscribers(ctx context.Context, position int) (map[subscription]int64, error) {
	start := time.Now()
	r.pubsubQueries <- struct{}{}
	defer func() { <-r.pubsubQueries }()
	for missed := false; ; position++ {
		t := r.table.Load()
		masters := t.Owners
		if len(masters) == 0 {
			if masters = t.Masters; len(masters) == 0 {
				return nil, nil
			}
		}
		timeout := pubsubTimeout
		if time.Since(start) < pubsubFirstTimeout {
			timeout = pubsubFirstTimeout
		}
		attempt, cancel := context.WithTimeout(ctx, timeout)
		clients, err := r.countThrough(attempt, t.Targets[masters[position%len(masters)]])
		cancel()
		switch incomplete := errors.Is(err, errCountIncomplete); {
		case err == nil, incomplete && missed:
			return clients, nil
		case incomplete:
			missed = true
		case errors.Is(err, errCountTooLarge), time.Since(start) > pubsubTimeout, !r.sleep(ctx, pubsubRetryDelay):
			return nil, err
		}
	}
}

// countThrough sends one query through a master. With errCountIncomplete, it also returns the counts that have arrived.
func (r *Router) countThrough(ctx context.Context, at routing.Target) (map[subscription]int64, error) {
	subscriber, err := r.dialTool(ctx, at, 0)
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
	if info, err := publisher.Do(ctx, "INFO", "replication"); err != nil {
		return nil, err
	} else if resp.ParseInfo(info.Text())["role"] == "slave" { // loops with a newer table have closed their listeners
		return nil, errors.New(at.Addr + " is no longer a master")
	}
	clients := make(map[subscription]int64)
	for missing := loops.Int - lapsedLoops; missing > 0; missing-- {
		message, err := subscriber.Receive(ctx)
		if e, ok := errors.AsType[net.Error](err); ok && e.Timeout() {
			return clients, errCountIncomplete
		} else if err != nil {
			return nil, err
		}
		if len(message.Array) != 3 {
			continue
		}
		fields, _, _ := resp.ArrayLen(message.Array[2].Str)
		size := int64(2*len(message.Array[2].Str) + max(fields, 0)/3*subscriptionCost)
		if size > fairShare {
			if !r.budget.reserve(size, r.MemoryBudget()) {
				return nil, errCountTooLarge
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
