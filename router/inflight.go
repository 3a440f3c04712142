package router

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"codis/migrate/fence"
	"codis/raftstore/period"
	"codis/raftstore/topology"
	"codis/router/affinity"
	"codis/router/internal/routing"
	"codis/router/resp"
)

// Bounds of a reaper's retry delay.
const (
	reapMin = 50 * time.Millisecond
	reapMax = 2 * time.Second
)

// everySlot is the pseudo-slot of FLUSHALL and FLUSHDB, which affect all slots and a migration's reserved keys. It also covers
// cross-slot requests while one group owns all slots. Such a request waits for every pause, and every pause waits for it to
// complete.
const everySlot = affinity.SeveralSlots

// enter counts a request as in flight in a slot until leave is called. A pause is drained when no loop has a request in flight for
// its slots (SAFETY L3).
func (l *loop) enter(q *request, slot int) {
	l.inflight[slot]++
	l.countSent(q, slot)
	q.slots = append(q.slots, uint16(slot))
}

// enterAll counts a request in several slots, once for each of its keys.
func (l *loop) enterAll(q *request, slots []uint16) {
	for _, slot := range slots {
		l.inflight[slot]++
		l.countSent(q, int(slot))
	}
	q.slots = append(q.slots, slots...)
}

// leave stops counting a request as in flight, after it has completed or failed.
func (l *loop) leave(q *request) {
	for _, slot := range q.slots {
		l.inflight[slot]--
		if q.counted {
			l.writes.Answered.Add(int(slot))
		}
	}
	if q.anyKey && q.counted {
		l.writes.Answered.Add(everySlot)
	}
	q.slots, q.anyKey = q.slots[:0], false
}

// enterScript counts a script as a write to every hot key, unless it is confined to its slot.
func (l *loop) enterScript(q *request, plan *scriptPlan) {
	if !q.anyKey && plan.writesAnyKey {
		q.anyKey = true
		l.countSent(q, everySlot)
	}
}

// unsettledConn is an aborted connection whose requests the server may still run. At startup there is one for every master, because
// a hung server may still hold requests from the node's previous process. See unsettleFormer.
type unsettledConn struct {
	clientID int64
	runID    string
	slots    []uint16
	// former is set if the entry represents all connections of this node's earlier processes.
	former bool
	// flush is set when a FLUSHALL or FLUSHDB is among the requests.
	flush bool
}

// unsettle keeps the slots of a failed connection's requests in flight until the server has confirmed CLIENT KILL ID
// or restarted (SAFETY L3). Replicas are exempt, and so are abandoned masters, see adoptRoles.
func (b *backend) unsettle(slots []uint16) {
	if len(slots) == 0 {
		return
	}
	h := unsettledConn{clientID: b.clientID, runID: b.runID}
	for _, slot := range slots {
		if slot == everySlot { // counted per server, since this one may never return; see mayFlushLate
			h.flush = true
			continue
		}
		h.slots = append(h.slots, slot)
	}
	at := b.srv
	if at.retired {
		at = at.successor()
	}
	if at == nil || at.role == routing.RoleReplica {
		return
	}
	at.unsettled = append(at.unsettled, h)
	if at.role != routing.RoleAbandoned {
		h.count(b.l, +1)
	}
	at.reap()
}

// count adds change to the in-flight count of each of the connection's slots.
func (h *unsettledConn) count(l *loop, change int32) {
	for _, slot := range h.slots {
		l.inflight[slot] += change
	}
}

func (s *server) countUnsettled(change int32) {
	for i := range s.unsettled {
		s.unsettled[i].count(s.l, change)
	}
}

// reaper is a goroutine that ensures that a server can no longer run the requests of its unsettled connections.
type reaper struct{ stop context.CancelFunc }

func (s *server) stopReaping() {
	if s.reaper != nil {
		s.reaper.stop()
		s.reaper = nil
	}
}

// reap starts a reaper if the server has unsettled connections and none is running.
func (s *server) reap() {
	if s.reaper != nil || len(s.unsettled) == 0 || s.role == routing.RoleAbandoned {
		return
	}
	ctx, stop := context.WithCancel(s.l.r.ctx)
	me := &reaper{stop}
	s.reaper = me
	pending := slices.Clone(s.unsettled)
	s.l.r.spawn(func(context.Context) {
		defer stop()
		if s.reapAll(ctx, pending) {
			s.l.post(func() { s.reaped(me, len(pending)) })
		}
	})
}

// reaped removes the n oldest unsettled connections, which a reaper has killed. It does nothing if that reaper has since been
// stopped.
func (s *server) reaped(by *reaper, n int) {
	if s.reaper != by {
		return
	}
	s.reaper = nil
	for i := range s.unsettled[:n] {
		s.unsettled[i].count(s.l, -1)
	}
	s.unsettled = append([]unsettledConn(nil), s.unsettled[n:]...)
	s.reap() // for connections aborted in the meantime
}

