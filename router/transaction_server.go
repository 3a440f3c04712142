package router

import (
	"context"
	"errors"
	"slices"
	"strconv"

	"codis/migrate/fence"
	"codis/raftstore/topology"
	"codis/router/affinity"
	"codis/router/command"
	"codis/router/internal/cursor"
	"codis/router/internal/routing"
	"codis/router/resp"
)

// This file handles queued commands that the node otherwise serves itself or broadcasts (COMMANDS T6).

// Scripts that hide the cluster's reserved keys.
const (
	countScript  = "return redis.call('dbsize') - redis.call('exists', unpack(ARGV))"
	randomScript = "for i = 1, 100 do local k = redis.call('randomkey') if not k or k:sub(1, #ARGV[1]) ~= ARGV[1] then return k end end"
)

// needsDatabase reports whether a command may be queued only if its whole database is on one server.
func needsDatabase(cmd *command.Command) bool {
	return slices.Contains([]string{"keys", "scan", "randomkey", "dbsize", "flushdb", "flushall"}, cmd.Name)
}

// needsNode reports whether a queued command can run on any server but also needs work on the node.
func needsNode(cmd *command.Command) bool {
	return cmd.Name == "info" || cmd.Name == "script|load" || cmd.Name == "script|exists"
}

// locateDatabase returns the slot of a command for which needsDatabase is true.
func (lc *locator) locateDatabase(s *session, r *affinity.Request) (int, error) {
	use := affinity.Use{Kind: topology.AffinityCommand, Keys: []affinity.Key{{DB: r.DB}}}
	switch slot, whole := lc.l.table.Placement.DatabaseSlot(r.DB); {
	case r.Cmd.Name == "flushall" && lc.l.table.OneGroup:
		return everySlot, nil
	case r.Cmd.Name == "flushall":
		return 0, errors.New(notInTransaction(r.Cmd.Name))
	case whole:
		lc.recordRuled(use)
		return slot, nil
	}
	return everySlot, lc.span(s, r.Cmd, use, errWholeDatabaseIn(r.Cmd))
}

func errWholeDatabaseIn(cmd *command.Command) error {
	return errors.New(notInTransaction(cmd.Name) + " on several groups: use a single group")
}

// readsAllGroups reports whether a command for which needsDatabase is true could be part of a batch that runs on several groups.
func (l *loop) readsAllGroups(r *affinity.Request) bool {
	_, whole := l.table.Placement.DatabaseSlot(r.DB)
	return l.table.Limits.SplitBatches && !l.table.OneGroup && !whole && r.Cmd.Flags.Has(command.FlagReadonly)
}

// placeClusterRead is like place, for a command for which readsAllGroups is true. The command needs no slot, because the node serves it
// itself or, for SCAN, sends it to the group that the cursor names.
func (t *txState) placeClusterRead(r *affinity.Request) (int, error) {
	if !t.open.splits {
		return noSlot, &crossSlot{error: errWholeDatabaseIn(r.Cmd), use: affinity.Use{Kind: topology.AffinityCommand, Keys: []affinity.Key{{DB: r.DB}}}}
	}
	t.open.split = true
	return noSlot, nil
}

// awaitNodeReplies reports whether the queued commands that the node serves have their replies. These describe the moment just before EXEC.
func (t *txState) awaitNodeReplies(s *session) (ready bool) {
	for i := range t.open.commands {
		c := &t.open.commands[i]
		var work func(context.Context) []byte
		switch {
		case c.rewrite != nil:
		case c.cmd.Local == command.LocalInfo:
			work = s.description(c.cmd, t.open.request(i).Args)
		case needsDatabase(c.cmd) && c.slot == noSlot && c.cmd.Name != "scan":
			if s.pending > 0 { // it must see the session's earlier writes
				return s.awaitReplies()
			}
			work = s.keyspaceReply(c.db, c.cmd, t.open.request(i).Args)
		}
		if work == nil {
			continue
		}
		l, protocol, resume := s.l, s.protocol, s.awaitStep(c.cmd.Name)
		l.r.spawn(func(ctx context.Context) {
			reply := protocol.AppendAs(nil, work(ctx))
			l.post(func() {
				c.rewrite = constantReply(reply)
				resume()
			})
		})
		return false
	}
	return true
}

