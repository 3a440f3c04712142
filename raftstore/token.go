package raftstore

import (
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/tidwall/redcon"

	"codis/raftstore/peer"
	"codis/raftstore/topology"
)

// redeem gets the cluster's secret for the token that this node was started with, and keeps it.
// From then on the node joins as any other. If the answer is lost, it may ask again.
func (s *Store) redeem(ctx context.Context) error {
	if s.cfg.Token == "" {
		return nil
	}
	if s.phase() != phaseJoining {
		return fmt.Errorf("%w: %s belongs to node %s, which is already a member, and tokens are only for new nodes; start it with its previous secret", ErrDirectory, s.cfg.Dir, s.identity.NodeID)
	}
	name, key, err := topology.ReadToken(s.cfg.Token)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrJoinRefused, err)
	}
	ctx, cancel := context.WithTimeout(ctx, 2*s.cfg.PeerTimeout)
	defer cancel()
	var why error
	for {
		secret, err := s.redeemAnywhere(ctx, name, key)
		if err == nil {
			s.cfg.Secret = secret
			return keepSecret(s.cfg.SecretFile, secret)
		}
		if final(err) {
			return err
		}
		if why == nil || ctx.Err() == nil { // a call that was cut short says less than the one before
			why = err
		}
		select { // the nodes that were asked may not have heard of the token yet
		case <-time.After(s.cfg.RetryMin):
		case <-ctx.Done():
			if errors.Is(why, peer.ErrToken) {
				return fmt.Errorf("%w; it belongs to another cluster or expired more than a day ago: create a new one with CODIS.NODE TOKEN", why)
			}
			return fmt.Errorf("%w; restart the node with the same token", why)
		}
	}
}

// redeemAnywhere asks at each address of Join.
func (s *Store) redeemAnywhere(ctx context.Context, name, key string) (secret string, err error) {
	var errs []error
	for _, addr := range s.cfg.Join {
		secret, err := s.redeemAt(ctx, addr, name, key)
		if err == nil || final(err) {
			return secret, err
		}
		errs = append(errs, fmt.Errorf("redeem the token at %s: %w", addr, err))
	}
	return "", errors.Join(errs...)
}

func (s *Store) redeemAt(ctx context.Context, addr, name, key string) (secret string, err error) {
	found, err := s.lookUp(ctx, addr)
	if err != nil {
		return "", err
	}
	if err := s.checkCluster(addr, found.cluster); err != nil {
		return "", err
	}
	cfg := s.peerConfig()
	cfg.Token, cfg.Secret = name, []byte(key)
	c, err := peer.Visit(ctx, cfg, found.cluster, found.peerAddr, peer.Identity{ID: found.node})
	if err != nil {
		return "", err
	}
	defer c.Close()
	answer, err := peer.Call(ctx, c, "REDEEM", s.cfg.Token, s.identity.Incarnation)
	if refused(err) {
		if err := s.disk.forget(); err != nil {
			s.log.Error("cannot reset this node's identity after the join was refused", "error", err)
		}
		return "", fmt.Errorf("%w: %w", ErrJoinRefused, err)
	}
	return string(answer), err
}

// keepSecret writes the file as a whole or not at all.
func keepSecret(path, secret string) error {
	file, err := os.CreateTemp(filepath.Dir(path), ".secret-*") // its mode is 0600
	if err != nil {
		return fmt.Errorf("save the cluster secret: %w", err)
	}
	defer os.Remove(file.Name()) // it is gone when all went well
	_, err = file.WriteString(secret)
	if err = errors.Join(err, file.Sync(), file.Close()); err == nil {
		err = os.Rename(file.Name(), path)
	}
	if err != nil {
		return fmt.Errorf("save the cluster secret in %s: %w", path, err)
	}
	return nil
}

// tokenKey returns the key of a token. A used one has one, too, so that its bearer is told.
func (s *Store) tokenKey(name string) []byte { return []byte(s.State().Tokens[name].Key) }

// serveRedeem answers the cluster's secret to a node that shows a token. The challenge has only
// proven that it knows the token's key, which is in the table.
func (s *Store) serveRedeem(ctx context.Context, conn redcon.Conn, args [][]byte) (any, error) {
	if len(args) != 2 {
		return nil, errArguments
	}
	name, key, err := topology.ReadToken(string(args[0]))
	if err != nil {
		return nil, err
	}
	if subtle.ConstantTimeCompare(s.tokenKey(name), []byte(key)) != 1 {
		return nil, peer.ErrToken
	}
	node := callerOf(conn)
	outcome, err := s.Propose(ctx, topology.Command{Who: "node " + node, Body: topology.TokenUse{Name: name, Node: node, Incarnation: string(args[1])}})
	if err == nil {
		err = outcome.Err()
	}
	return []byte(s.cfg.Secret), err
}

// HasSecret says whether nodes have to know a secret, given or got for a token.
func (s *Store) HasSecret() bool { return s.cfg.Secret != "" }
