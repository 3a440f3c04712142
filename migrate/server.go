package migrate

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"

	"codis/migrate/pipeline"
	"codis/migrate/redis"
	"codis/migrate/tasks"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// options returns the client options for a server of a group. name is the connection name.
func (c *Controller) options(s *topology.State, group int, addr, name string) resp.ClientOptions {
	return redis.TargetFor(s, group, addr).Options(name, c.cfg.DialTimeout, c.cfg.CallTimeout)
}

// open connects to a group's master.
func (c *Controller) open(ctx context.Context, s *topology.State, group int) (*pipeline.Conn, error) {
	g, ok := s.Groups[group]
	if !ok {
		return nil, fmt.Errorf("there is no group %d", group)
	}
	conn, err := pipeline.Dial(ctx, c.options(s, group, g.Master, toolName))
	if err != nil {
		return nil, fmt.Errorf("group %d: %w", group, err)
	}
	return conn, nil
}

// A mover's connections are named codis-mover:<node>:<token>, with a new token for each attempt. Read-only connections are named
// toolName.
const (
	moverPrefix = "codis-mover:"
	toolName    = "codis-tool"
)

func (r *run) newName() (name string, release func()) {
	name = moverPrefix + r.c.cfg.Name + ":" + strconv.FormatUint(rand.Uint64(), 36)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.names[name] = true
	return name, func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.names, name)
	}
}

// takeOver prepares a group's master for writes. It rejects a process whose run ID is not the recorded one: a restarted server may
// have lost data, and package failover must check it first (SAFETY F4). It then kills all mover connections that this run does not own, so
// that a former leader's requests cannot execute (SAFETY M2). A former leader that reconnects is stopped by confirm.
func (r *run) takeOver(ctx context.Context, s *topology.State, group int) error {
	g, ok := s.Groups[group]
	if !ok {
		return fmt.Errorf("there is no group %d", group)
	}
	client, err := resp.Dial(ctx, r.c.options(s, group, g.Master, ""))
	if err != nil {
		return fmt.Errorf("group %d: %w", group, err)
	}
	defer client.Close()
	reply, err := client.Do(ctx, "INFO")
	if err != nil {
		return fmt.Errorf("group %d: %w", group, err)
	}
	info, recorded := resp.ParseInfo(reply.Text()), runIDOf(s, group, g.Master)
	switch {
	case info["role"] != "master":
		return fmt.Errorf("group %d: server %s is not a master", group, g.Master)
	case recorded != "" && recorded != info["run_id"]:
		return fmt.Errorf("group %d: server %s has restarted and is not used until its data has been checked, see CODIS.INFO", group, g.Master)
	}
	r.observe(s, group, info)
	_, err = client.EndNamed(ctx, func(name string) bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		return strings.HasPrefix(name, moverPrefix) && !r.names[name]
	})
	return err
}

// confirm returns nil if this node is still the leader. It is then safe to write on connections opened before the call, because any
// later leader kills them before using the server.
func (r *run) confirm(ctx context.Context) error {
	if err := r.c.store.Confirm(ctx); err != nil {
		return fmt.Errorf("%w: %w", tasks.ErrStale, err)
	}
	return nil
}

// observe records the average size of a group's slots.
func (r *run) observe(s *topology.State, group int, info resp.Info) {
	owned := float64(ownedSlots(s, group))
	r.mu.Lock()
	defer r.mu.Unlock()
	r.perSlot[group], r.slotBytes[group] = float64(keyCount(info))/owned, float64(info.Int("used_memory_dataset"))/owned
}

// runIDOf returns the run ID that the state has recorded for a server, or "".
func runIDOf(s *topology.State, group int, addr string) string {
	for _, server := range s.Groups[group].Servers {
		if server.Addr == addr {
			return server.RunID
		}
	}
	return ""
}