// constantReply replaces a command with PING, and its reply with the given one.
func constantReply(reply []byte) *rewrite {
	return &rewrite{frame: []byte(pingFrame), finish: func([]byte) []byte { return reply }}
}

// slotOfScan returns a slot of the group that a SCAN continues with, or noSlot.
func slotOfScan(l *loop, args [][]byte) int {
	if w, more := nextWalk(l.table, args); more {
		for slot := range topology.SlotCount {
			if l.table.GroupOf(slot) == w.Group {
				return slot
			}
		}
	}
	return noSlot
}

// nextWalk returns the position at which a queued SCAN continues. more is false at the end, or if its cursor is invalid.
func nextWalk(t *routing.Table, args [][]byte) (_ cursor.Keyspace, more bool) {
	encoded, err := strconv.ParseUint(string(args[1]), 10, 64)
	w, ahead := cursor.ParseKeyspace(encoded, t)
	if ahead {
		w = cursor.Start(t)
	}
	w, more = w.Next(t)
	return w, more && err == nil
}

// prepareServerWide is the part of prepare for commands that match needsDatabase or needsNode.
func (c *queued) prepareServerWide(s *session, exec *command.Command, b *backend, args [][]byte) (ready, taken bool) {
	unchanged := func(reply []byte) []byte { return reply }
	if c.slot == noSlot && c.rewrite != nil && c.cmd.Name != "scan" { // the node has served it
		return true, false
	}
	switch c.cmd.Name {
	case "flushdb", "flushall": // a flush also affects paused slots
		c.flush = new(newFlush(s, c.cmd, c.db))
		return s.awaitSlot(exec, everySlot)
	case "script|load":
		s.l.r.scripts.AddLoaded(args[2])
	case "script|exists":
		s.l.scripts.loadQueried(b, c.cmd, args)
	case "dbsize":
		c.rewrite = &rewrite{frame: resp.AppendCommandStrings(nil, append([]string{"EVAL", countScript, "0"}, fence.CountPermanent()[1:]...)...), finish: unchanged}
	case "randomkey":
		c.rewrite = &rewrite{frame: resp.AppendCommandStrings(nil, "EVAL", randomScript, "0", fence.Prefix), finish: unchanged}
	case "keys":
		c.rewrite = &rewrite{finish: withoutReserved}
	case "scan":
		c.rewrite = scanOnce(s.l, c.db, args)
	}
	return true, false
}

// withoutReserved removes the reserved keys from the reply to KEYS.
func withoutReserved(reply []byte) []byte {
	count, header, ok := resp.ArrayLen(reply)
	if !ok {
		return reply
	}
	var keys []byte
	for rest := reply[header:]; len(rest) > 0; {
		var key []byte
		if key, rest = resp.CutBulk(rest); fence.IsReserved(key) {
			count--
		} else {
			keys = resp.AppendBulk(keys, key)
		}
	}
	return append(resp.AppendArray(nil, count), keys...)
}

// scanOnce rewrites a queued SCAN to use the same cursors as outside a transaction. The SCAN cannot be repeated, so its COUNT is
// raised enough for the truncated cursor to advance.
func scanOnce(l *loop, db int, args [][]byte) *rewrite {
	if _, err := strconv.ParseUint(string(args[1]), 10, 64); err != nil {
		return constantReply([]byte(invalidCursorText))
	}
	t := l.table.ForDatabase(db)
	w, more := nextWalk(t, args)
	if !more {
		return constantReply([]byte(scanEndText))
	}
	p := newPage(w, poolKey(db), args)
	p.count = max(p.count, laterCount)
	return &rewrite{frame: p.request(w.Position), finish: func(reply []byte) []byte {
		next, failure := p.add(t, reply)
		if failure != nil {
			return failure
		}
		return p.reply(t, next)
	}}
}

// relabel restores the reserved key that identifies a server's group, after a flush has deleted it. Otherwise a server that
// restarts before the next heartbeat would have data of unknown origin.
func (b *backend) relabel() {
	if frame := b.l.table.Relabel[b.srv.Group]; frame != nil {
		b.request(frame, func([]byte) {})
	}
}
