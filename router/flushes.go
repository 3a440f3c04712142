package router

import (
	"context"
	"slices"
	"sync"
	"time"

	"codis/migrate/fence"
	"codis/raftstore/topology"
	"codis/router/command"
	"codis/router/resp"
)

const (
	// A node records up to flushBurst flushes immediately, and then one every flushInterval. Each is a Raft entry.
	flushBurst    = 10
	flushInterval = 10 * time.Second
	// maxPendingFlushes bounds the clients whose flushes wait for their turn.
	maxPendingFlushes = 32
)

// flush is a FLUSHALL or FLUSHDB that a client has sent.
type flush struct {
	who string
	topology.FlushNote
}

func newFlush(s *session, cmd *command.Command, db int) flush {
	f := flush{who: s.login.caller(s) + " via " + s.l.r.cfg.NodeID, FlushNote: topology.FlushNote{At: time.Now().UnixMilli()}}
	if cmd.Name == "flushdb" {
		f.DB = &db
	}
	return f
}

// mark writes the flush's marker, with which a rewind finds the state exactly before it. Call it before sending the flush.
func (f flush) mark(b *backend) {
	if b.l.table.Journaled(b.srv.Group) {
		b.request(resp.AppendCommandStrings(nil, fence.Marker(fence.EventFlush, f.At)...), func([]byte) {})
	}
}

// flushLog records flushes in the cluster's history.
type flushLog struct {
	wake chan struct{}

	mu      sync.Mutex // guards pending
	pending []flush
}

// add queues a flush without blocking. If the same user and host already have one queued, it only counts as a repeat.
func (log *flushLog) add(f flush) {
	log.mu.Lock()
	defer log.mu.Unlock()
	if at := slices.IndexFunc(log.pending, func(p flush) bool {
		return topology.WithoutPort(p.who) == topology.WithoutPort(f.who) && (p.DB == nil) == (f.DB == nil) && (p.DB == nil || *p.DB == *f.DB)
	}); at >= 0 {
		log.pending[at].Repeats++
	} else if len(log.pending) < maxPendingFlushes {
		log.pending = append(log.pending, f)
	}
	if len(log.wake) == 0 {
		log.wake <- struct{}{}
	}
}

// take removes the queued flush with the fewest repeats, so that an application that flushes often delays no other.
func (log *flushLog) take() (f flush, found bool) {
	log.mu.Lock()
	defer log.mu.Unlock()
	if len(log.pending) == 0 {
		return f, false
	}
	slices.SortStableFunc(log.pending, func(a, b flush) int { return a.Repeats - b.Repeats })
	f, log.pending = log.pending[0], log.pending[1:]
	return f, true
}

// recordFlushes proposes the queued flushes until ctx is done.
func (r *Router) recordFlushes(ctx context.Context) {
	for due := time.Now(); ctx.Err() == nil; {
		f, found := r.flushes.take()
		wake, turn := r.flushes.wake, (<-chan time.Time)(nil)
		if found {
			// A longer wait than an election, because the history is the only record of who has flushed.
			attempt, cancel := context.WithTimeout(ctx, time.Minute)
			if _, err := r.cfg.Propose(attempt, topology.Command{Who: f.who, Body: f.FlushNote}); err != nil && ctx.Err() == nil {
				r.log.Warn("a flush is not in the history", "client", f.who, "at", topology.FormatTime(f.At), "error", err)
			}
			cancel()
			due = time.Now().Add(max(time.Until(due), 0) + flushInterval)
			wake, turn = nil, time.After(time.Until(due)-(flushBurst-1)*flushInterval)
		}
		select {
		case <-wake:
		case <-turn:
		case <-ctx.Done():
		}
	}
}
