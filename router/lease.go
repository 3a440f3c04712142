package router

import (
	"codis/router/command"
	"codis/router/internal/routing"
)

const (
	noLeaseText   = "-CLUSTERDOWN this node has lost contact with the cluster: it has no lease, see CODIS.INFO\r\n"
	leaseLostText = "-ERR lease lost, outcome unknown\r\n"
)

// bound reports whether a command may only be served under a lease (SAFETY L1).
func (l *loop) bound(cmd *command.Command) bool {
	switch mode := l.table.Limits.QuorumLoss; {
	case !l.hadLease:
		// The table is the one that the last process had when it stopped. The cluster
		// waits for no acknowledgement of this process before its first lease, so slots
		// may have left meanwhile.
		return true
	case mode == routing.QuorumLossServe:
		return false
	case mode == routing.QuorumLossReads:
		return !cmd.Flags.Has(command.FlagReadonly)
	default:
		return true
	}
}

// leased reports whether the node's lease holds at the time of this round.
func (l *loop) leased() bool { return l.now < l.lease }

// withoutLease rejects a request that needs a lease. During startup it waits for the first lease, up to hold-deadline.
func (s *session) withoutLease(cmd *command.Command) (taken bool) {
	l := s.l
	if starting := !l.hadLease && l.table.Epoch > 0; starting && s.l.pauses.wait(s, s.waitingSince()) {
		return false
	}
	s.answer(cmd, []byte(noLeaseText))
	return true
}

// lapsed reports whether the lease has expired since the connection was asked for.
func (b *backend) lapsed() bool { return !b.l.leased() || b.lapses != b.l.lapses }

// carriesBound reports whether a request waits that needs a lease.
func (b *backend) carriesBound() bool {
	for q := range b.fifo.all() {
		if q.whole().bound {
			return true
		}
	}
	return false
}

// loseLease answers a request whose lease expired between dispatch and reply, and closes
// its session. The cluster may have stopped waiting for this node meanwhile and given the
// slot away, so the server's reply can't be trusted (SAFETY L2).
func (l *loop) loseLease(q *request) {
	l.stats.LeaseLost++
	q.bound = false
	s := q.sess
	l.complete(q, []byte(leaseLostText))
	if s != nil {
		s.close()
	}
}
