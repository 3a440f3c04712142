package router

import (
	"fmt"
	"slices"

	"codis/router/command"
	"codis/router/internal/routing"
	"codis/router/internal/stats"
	"codis/router/resp"
)

// pauses holds a loop's view of paused slots and groups, and the sessions that wait for them.
type pauses struct {
	l     *loop
	holds map[int]*hold // by slot
	// promotingSince is when the loop first saw each failover or switchover, by group.
	promotingSince map[int]int64
	// waiting lists the paused sessions. heldBytes is the size of their buffered input, as of the last tick.
	waiting   []waitingSession
	heldBytes int64
	drained   uint64 // see checkDrained
}

// hold is a paused slot.
type hold struct {
	routing.Hold
	// arrived is set once the migration's target has all keys. See cutOver.
	arrived bool
	// seen is when this loop first saw the hold.
	seen int64
}

// waitingSession is a session whose next request is paused in its input buffer. The request is dispatched again when a new table or
// the first lease arrives, or once its deadline has passed.
type waitingSession struct {
	s     *session
	until int64
}

// adoptHolds builds the loop's view of the paused slots of a new table.
func (p *pauses) adoptHolds(t *routing.Table) {
	previous := p.holds
	p.holds = make(map[int]*hold, len(t.Holds))
	for slot, h := range t.Holds {
		next := &hold{Hold: h, seen: p.l.now}
		if was := previous[slot]; was != nil && was.Since == h.Since {
			next.seen, next.arrived = was.seen, was.arrived
		}
		p.holds[slot] = next
	}
}

// waitOrFail pauses a request that has been blocked since the given time. After hold-deadline, or if the wait queue is full, it
// replies with a TRYAGAIN error that names the cause.
func (p *pauses) waitOrFail(s *session, cmd *command.Command, since int64, what string) (replied bool) {
	l := p.l
	limits := &l.table.Limits
	deadline := since + int64(limits.HoldDeadline)
	switch {
	case l.now >= deadline:
		l.stats.HoldRefused[stats.RefusedLate]++
		s.unavailable(cmd, resp.AppendError(nil, fmt.Sprintf("TRYAGAIN %s for longer than hold-deadline, see CODIS.JOBS and CODIS.GROUPS", what)))
	case len(p.waiting) >= limits.HoldRequests || p.heldBytes >= limits.HoldBytes:
		l.stats.HoldRefused[stats.RefusedFull]++
		s.unavailable(cmd, resp.AppendError(nil, fmt.Sprintf("TRYAGAIN %s, and the wait queue is full (hold-max-requests, hold-max-bytes)", what)))
	default:
		p.enqueue(s, deadline)
		return false
	}
	return true
}

// waitingSince returns when the current request was first paused.
func (s *session) waitingSince() int64 {
	if s.waitsSince != 0 {
		return s.waitsSince
	}
	return s.l.now
}

// enqueue pauses the session's next request, at most until deadline.
func (p *pauses) enqueue(s *session, deadline int64) {
	p.l.stats.Held++
	s.pause |= pauseHeld
	p.waiting = append(p.waiting, waitingSession{s, deadline})
	p.heldBytes += int64(len(s.in) - s.inPos)
}

// resumeAll makes all waiting sessions dispatch their requests again.
func (p *pauses) resumeAll() {
	waiting := p.waiting
	p.waiting, p.heldBytes = nil, 0
	for _, w := range waiting {
		w.s.unpause(pauseHeld)
	}
}

// tick resumes the sessions whose deadline has passed.
func (p *pauses) tick() {
	kept := p.waiting[:0]
	for _, w := range p.waiting {
		switch {
		case w.s.closed:
		case p.l.now >= w.until:
			w.s.unpause(pauseHeld)
		default:
			kept = append(kept, w)
		}
	}
	clear(p.waiting[len(kept):])
	p.waiting = kept
	p.heldBytes = 0
	for _, w := range kept {
		p.heldBytes += int64(len(w.s.in) - w.s.inPos)
	}
}

// checkDrained reports the newest epoch whose paused slots have no request in flight on this loop.
func (p *pauses) checkDrained() {
	l := p.l
	epoch := l.pubsub.settledEpoch(l.table.Epoch)
	for slot, h := range p.holds {
		if p.busy(slot, h) {
			epoch = min(epoch, h.Since-1)
		}
	}
	if epoch > p.drained {
		p.drained = epoch
		l.r.noteDrained(l.index, epoch)
	}
}

// busy reports whether a paused slot has requests in flight.
func (p *pauses) busy(slot int, h *hold) bool {
	l := p.l
	return l.inflight[slot]+l.inflight[everySlot] > 0 ||
		l.servers[h.From.Master].mayFlushLate(!format4Migrating(h.Slot)) || l.servers[h.To.Master].mayFlushLate(!format4Migrating(h.Slot))
}

// noteDrained records that a loop has drained an epoch. The node acknowledges the epoch once all loops have.
func (r *Router) noteDrained(index int, epoch uint64) {
	r.ackMu.Lock()
	defer r.ackMu.Unlock()
	r.drainedEpochs[index] = epoch
	if least := slices.Min(r.drainedEpochs); least > r.acked {
		r.acked = least
		r.cfg.Acked(least)
	}
}

// AckedEpoch returns the epoch up to which all loops have drained, as last passed to
// Config.Acked.
func (r *Router) AckedEpoch() uint64 {
	r.ackMu.Lock()
	defer r.ackMu.Unlock()
	return r.acked
}

// wait pauses a request that has been blocked since the given time. It returns false if hold-deadline has expired or the wait queue
// is full.
func (p *pauses) wait(s *session, since int64) bool {
	limits := &p.l.table.Limits
	deadline := since + int64(limits.HoldDeadline)
	if p.l.now >= deadline || len(p.waiting) >= limits.HoldRequests || p.heldBytes >= limits.HoldBytes {
		return false
	}
	p.enqueue(s, deadline)
	return true
}

// adoptPromotions records when each promotion was first seen.
func (p *pauses) adoptPromotions(t *routing.Table) {
	if len(t.Promoting) == 0 && len(p.promotingSince) == 0 {
		return
	}
	since := make(map[int]int64, len(t.Promoting))
	for _, group := range t.Promoting {
		since[group] = p.l.now
		if was, ok := p.promotingSince[group]; ok {
			since[group] = was
		}
	}
	p.promotingSince = since
}
