package raftstore

import (
	"context"
	"errors"
	"fmt"
	"time"

	"codis/raftstore/peer"
	"codis/raftstore/period"
	"codis/raftstore/topology"
)

// redeem exchanges the join token for the cluster secret and saves it. It can be repeated if the reply is lost.
func (jn *joiner) redeem(ctx context.Context) error {
	if jn.cfg.Token == "" {
		return nil
	}
	if jn.local.current().Phase != phaseJoining {
		return fmt.Errorf("%w: %s belongs to node %s, which is already a member, and tokens are only for new nodes; start it with its previous secret", ErrDirectory, jn.cfg.Dir, jn.local.current().NodeID)
	}
	name, key, err := topology.ReadToken(jn.cfg.Token)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrJoinRefused, err)
	}
	ctx, cancel := context.WithTimeout(ctx, 2*jn.cfg.PeerTimeout)
	defer cancel()
	var why error
	for {
		secret, err := jn.redeemAnywhere(ctx, name, key)
		if err == nil {
			return jn.local.keys.adopt(topology.Rotation{New: secret, Step: topology.RotationDone})
		}
		if final(err) {
			return err
		}
		if why == nil || !period.Expired(ctx) { // a timeout is less informative than the previous error
			why = err
		}
		select { // the token may not have replicated to those nodes yet
		case <-time.After(jn.cfg.RetryMin):
		case <-ctx.Done():
			if errors.Is(why, peer.ErrToken) {
				return fmt.Errorf("%w; it belongs to another cluster, predates a rotation of the cluster secret or a recovery, or expired more than a day ago: create a new one with CODIS.NODE TOKEN", why)
			}
			return fmt.Errorf("%w; restart the node with the same token", why)
		}
	}
}

// redeemAnywhere tries to redeem the token at each join address.
func (jn *joiner) redeemAnywhere(ctx context.Context, name, key string) (secret string, err error) {
	var errs []error
	for _, addr := range jn.cfg.Join {
		secret, err := jn.redeemAt(ctx, addr, name, key)
		if err == nil || final(err) {
			return secret, err
		}
		errs = append(errs, fmt.Errorf("redeem the token at %s: %w", addr, err))
	}
	return "", errors.Join(errs...)
}

func (jn *joiner) redeemAt(ctx context.Context, addr, name, key string) (secret string, err error) {
	found, err := jn.peers.lookUpMember(ctx, addr)
	if err != nil {
		return "", err
	}
	cfg := jn.local.peerConfig()
	cfg.Token, cfg.Secret = name, []byte(key)
	c, err := peer.Visit(ctx, cfg, found.cluster, found.peerAddr, peer.Identity{ID: found.node})
	if err != nil {
		return "", err
	}
	defer c.Close()
	reply, err := peer.Call(ctx, c, "REDEEM", jn.cfg.Token, jn.local.current().Incarnation)
	if refused(err) {
		return "", jn.local.abandonJoin(err)
	}
	return string(reply), err
}
