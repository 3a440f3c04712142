package router

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strconv"

	"codis/migrate/fence"
	"codis/migrate/keyspace"
	"codis/raftstore/topology"
	"codis/router/command"
	"codis/router/internal/cursor"
	"codis/router/internal/routing"
	"codis/router/resp"
)

// scanCount is the COUNT option of the SCANs that the proxy itself runs.
const scanCount = "1000"

// slotsInfo answers SLOTSINFO [start [count]] as a server of Codis does: pairs of slot and
// number of keys, for the slots that have any. SLOTSINFO addr, as its proxies have it, is about
// the slots of one master. Stock servers keep no index by
// slot, so this walks the keys of the groups concerned, on a goroutine.
func (s *session) slotsInfo(cmd *command.Command, args [][]byte) {
	start, count, only := 0, topology.SlotCount, routing.AnyMaster
	if len(args) == 2 && bytes.IndexByte(args[1], ':') >= 0 {
		if only = s.l.table.MasterAt(string(args[1])); only == routing.AnyMaster {
			s.answer(cmd, resp.AppendError(nil, fmt.Sprintf("ERR backend server '%.100s' not found: CODIS.GROUPS lists the masters", args[1])))
			return
		}
		args = args[:1]
	}
	for i, into := range []*int{&start, &count} {
		if len(args) <= i+1 {
			break
		}
		n, err := strconv.Atoi(string(args[i+1]))
		if err != nil || n < 0 || i == 0 && n >= topology.SlotCount {
			s.answer(cmd, []byte(badSlotText))
			return
		}
		*into = n
	}
	if len(args) > 3 {
		s.answer(cmd, []byte(syntaxText))
		return
	}
	end := start + min(count, topology.SlotCount-start)
	r, db := s.l.r, s.db
	s.inBackground(cmd, func(ctx context.Context) []byte {
		counts, err := r.countKeys(ctx, keysAt{only, db}, start, end)
		if err != nil {
			return resp.AppendError(nil, "ERR SLOTSINFO: "+err.Error())
		}
		var b []byte
		rows := 0
		for slot, n := range counts {
			if n > 0 {
				rows++
				b = resp.AppendArray(b, 2)
				b = resp.AppendInt(b, int64(slot))
				b = resp.AppendInt(b, n)
			}
		}
		return append(resp.AppendArray(nil, rows), b...)
	})
}

// slotsMapping answers SLOTSMAPPING [slot] as a proxy of Codis does. A slot's row has its number, its master, where it is
// migrated from, which is always empty since a slot stays with its master until all keys have moved, and lists of the
// replicas that are read from, or null.
func (s *session) slotsMapping(cmd *command.Command, args [][]byte) {
	t := s.l.table
	row := func(b []byte, slot int) []byte {
		master, replicas := "", []int(nil)
		if owner := t.Owner(slot); owner != nil {
			master = t.Targets[owner.Master].Addr
			if t.ReadFrom != routing.ReadMaster {
				replicas = owner.Replicas
			}
		}
		b = resp.AppendBulkString(resp.AppendArray(b, 4), strconv.Itoa(slot))
		b = resp.AppendBulkString(resp.AppendBulkString(b, master), "")
		if len(replicas) == 0 {
			return append(b, s.nullArray()...)
		}
		b = resp.AppendArray(resp.AppendArray(b, 1), len(replicas))
		for _, index := range replicas {
			b = resp.AppendBulkString(b, t.Targets[index].Addr)
		}
		return b
	}
	switch len(args) {
	case 1:
		b := resp.AppendArray(nil, topology.SlotCount)
		for slot := range topology.SlotCount {
			b = row(b, slot)
		}
		s.answer(cmd, b)
	case 2:
		slot, err := strconv.Atoi(string(args[1]))
		if err != nil || slot < 0 || slot >= topology.SlotCount {
			s.answer(cmd, []byte(badSlotText))
			return
		}
		s.answer(cmd, row(nil, slot))
	default:
		s.answer(cmd, cmd.AppendArityError(nil))
	}
}

// countKeys counts the keys of a database in the slots start to end-1, at one master or all.
func (r *Router) countKeys(ctx context.Context, at keysAt, start, end int) (counts [topology.SlotCount]int64, err error) {
	t := r.table.Load()
	owners := make(map[int]bool) // by index of the master
	for slot := start; slot < end; slot++ {
		if owner := t.Owner(slot); owner != nil && (at.server == routing.AnyMaster || at.server == owner.Master) {
			owners[owner.Master] = true
		}
	}
	for index := range owners {
		if err := r.visit(ctx, t, keysAt{index, at.db}, func(slot int) {
			if slot >= start && slot < end {
				counts[slot]++
			}
		}); err != nil {
			return counts, err
		}
	}
	return counts, nil
}

// countClean answers DBSIZE while servers have keys of slots that they do not serve. These
// have to be told apart one by one.
func (s *session) countClean(cmd *command.Command) {
	r, db := s.l.r, s.db
	s.inBackground(cmd, func(ctx context.Context) []byte {
		n, err := r.countServed(ctx, db)
		if err != nil {
			return resp.AppendError(nil, "ERR DBSIZE: "+err.Error())
		}
		return resp.AppendInt(nil, n)
	})
}

