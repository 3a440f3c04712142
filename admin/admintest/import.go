package admintest

import (
	"context"

	"codis/migrate/audit"
	"codis/migrate/redis"
	"codis/migrate/writefence"
)

// Sample reports a server that has lost nothing. Package admin/node tests losses with real servers.
func (s *Servers) Sample(_ context.Context, t redis.Target) (audit.Sample, error) {
	return audit.Sample{Addr: t.Addr}, nil
}

// CheckReplica accepts every replica: all simulated servers use the same RDB version.
func (s *Servers) CheckReplica(context.Context, audit.Link) error { return nil }

// PrepareFence fails, because simulated servers have no CONFIG command.
func (s *Servers) PrepareFence(context.Context, redis.Target) (*writefence.Fence, error) {
	return nil, writefence.ErrUnsupported
}
