package keyscan

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strconv"

	"codis/raftstore/topology"
	"codis/router/command"
	"codis/router/internal/cursor"
	"codis/router/internal/routing"
	"codis/router/resp"
)

const (
	maxKeysBytes = 64 << 20
	reserveStep  = 64 << 10 // the smallest reservation
)

var errBadSlot = errors.New("ERR invalid slot number, must be between 0 and 1023")

// Work produces a command's reply, in RESP3. It blocks.
type Work func(context.Context) ([]byte, error)

// Prepare parses KEYS, RANDOMKEY, SLOTSINFO, SLOTSSCAN or DBSIZE. It neither blocks nor retains args.
func (r Reader) Prepare(t *routing.Table, cmd *command.Command, args [][]byte) (Work, error) {
	if len(t.Owners) == 0 && (cmd.Local == command.LocalKeys || cmd.Local == command.LocalRandomKey) {
		return nil, r.NoOwner(0) // an empty reply would make a cluster that is being restored look empty
	}
	switch cmd.Local {
	case command.LocalKeys:
		pattern := string(args[1])
		return func(ctx context.Context) ([]byte, error) { return r.keys(ctx, pattern) }, nil
	case command.LocalRandomKey:
		return r.random, nil
	case command.LocalSlotsInfo:
		return r.slotsInfo(t, args)
	case command.LocalSlotsScan:
		return r.slotsScan(t, args)
	}
	return r.count, nil
}

// keys handles KEYS with a complete SCAN, so that no server blocks (COMMANDS S10).
func (r Reader) keys(ctx context.Context, pattern string) ([]byte, error) {
	keys := cursor.NewKeySet()
	reserved, refusal := int64(0), ""
	defer func() { r.Release(reserved) }()
	err := r.Walk(ctx, pattern, func(key string) bool {
		keys.Add(key)
		switch more := keys.Memory() - reserved; {
		case keys.Size() > maxKeysBytes:
			refusal = "-ERR the reply to KEYS exceeds 64 MB, use SCAN\r\n"
		case more < reserveStep:
		case r.Reserve(more):
			reserved += more
		default:
			refusal = "-OOM KEYS needs more memory than the proxy has left (node-memory-limit), use SCAN\r\n"
		}
		return refusal == ""
	})
	if err != nil || refusal != "" {
		return []byte(refusal), err
	}
	return keys.Reply(), nil
}

func parseSlot(arg []byte) (slot int, ok bool) {
	slot, err := strconv.Atoi(string(arg))
	return slot, err == nil && slot >= 0 && slot < topology.SlotCount
}

// slotsInfo parses Codis 3's SLOTSINFO [start [count]] and SLOTSINFO addr.
func (r Reader) slotsInfo(t *routing.Table, args [][]byte) (Work, error) {
	start, count, master, ok := 0, topology.SlotCount, routing.AnyMaster, true
	if len(args) == 2 && bytes.IndexByte(args[1], ':') >= 0 {
		if master = t.MasterAt(string(args[1])); master == routing.AnyMaster {
			return nil, fmt.Errorf("ERR backend server '%.100s' not found: CODIS.GROUPS lists the masters", args[1])
		}
	} else if len(args) > 1 {
		start, ok = parseSlot(args[1])
	}
	var err error
	if len(args) > 2 {
		count, err = strconv.Atoi(string(args[2]))
	}
	switch {
	case !ok || err != nil || count < 0:
		return nil, errBadSlot
	case len(args) > 3:
		return nil, command.ErrSyntax
	}
	end := start + min(count, topology.SlotCount-start)
	return func(ctx context.Context) ([]byte, error) { return r.countBySlot(ctx, master, start, end) }, nil
}

// slotsScan parses Codis 3's SLOTSSCAN slot cursor [COUNT n].
func (r Reader) slotsScan(t *routing.Table, args [][]byte) (Work, error) {
	slot, ok := parseSlot(args[1])
	from, err := strconv.ParseUint(string(args[2]), 10, 64)
	count := "10"
	switch {
	case !ok:
		return nil, errBadSlot
	case err != nil:
		return nil, errors.New("ERR invalid cursor")
	case len(args) == 5 && command.OptionIs(args[3], "COUNT"):
		count = string(args[4])
		if n, err := strconv.Atoi(count); err != nil || n < 1 {
			return nil, errors.New("ERR value is not an integer or out of range")
		}
	case len(args) != 3:
		return nil, command.ErrSyntax
	}
	if t.Owner(slot) == nil {
		return nil, r.NoOwner(slot)
	}
	return func(ctx context.Context) ([]byte, error) { return r.scanSlot(ctx, t, slot, from, count) }, nil
}

// SlotsMapping handles Codis 3's SLOTSMAPPING [slot]. Each row has the slot, its master, an always empty migration
// source, and the readable replicas or null.
func SlotsMapping(t *routing.Table, cmd *command.Command, args [][]byte, null []byte) []byte {
	row := func(b []byte, slot int) []byte {
		master, replicas := "", []string(nil)
		if owner := t.Owner(slot); owner != nil {
			master = t.Targets[owner.Master].Addr
			for _, index := range owner.Replicas {
				replicas = append(replicas, t.Targets[index].Addr)
			}
		}
		b = resp.AppendStrings(resp.AppendArray(b, 4), strconv.Itoa(slot), master, "")
		if len(replicas) == 0 || t.ReadFrom == routing.ReadMaster {
			return append(b, null...)
		}
		return resp.Append(b, resp.List{replicas})
	}
	switch len(args) {
	case 1:
		b := resp.AppendArray(nil, topology.SlotCount)
		for slot := range topology.SlotCount {
			b = row(b, slot)
		}
		return b
	case 2:
		if slot, ok := parseSlot(args[1]); ok {
			return row(nil, slot)
		}
		return resp.AppendError(nil, errBadSlot.Error())
	}
	return cmd.AppendArityError(nil)
}
