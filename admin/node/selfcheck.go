package node

import (
	"context"
	"errors"
	"sync"
	"time"

	"codis/admin/config"
	"codis/admin/internal/warning"
	"codis/migrate/probe"
	"codis/raftstore/period"
	"codis/raftstore/topology"
	"codis/router/secure"
)

// checkInterval is the period of a node's self-checks.
const checkInterval = time.Second

// repeat calls check every checkInterval until ctx is canceled.
func repeat(ctx context.Context, check func()) {
	for {
		select {
		case <-period.After(checkInterval): // aligned, so that all checks share one wakeup
			check()
		case <-ctx.Done():
			return
		}
	}
}

func (n *Node) startSelfChecks(context.Context, *config.Ports) error {
	ctx, cancel := context.WithCancel(n.ctx)
	var watch sync.WaitGroup
	watch.Go(func() { repeat(ctx, n.checkTLS) })
	watch.Go(func() { n.recordLeaseOutages(ctx) })
	n.onStop("the self-checks", func(context.Context) error {
		cancel()
		watch.Wait()
		return nil
	})
	return nil
}

// recordLeaseOutages adds to the history for how long this node had no lease, once it has one again. Only voters do so, which bounds
// the entries after a loss of quorum.
func (n *Node) recordLeaseOutages(ctx context.Context) {
	var leasedAt, lostAt time.Time
	repeat(ctx, func() {
		if n.store.LeaseUntil() <= n.platform.Clock() {
			lostAt = leasedAt
			return
		}
		if leasedAt = time.Now(); lostAt.IsZero() {
			return
		}
		s, id := n.store.State(), n.store.ID()
		note, long := warning.LeaseOutage(id, lostAt, leasedAt.Sub(lostAt))
		mayRecord := s.Nodes[id].Voter && s.Format >= topology.ProblemsFormat
		rejectedWrites := s.Settings.Text("on-quorum-loss") != "serve"
		if lostAt = (time.Time{}); long && mayRecord && rejectedWrites {
			_, _ = n.store.Propose(ctx, topology.Command{Who: "node " + id, Body: note}) // best effort
		}
	})
}

// checkTLS validates the backend TLS files. Established connections survive broken files, so the problem would otherwise go unnoticed
// until the next restart.
func (n *Node) checkTLS() {
	err := secure.ToServers(n.store.State().Settings.Text).Check()
	if err == nil {
		if n.badTLS.Swap(nil) != nil {
			n.log.Info("the backend TLS files are valid again")
		}
	} else if err.Error() != n.tlsError() {
		n.badTLS.Store(&err)
		n.log.Error("cannot use the backend TLS files; keeping the last valid ones, if any", "error", err)
	}
}

// tlsError returns the error in this node's backend TLS files, or "" if they are valid.
func (n *Node) tlsError() string {
	if err := n.badTLS.Load(); err != nil {
		return (*err).Error()
	}
	return ""
}

// lastReply returns the time since any server last served a probe from this node, or nil if no server is reachable.
func (n *Node) lastReply() (age *time.Duration) {
	if n.proxy() == nil {
		return nil // the prober may not exist yet
	}
	for _, h := range n.prober.Snapshot() {
		if since := time.Since(h.At); h.State.Alive() && h.State != probe.StateDenied && (age == nil || since < *age) {
			age = &since
		}
	}
	return age
}

var errIsolated = errors.New("it cannot reach any Redis server, and another voter can")

// isolatedChecks is the number of consecutive failed checks after which an isolated leader resigns. It exceeds 1 because nodes
// notice a server's failure or recovery at different times.
const isolatedChecks = 3

// resignIfIsolated gives up leadership if a firewall or broken TLS files cut the leader off from all servers, because only the
// leader can promote replicas.
func (n *Node) resignIfIsolated(ctx context.Context) {
	connected, checks := time.Now(), 0
	repeat(ctx, func() {
		if n.lastReply() != nil {
			connected = time.Now()
		}
		if voter := n.connectedVoter(time.Since(connected) - checkInterval); voter == "" {
			checks = 0
		} else if checks++; checks >= isolatedChecks {
			n.store.Resign(ctx, voter, errIsolated)
		}
	})
}

// connectedVoter returns another voter that holds a lease and got a reply from a server within the given duration, or "" if there
// is none.
func (n *Node) connectedVoter(within time.Duration) string {
	status, reports := n.store.Status(), n.received.read(n.store.Reports())
	for _, id := range status.Voters {
		if age, lease := reports[id].LastReply, status.Nodes[id]; id != status.ID && lease.Left > 0 && age != nil && *age+lease.Age < within {
			return id
		}
	}
	return ""
}