// reapAll retries killAll until it succeeds. It returns false if ctx is done first.
func (s *server) reapAll(ctx context.Context, pending []unsettledConn) bool {
	backoff := period.Backoff{Min: reapMin, Max: reapMax}
	for {
		err := s.killAll(ctx, pending)
		if err == nil {
			return true
		}
		wait := backoff.Next()
		if wait < reapMax && backoff.After(wait) == reapMax { // log only once
			s.l.log.Warn("server may still execute abandoned requests from this node; its slots cannot migrate until CLIENT KILL succeeds, retrying",
				"group", s.Group, "server", s.Addr, "error", err)
		}
		if !s.l.r.sleep(ctx, wait) {
			return false
		}
	}
}

// errNoClientID is returned if CLIENT ID failed. Such connections are settled only when the server restarts.
var errNoClientID = errors.New("the server did not reply to CLIENT ID with an ID")

// killAll returns nil once the server can no longer run any request of the pending connections.
func (s *server) killAll(ctx context.Context, pending []unsettledConn) error {
	client, err := s.l.r.dialTool(ctx, s.Target, 0)
	if err != nil {
		return err
	}
	defer client.Close()
	info, err := fetchServerInfo(ctx, client)
	if err != nil {
		return err
	}
	for _, h := range pending {
		switch {
		case h.former:
			if err := s.l.r.killFormer(ctx, client); err != nil {
				return err
			}
		case h.runID != info["run_id"]: // the server has restarted
		case h.clientID == 0:
			return errNoClientID
		default:
			// Any reply means that the connection is closed.
			if _, err := client.Do(ctx, "CLIENT", "KILL", "ID", strconv.FormatInt(h.clientID, 10)); err != nil {
				return err
			}
		}
	}
	return nil
}

// mayFlushLate reports whether the server may still run a FLUSHALL or FLUSHDB, which would also delete keys that are about to
// migrate there. If earlier is set, the connections of the node's earlier processes count too.
func (s *server) mayFlushLate(earlier bool) bool {
	return s.role != routing.RoleAbandoned && slices.ContainsFunc(s.unsettled, func(h unsettledConn) bool { return h.former && earlier || h.flush })
}

// unsettleFormer runs when the first routing table arrives. It counts each master's slots as in flight until the master has closed
// the connections of the node's earlier processes.
func (l *loop) unsettleFormer() {
	slots := make(map[int][]uint16)
	for slot := range topology.SlotCount {
		if r := l.table.Slots[slot]; r != nil {
			slots[r.Master] = append(slots[r.Master], uint16(slot))
		} else if h, ok := l.table.Holds[slot]; ok && !format4Migrating(h.Slot) {
			slots[h.From.Master] = append(slots[h.From.Master], uint16(slot))
			if h.To != h.From {
				slots[h.To.Master] = append(slots[h.To.Master], uint16(slot))
			}
		}
	}
	for index, slots := range slots {
		s := l.servers[index]
		h := unsettledConn{former: true, slots: slots}
		s.unsettled = append(s.unsettled, h)
		if s.role != routing.RoleAbandoned {
			h.count(l, +1)
		}
		s.reap()
	}
}

// killFormer closes the server's connections that have this node's name and another process's token.
func (r *Router) killFormer(ctx context.Context, client *resp.Client) error {
	_, err := client.EndNamed(ctx, func(name string) bool {
		owner, ok := fence.ParseOwner(name)
		return ok && owner.Node == r.cfg.NodeID && owner.Token != r.token
	})
	return err
}

// fetchServerInfo returns INFO server. It has a run_id, which changes on restart.
func fetchServerInfo(ctx context.Context, client *resp.Client) (resp.Info, error) {
	reply, err := client.Do(ctx, "INFO", "server")
	if err != nil {
		return nil, err
	}
	info := resp.ParseInfo(reply.Text())
	if info["run_id"] == "" {
		return nil, fmt.Errorf("%s: INFO: no run_id in the reply", client.Addr())
	}
	return info, nil
}

// slotsOf returns the slots of the connection's pending writes.
func (b *backend) slotsOf() []uint16 {
	var slots []uint16
	for q := range b.fifo.all() {
		if !q.whole().readonly {
			slots = q.appendSlots(slots)
		}
	}
	slices.Sort(slots)
	return slots
}

// appendSlots appends the slots of a request's keys. A part of a split command contributes only its own slots, so that a hung
// server does not block the slots of other servers.
func (q *request) appendSlots(slots []uint16) []uint16 {
	whole := q.whole()
	if whole == q || len(whole.join.Order) == 0 { // not split by key
		return append(slots, whole.slots...)
	}
	for k, slot := range whole.slots {
		if whole.join.Order[k] == q.part {
			slots = append(slots, slot)
		}
	}
	return slots
}

// countSent counts a write to a slot, if the cache is enabled.
func (l *loop) countSent(q *request, slot int) {
	if l.hot != nil && !q.readonly {
		q.counted = true
		l.writes.Sent.Add(slot)
	}
}

// countInflight counts the writes that are already in flight at the moment the hot-key cache is enabled.
func (l *loop) countInflight() {
	for _, s := range slices.Concat(l.servers, l.retired) {
		for _, b := range s.allConns() {
			for q := range b.fifo.all() {
				if q = q.whole(); q.readonly || q.counted {
					continue
				}
				q.counted = true
				for _, slot := range q.slots {
					l.writes.Sent.Add(int(slot))
				}
				if q.anyKey {
					l.writes.Sent.Add(everySlot)
				}
			}
		}
	}
}
