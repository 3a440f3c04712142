package raftstore

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/tidwall/redcon"

	"codis/raftstore/peer"
	"codis/raftstore/topology"
)

// Invitation holds what a new node needs to join a cluster. A member hands it out for a reusable token, over an encrypted connection.
type Invitation struct {
	Secret        string `json:"secret"`
	Password      string `json:"password"`
	AdminPassword string `json:"admin_password"`
	// Members holds the client address of each node, by ID.
	Members map[string]string `json:"members"`
	// Certificates is set if a member admits only clients with a certificate. OnlyTLS is set if the inviting one admits only TLS.
	Certificates bool `json:"certificates"`
	OnlyTLS      bool `json:"-"`
}

// ClusterAt returns the ID of the cluster that the node at a client address belongs to. It uses only the network settings of cfg.
func ClusterAt(ctx context.Context, cfg Config, addr string) (string, error) {
	found, err := (&peerClient{core: &core{cfg: cfg}}).lookUp(ctx, addr)
	return found.cluster, err
}

// FetchInvitation presents cfg.Token to the node at a client address, on behalf of the future node cfg.ID.
func FetchInvitation(ctx context.Context, cfg Config, addr string) (in Invitation, _ error) {
	name, key, err := topology.ReadToken(cfg.Token)
	if err != nil {
		return in, err
	}
	found, err := (&peerClient{core: &core{cfg: cfg}}).lookUp(ctx, addr)
	if err != nil {
		return in, err
	}
	ctx, cancel := context.WithTimeout(ctx, 2*cfg.PeerTimeout)
	defer cancel()
	self := peer.Config{Network: cfg.Network, Token: name, Secret: []byte(key), Self: peer.Identity{ID: cfg.ID, Incarnation: rand.Text()},
		HandshakeTimeout: cfg.PeerTimeout, Logger: cfg.Logger}
	c, err := peer.Visit(ctx, self, found.cluster, found.peerAddr, peer.Identity{ID: found.node})
	if errors.Is(err, peer.ErrToken) {
		return in, fmt.Errorf("%w: it has expired, was revoked by a rotation or a recovery, or belongs to another cluster", err)
	} else if err != nil {
		return in, fmt.Errorf("the peer port of node %s: %w", found.node, err)
	}
	defer c.Close()
	reply, err := peer.Call(ctx, c, "INVITATION", cfg.Token, self.Self.Incarnation)
	if err != nil {
		return in, err
	}
	in.OnlyTLS = found.client.TLS.On
	err = json.Unmarshal(reply, &in)
	return in, err
}

// serveInvitation is serveRedeem for a reusable token.
func (s *Store) serveInvitation(ctx context.Context, conn redcon.Conn, args [][]byte) (any, error) {
	if len(args) != 2 {
		return nil, errArguments
	}
	if name, _, err := topology.ReadToken(string(args[0])); err == nil && !s.State().Tokens[name].Reusable {
		return nil, &topology.Error{Code: topology.CodeBadArg, Message: "this token is for codis start --token, and grants no passwords"}
	}
	if _, err := s.serveRedeem(ctx, conn, args); err != nil {
		return nil, err
	}
	in := Invitation{Secret: s.keys.current()[0], Members: map[string]string{}}
	if s.cfg.Passwords != nil {
		in.Password, in.AdminPassword = s.cfg.Passwords()
	}
	for id, n := range s.State().Nodes {
		in.Members[id], in.Certificates = n.Addr, in.Certificates || n.Protection.Certificates
	}
	return in, nil
}
