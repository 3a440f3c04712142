// Package redis connects to a single redis-server or valkey-server, inspects and scans it, and classifies its errors. It does not modify
// data. Package probe monitors servers over time, and package failover assigns their roles.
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

// Target holds the address and credentials of a redis-server.
type Target struct {
	// Addr is host:port.
	Addr string
	// Auth is empty for a server without a password.
	Auth topology.Credentials
	TLS  secure.Client
}

const (
	// dialTimeout and callTimeout bound each step of an interactive operation. The caller's context may set a shorter limit.
	dialTimeout = 3 * time.Second
	callTimeout = 5 * time.Second
	// ClientName identifies connections opened by Dial in CLIENT LIST. It differs from codis:<node> so that barriers do not kill
	// these connections.
	ClientName = "codis-tool"
)

// Options returns the client options for t, with a connection name and the timeouts for dialing and for each request.
func (t Target) Options(name string, dial, call time.Duration) resp.ClientOptions {
	return resp.ClientOptions{Addr: t.Addr, User: t.Auth.User, Password: t.Auth.Password, Name: name, TLS: t.TLS, DialTimeout: dial, Timeout: call}
}

// Dial connects and authenticates, with timeouts suitable for an interactive operation.
func Dial(ctx context.Context, t Target) (*resp.Client, error) {
	c, err := Connect(ctx, t.Options(ClientName, dialTimeout, callTimeout))
	if err != nil {
		return nil, Explain(t.Addr, err)
	}
	return c, nil
}

// Connect is like resp.Dial, but ignores a rejected CLIENT SETNAME. The name is only informational, so a denied permission or a
// blocking script is no reason to fail.
//
// The command is not pipelined. A server in protected mode or at maxclients replies to the first command with an error and closes
// the connection, and a pipeline would lose that reply.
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

// TargetFor returns the Target for a server of a group. It uses the group's credentials if it has any, and the cluster's otherwise.
func TargetFor(s *topology.State, group int, addr string) Target {
	return NewTarget(s, addr, s.Groups[group].Auth)
}

// NewTarget is like TargetFor, but takes the group's credentials directly; own may be nil.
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
	for _, g := range s.Groups {
		t := NewTarget(s, "", g.Auth)
		for _, server := range g.Servers {
			t.Addr = server.Addr
			targets = append(targets, t)
		}
	}
	return targets
}

// EndConnections kills the given nodes' connections to a server and returns the number killed. It is used for nodes whose leases
// have expired, because their earlier requests may still be in the server's buffers.
func EndConnections(ctx context.Context, t Target, nodes []string) (int, error) {
	if len(nodes) == 0 {
		return 0, nil
	}
	c, err := Dial(ctx, t)
	if err != nil {
		return 0, fmt.Errorf("close connections of unreachable nodes: %w", err)
	}
	defer c.Close()
	return killConnections(ctx, c, nodes)
}

// killConnections is like EndConnections, but uses an open connection.
func killConnections(ctx context.Context, c *resp.Client, nodes []string) (int, error) {
	if len(nodes) == 0 {
		return 0, nil
	}
	killed, err := c.EndNamed(ctx, func(name string) bool {
		owner, ok := fence.ParseOwner(name)
		return ok && slices.Contains(nodes, owner.Node)
	})
	if err != nil {
		return 0, fmt.Errorf("close connections of unreachable nodes: %w", Explain(c.Addr(), err))
	}
	return killed, nil
}

// Mark writes a marker with a time in Unix milliseconds to a master; see fence.MarkerKey. It changes no key.
func Mark(ctx context.Context, t Target, event fence.Event, at int64) error {
	c, err := Dial(ctx, t)
	if err != nil {
		return err
	}
	defer c.Close()
	if _, err := c.Do(ctx, fence.Marker(event, at)...); err != nil {
		return Explain(t.Addr, err)
	}
	return nil
}
