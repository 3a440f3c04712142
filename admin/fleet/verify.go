package fleet

import (
	"context"
	"fmt"

	"codis/admin/fleet/supervisor"
	"codis/migrate/failover"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// MayStop returns an error if a server must not be taken down now. It queries the group instead of trusting probes: the master must
// be the recorded process, and as many other replicas as durability-replicas requires must be caught up.
func MayStop(ctx context.Context, s *topology.State, m topology.ManagedServer) error {
	return failover.Assess(ctx, s, m.Group, failover.Step{Action: failover.StepStop, Addr: m.Addr, Replicas: s.Settings.Int("durability-replicas")}, nil).Refusal
}

// send sends a command to a managed server, after verifying that the process at its address is that server.
func send(ctx context.Context, s *topology.State, m topology.ManagedServer, command ...string) error {
	c, err := redis.Dial(ctx, supervisor.Target(s, m))
	if err != nil {
		return err
	}
	defer c.Close()
	reply, err := c.Do(ctx, "INFO", "server")
	if err != nil {
		return err
	}
	if !supervisor.Serves(resp.ParseInfo(reply.Text()), m) {
		return fmt.Errorf("another server responds at %s", m.Addr)
	}
	_, err = c.Do(ctx, command...)
	return err
}
