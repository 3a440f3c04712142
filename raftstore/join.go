package raftstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"codis/raftstore/peer"
	"codis/raftstore/period"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// joiner makes a new node a member, by joining a cluster or bootstrapping one.
type joiner struct {
	*core
	local *localNode
	peers *peerClient

	forming   formation
	lastError atomic.Pointer[error] // of the last attempt
}

// checkJoin checks the join addresses of a node that is already a member. An address in another cluster is only logged, unless that
// cluster was recovered from this node's cluster: old members must not run alongside the recovered one.
func (jn *joiner) checkJoin(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, jn.cfg.HeartbeatTimeout)
	defer cancel()
	errs := make([]error, len(jn.cfg.Join))
	var queries sync.WaitGroup
	for i, addr := range jn.cfg.Join {
		if addr == jn.cfg.ClientAdvertise {
			continue // this node is not listening yet
		}
		queries.Go(func() {
			switch found, err := jn.peers.lookUp(ctx, addr); {
			case err != nil, found.cluster == jn.local.current().ClusterID:
			case peer.RecoveredFrom(found.cluster, jn.local.current().ClusterID):
				if jn.local.state().Sites.Primary == "" { // otherwise the first authenticated contact makes it rejoin; see supersede
					errs[i] = jn.local.checkCluster(addr, found.cluster)
				}
			default:
				jn.log.Warn("ignoring a join address that leads to another cluster; that node may have lost its directory",
					"address", addr, "its_cluster", found.cluster, "cluster", jn.local.current().ClusterID)
			}
		})
	}
	queries.Wait()
	return errors.Join(errs...)
}

// beginJoin tries every address once, so that Open can return a refusal, and then retries in the background.
func (jn *joiner) beginJoin(ctx context.Context) error {
	if former := jn.local.former; former != nil {
		jn.log.Info("this node was reset; looking for its cluster", "cluster", former.ClusterID, "addresses", jn.addresses())
		jn.spawn(func() { jn.keepJoining(jn.rejoin, 5*jn.cfg.RetryMin) })
		return nil
	}
	if jn.cfg.BootstrapExpect > 0 {
		// Do not wait for the first attempt: new nodes respond to each other only after Open returns.
		jn.forming.found, jn.forming.exists = map[string]string{}, jn.local.current().ClusterID != "" || jn.cfg.Token != "" || jn.cfg.NeverBootstrap
		if !jn.forming.exists {
			jn.peers.port.SetCluster(formingCluster)
		}
		jn.log.Info("looking for a cluster to join, or for nodes to bootstrap one with", "addresses", jn.cfg.Join, "expect", jn.cfg.BootstrapExpect)
		jn.spawn(func() { jn.keepJoining(jn.joinOrBootstrap, 2*jn.cfg.RetryMin) })
		return nil
	}
	try := func(ctx context.Context) error { return jn.joinAny(ctx, jn.cfg.Join) }
	// Give the leader time to probe an existing node with the same ID.
	ctx, cancel := context.WithTimeout(ctx, 2*jn.cfg.PeerTimeout)
	defer cancel()
	err := try(ctx)
	if err == nil {
		return nil
	}
	if final(err) {
		return err
	}
	jn.log.Warn("waiting to join a cluster", "addresses", jn.cfg.Join, "reason", err)
	jn.spawn(func() { jn.keepJoining(try, jn.cfg.RetryMax) })
	return nil
}

// keepJoining is the goroutine that retries until the node has joined or is permanently refused.
func (jn *joiner) keepJoining(try func(context.Context) error, maxPause time.Duration) {
	logged := time.Now()
	backoff := period.Backoff{Min: jn.cfg.RetryMin, Max: maxPause}
	for pause := backoff.Next(); period.Sleep(jn.ctx, pause) == nil; pause = backoff.Next() {
		err := try(jn.ctx)
		jn.lastError.Store(&err)
		switch {
		case err == nil:
			return
		case jn.ctx.Err() != nil:
			return
		case final(err):
			jn.fail(err)
			return
		case time.Since(logged) >= jn.cfg.RetryMax:
			logged = time.Now()
			jn.log.Warn("still waiting to join a cluster", "addresses", jn.addresses(), "reason", err, "next_try_in", backoff.After(pause))
		}
	}
}

// final reports whether an error is permanent.
func final(err error) bool {
	return errors.Is(err, ErrJoinRefused) || errors.Is(err, ErrOtherCluster)
}

// joinAny tries each address until this node is admitted or permanently refused.
func (jn *joiner) joinAny(ctx context.Context, addrs []string) error {
	var errs []error
	for _, addr := range addrs {
		err := jn.joinAt(ctx, addr)
		if err == nil || final(err) {
			return err
		}
		errs = append(errs, fmt.Errorf("join at %s: %w", addr, err))
	}
	return errors.Join(errs...)
}

