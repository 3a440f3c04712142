package node

import (
	"context"
	"errors"
	"sync"
	"time"

	"codis/admin/config"
	"codis/migrate/probe"
	"codis/router/secure"
)

// checkEvery is the interval of a node's checks of itself.
const checkEvery = time.Second

// repeat calls check at that interval until ctx ends.
func repeat(ctx context.Context, check func()) {
	for {
		select {
		case <-time.After(checkEvery):
			check()
		case <-ctx.Done():
			return
		}
	}
}

// startTLSCheck watches the backend TLS files. Connections survive broken files, so without
// this check nobody would notice them before the next restart.
func (n *Node) startTLSCheck(context.Context, *config.Ports) error {
	ctx, cancel := context.WithCancel(context.Background())
	var watch sync.WaitGroup
	watch.Go(func() { repeat(ctx, n.checkTLS) })
	n.onStop("the TLS file check", func(context.Context) error {
		cancel()
		watch.Wait()
		return nil
	})
	return nil
}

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

// tlsError returns what is wrong with this node's backend TLS files; empty for nothing.
func (n *Node) tlsError() string {
	if err := n.badTLS.Load(); err != nil {
		return (*err).Error()
	}
	return ""
}

// tlsErrors returns the tlsError of this node and of those that report to it, by node ID.
func (n *Node) tlsErrors() map[string]string {
	all := map[string]string{}
	for id, r := range n.received.read(n.store.Reports()) {
		all[id] = r.TLSError
	}
	all[n.store.ID()] = n.tlsError()
	return all
}

// lastReply returns how long ago any server last served a probe of this node; nil if none does.
func (n *Node) lastReply() (age *time.Duration) {
	if n.serving.Load() == nil {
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

// isolatedChecks is the number of consecutive checks after which an isolated leader resigns.
// Nodes do not notice at the same moment that servers stop or return.
const isolatedChecks = 3

// resignIfIsolated runs on the leader. Only the leader promotes replicas, so it must not stay
// in office when a firewall or broken TLS files cut it off from the servers.
func (n *Node) resignIfIsolated(ctx context.Context) {
	connected, checks := time.Now(), 0
	repeat(ctx, func() {
		if n.lastReply() != nil {
			connected = time.Now()
		}
		if voter := n.connectedVoter(time.Since(connected) - checkEvery); voter == "" {
			checks = 0
		} else if checks++; checks >= isolatedChecks {
			n.store.Resign(ctx, voter, errIsolated)
		}
	})
}

// connectedVoter returns another voter with a lease that got a reply from a server within
// the given time; empty if there is none.
func (n *Node) connectedVoter(within time.Duration) string {
	status, reports := n.store.Status(), n.received.read(n.store.Reports())
	for _, id := range status.Voters {
		if age, lease := reports[id].LastReply, status.Nodes[id]; id != status.ID && lease.Left > 0 && age != nil && *age+lease.Age < within {
			return id
		}
	}
	return ""
}
