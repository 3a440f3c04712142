package router

import (
	"bytes"
	"context"
	"errors"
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
	// pubsubTimeout bounds the wait. Loops that do not reply are omitted.
	pubsubTimeout = time.Second
	// maxPubSubQueries bounds concurrent queries, since each answer lists all subscriptions of a loop.
	maxPubSubQueries = 4
)

// introspect handles PUBSUB CHANNELS, NUMSUB, NUMPAT, SHARDCHANNELS and SHARDNUMSUB.
func (ps *pubsub) introspect(s *session, cmd *command.Command, args [][]byte) {
	args = cloneArgs(args)
	r := ps.l.r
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

// countSubscribers queries all loops of all nodes.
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
	answers := replyChannel + r.token + ":" + strconv.FormatInt(r.nextID.Add(1), 10)
	if _, err := hear.Do(ctx, "SUBSCRIBE", answers); err != nil {
		return nil, err
	}
	loops, err := ask.Do(ctx, "PUBLISH", queryChannel, answers)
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

// reportCounts publishes the counts of this loop where the question has come from.
func (ps *pubsub) reportCounts(b *backend, channel []byte) {
	counts := resp.AppendArray(nil, 3*len(ps.channels))
	for sub, c := range ps.channels {
		counts = resp.AppendInt(counts, int64(sub.kind))
		counts = resp.AppendBulkString(counts, sub.name)
		counts = resp.AppendInt(counts, int64(len(c.sessions)))
	}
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
	b := resp.AppendArray(nil, len(names))
	for _, name := range names {
		b = resp.AppendBulkString(b, name)
	}
	return b
}
