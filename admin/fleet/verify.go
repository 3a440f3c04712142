package fleet

import (
	"context"
	"fmt"
	"time"

	"codis/admin/fleet/supervisor"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// catchUpTimeout is how long a replica may take to reach an offset of its master.
const catchUpTimeout = 2 * time.Second

// MayStop returns why a server must not be taken down now. It queries the group instead of trusting probes: the master
// must be the recorded process, and as many other replicas as durability-replicas requires must be caught up.
func MayStop(ctx context.Context, s *topology.State, m topology.ManagedServer) error {
	return verifyWithout(ctx, s, m, int(s.Settings.Int("durability-replicas")))
}

// verifyWithout checks that the master and a number of replicas other than m have the group's data on disk.
func verifyWithout(ctx context.Context, s *topology.State, m topology.ManagedServer, replicas int) error {
	g := s.Groups[m.Group]
	if g.Promotion != nil || g.Master == m.Addr {
		return fmt.Errorf("server %s is or may become the master", m.Addr)
	}
	info, err := queryDurable(ctx, redis.TargetFor(s, g.ID, g.Master))
	if err != nil {
		return err
	}
	master := redis.ParseFacts(g.Master, info)
	if master.Role != redis.RoleMaster || master.RunID != recordOf(g, g.Master).RunID {
		return fmt.Errorf("the master %s has restarted or changed its role", g.Master)
	}
	err = fmt.Errorf("group %d has too few other replicas", g.ID)
	for _, other := range g.Servers {
		if replicas == 0 || other.Addr == m.Addr || other.Addr == g.Master || g.HasDiverged(other.Addr) {
			continue
		}
		if behind := awaitOffset(ctx, redis.TargetFor(s, g.ID, other.Addr), master); behind != nil {
			err = behind
		} else {
			replicas--
		}
	}
	if replicas > 0 {
		return err
	}
	return nil
}

func awaitOffset(ctx context.Context, replica redis.Target, master redis.Facts) error {
	for end := time.Now().Add(catchUpTimeout); ; time.Sleep(20 * time.Millisecond) { // servers send no notification
		info, err := queryDurable(ctx, replica)
		if err != nil {
			return err
		}
		f := redis.ParseFacts(replica.Addr, info)
		linked := f.LinkUp && f.ReplID == master.ReplID && f.Rejected == 0
		if linked && f.Offset >= master.Offset {
			return nil
		}
		if !linked || time.Now().After(end) {
			return fmt.Errorf("replica %s is not caught up", replica.Addr)
		}
	}
}

// queryDurable returns the INFO of a server whose AOF is complete. After a full sync, that takes a rewrite.
func queryDurable(ctx context.Context, t redis.Target) (resp.Info, error) {
	c, err := redis.Dial(ctx, t)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	reply, err := c.Do(ctx, "INFO")
	switch info := resp.ParseInfo(reply.Text()); {
	case err != nil:
		return nil, redis.Explain(t.Addr, err)
	case info["aof_last_write_status"] == "err" || info["aof_last_bgrewrite_status"] == "err":
		return nil, fmt.Errorf("server %s cannot write its AOF; check its disk", t.Addr)
	case info.Int("aof_rewrite_in_progress")+info.Int("aof_rewrite_scheduled") > 0:
		return nil, fmt.Errorf("server %s is rewriting its AOF", t.Addr)
	default:
		return info, nil
	}
}

// send sends a command to a managed server, and never to another process at its address.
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
