package router

import (
	"cmp"

	"codis/router/command"
	"codis/router/internal/routing"
	"codis/router/internal/users"
)

const (
	noLeaseText = "-CLUSTERDOWN this node has lost contact with the cluster: it has no lease, see CODIS.INFO\r\n"
	// unconfirmedText replaces noLeaseText for ACL users, who cannot run CODIS.INFO while the node has no lease.
	unconfirmedText = "-CLUSTERDOWN this node cannot confirm the cluster's users: it has no lease; use another node, or a node password\r\n"
	leaseLostText   = "-ERR lease lost, outcome unknown\r\n"
)

// needsLease reports whether a command may be served only under a lease (SAFETY L1).
func (l *loop) needsLease(cmd *command.Command) bool {
	switch mode := l.table.Limits.QuorumLoss; {
	case !l.hadLease:
		// The table dates from the previous process. The cluster does not wait for this process's acknowledgements before its first
		// lease, so slots may have migrated.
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
	if s.strandedAt = cmp.Or(s.strandedAt, l.now); cmd.Policy == command.PolicyLocal {
		s.unavailable(cmd, []byte(unconfirmedText))
	} else {
		s.unavailable(cmd, []byte(noLeaseText))
	}
	if cmd.Local == command.LocalAuth || cmd.Local == command.LocalHello { // libraries log in only when they connect
		s.close()
	}
	return true
}

// closeStranded disconnects the clients of a node that has not served for one lease period, so that they find another node. Operators'
// connections stay, and so do new ones until they ask for data.
func (l *loop) closeStranded() {
	if l.usersConfirmed() {
		l.strandedSince = 0
		return
	}
	l.strandedSince = cmp.Or(l.strandedSince, l.now)
	for _, s := range l.sessions {
		if s.writes.waiting != nil { // like any blocked client
			s.abort()
		}
		if s.subs.active() || l.hadLease && s.created < l.strandedSince && !s.operator.Load() {
			s.strandedAt = cmp.Or(s.strandedAt, l.now)
		}
		if s.strandedAt != 0 && l.now-max(s.strandedAt, l.strandedSince) >= int64(l.table.Limits.Lease) {
			s.close()
		}
	}
}

// An ACL change completes with a barrier, so a node that holds a lease has seen every acknowledged change. Without a lease, the
// node trusts its ACL users only if on-quorum-loss lets it serve.

// UsersConfirmed reports whether the node may rely on the users in its table.
func (r *Router) UsersConfirmed() bool {
	return r.cfg.Clock() < r.cfg.LeaseUntil() || r.hadLease.Load() && r.table.Load().Limits.QuorumLoss != routing.QuorumLossStop
}

// usersConfirmed is Router.UsersConfirmed for the time and table of this round.
func (l *loop) usersConfirmed() bool {
	return l.leased() || l.hadLease && l.table.Limits.QuorumLoss != routing.QuorumLossStop
}

// canAuthenticate reports whether the node can check a user's password now.
func (l *loop) canAuthenticate(user string) bool {
	return user == users.Default || user == users.Admin || l.usersConfirmed()
}

// unconfirmed reports whether the session's user may have been changed without this node's knowledge.
func (s *session) unconfirmed() bool { return s.login.account != nil && !s.l.usersConfirmed() }

// affectsOnlySession reports whether a local command neither shows nor changes the data, users or other clients. Refusing
// SELECT or MULTI would change the meaning of the commands after it.
func affectsOnlySession(cmd *command.Command) bool {
	switch cmd.Local {
	case command.LocalUnsubscribe, command.LocalInfo, command.LocalRole, command.LocalTime, command.LocalWhoAmI:
		return true
	}
	return cmd.In("@transaction") || cmd.In("@connection") && !cmd.In("@dangerous")
}

// lapsed reports whether the lease has expired at any time since the dial began.
func (b *backend) lapsed() bool { return !b.l.leased() || b.lapses != b.l.lapses }

// carriesBound reports whether any queued request needs a lease.
func (b *backend) carriesBound() bool {
	for q := range b.fifo.all() {
		if q.whole().needsLease {
			return true
		}
	}
	return false
}

// loseLease fails a request whose lease expired between dispatch and reply, and closes its session. The slot may have been
// reassigned, so the server's reply cannot be trusted (SAFETY L2).
func (l *loop) loseLease(q *request) {
	l.stats.LeaseLost++
	q.needsLease = false
	s := q.sess
	l.complete(q, []byte(leaseLostText))
	if s != nil {
		s.close()
	}
}
