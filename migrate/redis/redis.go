// Package redis knows one redis-server or valkey-server: how to connect to it, what it says of itself (Inspect), and what
// its errors mean. It changes no data there. Package probe watches servers over time, and package failover gives them
// their roles.
package redis

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"codis/migrate/fence"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/secure"
)

// Target is a redis-server and the credentials for it.
type Target struct {
	// Addr is host:port.
	Addr string
	// Auth is empty for a server without a password.
	Auth topology.Credentials
	TLS  secure.Client
}

const (
	// dialTimeout and callTimeout bound one step of an operation that a person waits
	// for. The caller's context may set a shorter limit.
	dialTimeout = 3 * time.Second
	callTimeout = 5 * time.Second
	// ClientName is the name of such connections in a server's CLIENT LIST. They are
	// not named codis:<node>, because a barrier ends connections with such names, and
	// these may go on.
	ClientName = "codis-tool"
)

// Dial connects and logs in, for an operation that someone waits for.
func Dial(ctx context.Context, t Target) (*resp.Client, error) {
	c, err := Connect(ctx, resp.ClientOptions{
		Addr: t.Addr, User: t.Auth.User, Password: t.Auth.Password, Name: ClientName, TLS: t.TLS,
		DialTimeout: dialTimeout, Timeout: callTimeout,
	})
	if err != nil {
		return nil, Explain(t.Addr, err)
	}
	return c, nil
}

// Connect is resp.Dial, but goes on if the server only refuses CLIENT SETNAME. The
// name only helps people who read CLIENT LIST. That a user may not set it, or that a
// script blocks the server, is no reason to fail.
//
// The command is sent alone, and its reply is awaited. A server in protected mode or
// at its maxclients answers the first command, whatever it is, and closes the
// connection. In a pipeline that answer would be lost with the connection.
func Connect(ctx context.Context, o resp.ClientOptions) (*resp.Client, error) {
	name := o.Name
	o.Name = ""
	c, err := resp.Dial(ctx, o)
	if err != nil {
		return nil, err
	}
	_, err = c.Do(ctx, "CLIENT", "SETNAME", name)
	if se := (*resp.ServerError)(nil); errors.As(err, &se) && !errors.Is(explainReply(o.Addr, se), ErrRefused) {
		err = nil
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// TargetFor returns a server of a group with its credentials: the group's own, or
// else those of the cluster's settings.
func TargetFor(s *topology.State, group int, addr string) Target {
	return NewTarget(s, addr, s.Groups[group].Auth)
}

// NewTarget is TargetFor with a group's own credentials, nil for none.
func NewTarget(s *topology.State, addr string, own *topology.Credentials) Target {
	t := Target{Addr: addr, TLS: secure.ToServers(s.Settings.Text), Auth: topology.Credentials{
		User: s.Settings.Text("backend-user"), Password: s.Settings.Text("backend-password"),
	}}
	if own != nil {
		t.Auth = *own
	}
	return t
}

// Targets returns every server of every group, for Prober.SetServers.
func Targets(s *topology.State) []Target {
	var targets []Target
	for id, g := range s.Groups {
		for _, server := range g.Servers {
			targets = append(targets, TargetFor(s, id, server.Addr))
		}
	}
	return targets
}

// EndConnections ends the connections of nodes that have no lease any more, at one
// server: what they sent before may still wait in the server's buffers. It returns
// how many connections it has ended.
func EndConnections(ctx context.Context, t Target, nodes []string) (int, error) {
	if len(nodes) == 0 {
		return 0, nil
	}
	c, err := Dial(ctx, t)
	if err != nil {
		return 0, fmt.Errorf("close connections of unreachable nodes: %w", err)
	}
	defer c.Close()
	return endConnections(ctx, c, nodes)
}

// endConnections is EndConnections on an open connection.
func endConnections(ctx context.Context, c *resp.Client, nodes []string) (int, error) {
	if len(nodes) == 0 {
		return 0, nil
	}
	ended, err := c.EndNamed(ctx, func(name string) bool {
		owner, ok := fence.ParseOwner(name)
		return ok && slices.Contains(nodes, owner.Node)
	})
	if err != nil {
		return 0, fmt.Errorf("close connections of unreachable nodes: %w", Explain(c.Addr(), err))
	}
	return ended, nil
}