func (jn *joiner) joinAt(ctx context.Context, addr string) error {
	found, err := jn.peers.lookUpMember(ctx, addr)
	if err != nil {
		return err
	}
	jn.peers.port.SetCluster(found.cluster)
	nodes, err := jn.requestJoin(ctx, found)
	if refused(err) {
		return jn.local.abandonJoin(err)
	}
	if errors.Is(err, peer.ErrRefused) {
		return fmt.Errorf("%w; %s; to join with a new token instead, delete that file", err, SecretAdvice)
	}
	if err != nil {
		return err
	}
	jn.peers.addresses.learnTable(nodes...)
	if err := jn.local.setPhase(phaseMember); err != nil {
		return err
	}
	jn.log.Info("joined", "cluster", found.cluster, "id", jn.self.ID, "through", addr)
	return nil
}

// requestJoin sends JOIN to a member. It saves the cluster ID first, because the cluster may admit this node even if the reply is
// lost.
func (jn *joiner) requestJoin(ctx context.Context, through contact) ([]topology.Node, error) {
	ctx, cancel := context.WithTimeout(ctx, jn.cfg.ProposeTimeout+jn.cfg.PeerTimeout)
	defer cancel()
	c, err := jn.peers.port.Dial(ctx, through.peerAddr, peer.Identity{ID: through.node}, peer.KindRPC)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	var status peerStatus
	if err := callOn(ctx, c, &status, "STATUS"); err != nil {
		return nil, err
	}
	if jn.cfg.Site != "" && status.Format < int(topology.SiteFormat) { // an older leader would ignore the label and make this node a voter
		err := fmt.Errorf("--site needs storage format %d; upgrade all nodes of the cluster first", topology.SiteFormat)
		if status.Format == 0 { // an older version; any other member may have just joined, and not have the table yet
			err = fmt.Errorf("%w: %w", ErrJoinRefused, err)
		}
		return nil, err
	}
	required, err := requiredBy(ctx, status, through)
	if err != nil {
		return nil, err
	}
	if err := jn.local.checkProtection(required); err != nil {
		return nil, err
	}
	if err := jn.local.setCluster(through.cluster, phaseJoining); err != nil {
		return nil, err
	}
	request := joinRequest{Node: jn.local.described(jn.format()), Format: int(jn.format()), Rejoins: jn.cfg.BootstrapExpect > 0, Unnamed: jn.cfg.ID == "",
		HasServers: jn.cfg.HasServers}
	if former := jn.local.former; former != nil {
		request.Rejoins, request.Replaces = true, former.Incarnations
		request.Unnamed = request.Unnamed && former.NodeID == ""
		if secrets := jn.local.keys.current(); former.Automatic && !peer.UsesSecret(c, []byte(secrets[0])) {
			if err := jn.local.keys.revert(); err != nil {
				return nil, err
			}
		}
		if former.Site != topology.DefaultSite { // that site may have been renamed
			request.Site = cmp.Or(request.Site, former.Site)
		}
	}
	var nodes []topology.Node
	err = callOn(ctx, c, &nodes, "JOIN", encodeMessage(request))
	return nodes, err
}

// refused reports whether the cluster has permanently refused this node.
func refused(err error) bool {
	return isCode(err, string(topology.CodeExists)) || isCode(err, string(topology.CodeBadArg)) || isCode(err, codeUnknown)
}

const forwarded = "FORWARDED"

// joinRequest is the argument of JOIN.
type joinRequest struct {
	topology.Node
	// Format is the newest topology.Format that the node supports. It may be unknown to the receiver.
	Format int `json:"format,omitempty"`
	// Rejoins asks the leader to replace the existing member that has this node's ID and peer address. Unnamed means that the ID
	// was generated, so only the address can match.
	Rejoins bool `json:"rejoins,omitempty"`
	Unnamed bool `json:"unnamed,omitempty"`
	// Replaces are the incarnations that the node's directory had before it was reset.
	Replaces []string `json:"replaces,omitempty"`
	// HasServers is Config.HasServers.
	HasServers bool `json:"has_servers,omitempty"`
}

// check refuses a node whose version could not read the cluster's log.
func (n joinRequest) check(cluster topology.Format) error {
	if known := topology.Format(n.Format); known < cluster {
		return &topology.Error{Code: topology.CodeBadArg,
			Message: fmt.Sprintf("node %s runs version %s, which supports format %d, but the cluster uses format %d", n.ID, n.Version, known, cluster),
			Hint:    "start it with the version that the other nodes run"}
	}
	return nil
}

// asTopologyError converts a peer's error reply to a *topology.Error.
func asTopologyError(err error) error {
	var reply *resp.ServerError
	if !errors.As(err, &reply) {
		return err
	}
	return &topology.Error{Code: topology.Code(reply.Code), Message: trimCode(reply)}
}