// countServed counts the keys of a database that clients can see.
func (r *Router) countServed(ctx context.Context, db int) (total int64, err error) {
	t := r.table.Load()
	for _, index := range t.Owners {
		if slices.Contains(t.Mixed, index) {
			err = r.visit(ctx, t, keysAt{index, db}, func(int) { total++ })
		} else {
			err = r.dbsize(ctx, t, keysAt{index, db}, &total)
		}
		if err != nil {
			return 0, err
		}
	}
	return total, nil
}

func (r *Router) dbsize(ctx context.Context, t *routing.Table, at keysAt, total *int64) error {
	client, err := r.dialTool(ctx, t.Targets[at.server], at.db)
	if err != nil {
		return err
	}
	defer client.Close()
	size, err := client.Do(ctx, "DBSIZE")
	if err != nil {
		return err
	}
	own, err := client.Do(ctx, fence.CountPermanent()...)
	*total += size.Int - own.Int
	return err
}

// keysAt is a database of a server, which is an index into table.targets.
type keysAt struct{ server, db int }

// visit calls each with the slot of every key that a server holds and serves.
func (r *Router) visit(ctx context.Context, t *routing.Table, at keysAt, each func(slot int)) error {
	client, err := r.dialTool(ctx, t.Targets[at.server], at.db)
	if err != nil {
		return err
	}
	defer client.Close()
	for page, err := range keyspace.Selected(ctx, client.Do) {
		if err != nil {
			return err
		}
		for _, key := range page.Keys {
			if owner := t.Owner(key.Slot); owner != nil && owner.Master == at.server {
				each(key.Slot)
			}
		}
	}
	return nil
}

// slotsScan answers SLOTSSCAN slot cursor [COUNT n] as Codis does: the next cursor and
// keys of that slot. A call may return no key before the end, as SCAN with MATCH does. If
// another group serves the slot meanwhile, that is read from its beginning. So every key that
// exists during the whole scan is returned, some of them twice.
func (s *session) slotsScan(cmd *command.Command, args [][]byte) {
	slot, err := strconv.Atoi(string(args[1]))
	if err != nil || slot < 0 || slot >= topology.SlotCount {
		s.answer(cmd, []byte(badSlotText))
		return
	}
	cursor, err := strconv.ParseUint(string(args[2]), 10, 64)
	if err != nil {
		s.answer(cmd, []byte("-ERR invalid cursor\r\n"))
		return
	}
	count := "10"
	switch {
	case len(args) == 5 && command.OptionIs(args[3], "COUNT"):
		count = string(args[4])
		if n, err := strconv.Atoi(count); err != nil || n < 1 {
			s.answer(cmd, []byte(notIntText))
			return
		}
	case len(args) != 3:
		s.answer(cmd, []byte(syntaxText))
		return
	}
	t, r, db := s.l.table, s.l.r, s.db
	owner := t.Owner(slot)
	if owner == nil {
		s.fail(cmd, s.l.noOwner(slot))
		return
	}
	s.inBackground(cmd, func(ctx context.Context) []byte {
		next, keys, err := r.scanSlot(ctx, t, owner, slotCursor{slot: slot, db: db, at: cursor, count: count})
		if err != nil {
			return resp.AppendError(nil, "ERR SLOTSSCAN: "+err.Error())
		}
		b := resp.AppendArray(nil, 2)
		b = resp.AppendBulkString(b, strconv.FormatUint(next, 10))
		b = resp.AppendArray(b, len(keys))
		for _, key := range keys {
			b = resp.AppendBulkString(b, key)
		}
		return b
	})
}

// slotCursor is one call of SLOTSSCAN.
type slotCursor struct {
	slot, db int
	at       uint64
	count    string
}

// scanSlot reads some keys of a slot from where the cursor stands.
func (r *Router) scanSlot(ctx context.Context, t *routing.Table, owner *routing.Route, c slotCursor) (next uint64, keys []string, err error) {
	group, position := int(c.at&(1<<cursor.GroupBits-1)), c.at>>cursor.GroupBits
	if group != owner.Group {
		position = 0 // the first call, or a cursor of the group that had the slot before
	}
	client, err := r.dialTool(ctx, t.Targets[owner.Master], c.db)
	if err != nil {
		return 0, nil, err
	}
	defer client.Close()
	reply, err := client.Do(ctx, "SCAN", strconv.FormatUint(position, 10), "COUNT", c.count)
	if err != nil {
		return 0, nil, err
	}
	if len(reply.Array) != 2 {
		return 0, nil, fmt.Errorf("%s: SCAN returned %s instead of a cursor and keys", client.Addr(), reply.Kind)
	}
	for _, key := range reply.Array[1].Array {
		if topology.SlotOf(key.Str) == c.slot && !fence.IsReserved(key.Str) {
			keys = append(keys, string(key.Str))
		}
	}
	at, err := strconv.ParseUint(reply.Array[0].Text(), 10, 64)
	switch {
	case err != nil || at > 1<<(64-cursor.GroupBits)-1:
		return 0, nil, fmt.Errorf("%s: SCAN returned the invalid cursor %q", client.Addr(), reply.Array[0].Text())
	case at != 0:
		next = at<<cursor.GroupBits | uint64(owner.Group)
	}
	return next, keys, nil
}
