package router

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"codis/migrate/fence"
	"codis/router/command"
	"codis/router/internal/compose"
	"codis/router/internal/routing"
	"codis/router/resp"
)

const (
	// sweepInterval is the time between two listings of the renames in progress. One that is in both counts as interrupted.
	sweepInterval = time.Second
	// idleSweeps is the number of intervals after which a node lists them without a cause. A server may run a dead node's request late.
	idleSweeps = 30
)

// listedRename is an attempt that the master of a group has recorded in a database.
type listedRename struct {
	compose.Attempt
	group, db int
}

// sweepRenames settles interrupted renames (COMMANDS X6). It looks for them when this node starts or has left one behind, when another
// node loses its lease, and when a master changes.
func (r *Router) sweepRenames(ctx context.Context) {
	var cluster string
	var previous map[listedRename]bool
	for round, due := 1, 0; r.sleep(ctx, sweepInterval); round++ {
		t, was := r.table.Load(), cluster
		if r.cfg.Lapsed != nil {
			cluster = fmt.Sprint(r.cfg.Lapsed(), t.RunIDs, t.Masters, round/idleSweeps)
		}
		if r.unsettledRename.Swap(false) || cluster != was {
			due = 2
		}
		if due == 0 || r.cfg.Clock() >= r.cfg.LeaseUntil() {
			previous = nil
			continue
		}
		due--
		listed := map[listedRename]bool{}
		for _, master := range t.Masters {
			if r.listRenames(ctx, t.Targets[master], listed) != nil {
				due = 2
			}
		}
		for found := range listed {
			if previous[found] && !r.settleRename(ctx, found) {
				due = 2
			}
		}
		previous = listed
	}
}

// listRenames adds a master's attempts to listed.
func (r *Router) listRenames(ctx context.Context, at routing.Target, listed map[listedRename]bool) error {
	ctx, cancel := context.WithTimeout(ctx, 2*sweepInterval)
	defer cancel()
	client, err := r.dialTool(ctx, at, 0)
	if err != nil {
		return err
	}
	defer client.Close()
	info, err := client.Do(ctx, "INFO", "keyspace")
	if err != nil {
		return err
	}
	for name := range resp.ParseInfo(info.Text()) {
		db, err := strconv.Atoi(strings.TrimPrefix(name, "db"))
		if err != nil || db >= maxDatabases {
			continue
		}
		replies, err := client.Pipeline(ctx, []string{"SELECT", strconv.Itoa(db)}, []string{"HKEYS", fence.RenamesKey})
		if err != nil {
			return err
		} else if err := errors.Join(replies[0].Err(), replies[1].Err()); err != nil {
			return err
		}
		for _, field := range replies[1].Strings() {
			if a, ok := compose.ParseAttempt(field); ok {
				listed[listedRename{a, at.Group, db}] = true
			}
		}
	}
	return nil
}

// settleRename settles an attempt, and reports whether nothing is left of it. Like a client's command, it runs under the lease, with
// both slots in flight.
func (r *Router) settleRename(ctx context.Context, found listedRename) bool {
	var c *composition
	if r.eachLoop(ctx, func(l *loop) {
		if l.index == 0 {
			c = l.newSettlement(ctx, found)
		}
	}) != nil || c == nil {
		return false
	}
	call := &compose.Call{Servers: c, Groups: c.groups}
	outcome := call.Settle(found.Attempt)
	c.l.post(func() {
		r.budget.used.Add(-c.reserved)
		c.l.freeRequest(c.q)
	})
	if outcome != compose.Unknown {
		r.log.Info("settled an interrupted RENAME", "group", found.group, "db", found.db, "value", outcome)
	}
	return !call.Unsettled
}

// newSettlement returns the composition that settles an attempt, or nil if one of its slots is paused. The slots may have migrated, so
// the attempt's groups follow those of its keys.
func (l *loop) newSettlement(ctx context.Context, found listedRename) *composition {
	t := l.table
	c := &composition{l: l, db: found.db, cmd: command.Lookup([]byte("rename")), ctx: ctx, lapses: l.lapses}
	for _, key := range []string{found.Source, found.Destination} {
		slot := t.Placement.Slot(found.db, []byte(key))
		if t.Slots[slot] == nil {
			return nil
		}
		c.add(slot, l.servers[t.Slots[slot].Master])
	}
	masterOf := func(group int) int {
		return slices.IndexFunc(l.servers, func(s *server) bool { return s.Group == group && s.role != routing.RoleReplica })
	}
	for i, group := range []int{found.Holder, found.Target} {
		at := masterOf(group)
		if at < 0 { // a removed group has no records, and neither has the server that stands in for it
			at = masterOf(found.group)
		}
		if at < 0 {
			return nil
		}
		c.add(int(c.slots[i]), l.servers[at])
		c.groups[2+i] = group
	}
	c.q = l.newRequest(nil, 0)
	c.q.needsLease = true
	l.enterAll(c.q, c.slots)
	return c
}

// ownConnection is like session.connection for a write that no client has sent.
func (s *server) ownConnection(db int) (*backend, error) {
	if s.role != routing.RoleMaster {
		return nil, errBackendAbandoned
	}
	durable := s.l.table.Limits.DurableReplicas > 0
	b, err := s.readyLarge(ownClient, poolKey(db), durable)
	if err == nil && durable {
		b.durable.writes = true
	}
	return b, err
}
