package failover

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// rewrite is the outcome of this leader's last CONFIG REWRITE at a server.
type rewrite struct {
	process
	at  time.Time
	err error
}

// unpersisted warns about servers that would restart in an old role, or without the restart guard. Such a restart can overwrite the
// newest copy of the data before any node notices.
func (d *decision) unpersisted() {
	const risk = "after a restart, replication can overwrite newer data with older data"
	if len(d.g.Servers) < 2 {
		return
	}
	var fileless []string
	for _, server := range d.g.Servers {
		switch h, last := d.o.seen[server.Addr], d.o.servers[server.Addr].rewrite; {
		case h.NoConfigFile:
			fileless = append(fileless, server.Addr)
		case last.err != nil && last.runID == h.RunID:
			d.raise(Alarm{Code: "role-not-persisted", Server: server.Addr, Notice: d.g.Promoted == 0,
				Text:   fmt.Sprintf("the role of %s cannot be persisted (CONFIG REWRITE: %v), so %s", server.Addr, last.err, risk),
				Advice: "check that the disk has space, that CONFIG REWRITE is allowed, and that the server may write the config file and its directory"})
		}
	}
	if fileless != nil {
		d.raise(Alarm{Code: "role-not-persisted", Notice: true,
			Text:   fmt.Sprintf("the role of %s cannot be persisted (CONFIG REWRITE needs a config file), so %s", strings.Join(fileless, ", "), risk),
			Advice: "start each server with a writable config file and without --replicaof"})
	}
}

// persistRoles verifies that each server's role is saved in its config file. It checks again after each restart, promotion or
// leader change, and retries failures at the CareEvery interval. It runs after keepGuard, so that the guard's password does not
// change meanwhile.
func (r *reconciler) persistRoles(ctx context.Context, a action) {
	g, seen := r.c.store.State().Groups[r.group], r.c.cfg.Watcher.Snapshot()
	for _, server := range g.Servers {
		h, now := seen[server.Addr], process{addr: server.Addr, runID: server.RunID, promoted: g.Promoted}
		last := r.server(server.Addr).rewrite
		// A master that was never promoted is still in its startup role.
		inRole := server.Addr == g.Master && g.Promoted != 0 && h.Role == redis.RoleMaster || h.LinkUp && h.Follows == g.Master
		if !inRole || h.State != probe.StateUp || h.RunID != server.RunID || h.NoConfigFile ||
			last.process == now && (last.err == nil || time.Since(last.at) < r.c.cfg.CareEvery) {
			continue
		}
		a.addr = server.Addr
		if refusal, err := r.rewriteConfig(ctx, a, server); err == nil {
			r.updateServer(server.Addr, func(s *serverState) { s.rewrite = rewrite{process: now, at: time.Now(), err: refusal} })
		}
	}
}

// rewriteConfig returns the server's refusal, or an error if the outcome is unknown.
func (r *reconciler) rewriteConfig(ctx context.Context, a action, server topology.Server) (refusal, err error) {
	step, cancel := context.WithTimeout(ctx, r.c.cfg.StepTimeout)
	defer cancel()
	s, c, err := r.open(step, a)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	if runID, err := redis.AskRunID(step, c); err != nil || runID != server.RunID {
		return nil, fmt.Errorf("server %s is not the recorded process", a.addr)
	}
	g, cmds := s.Groups[r.group], [][]string{{"CONFIG", "REWRITE"}}
	if gd := r.guardOf(s, g); a.addr == g.Master && gd.installed && !gd.closed {
		// Keep the guard password out of the file, or a restarted master would accept its replicas.
		cmds = [][]string{{"ACL", "SETUSER", guardUser, "resetpass"}, cmds[0], {"ACL", "SETUSER", guardUser, hashOf(gd.password)}}
	}
	replies, err := r.awaitDisk(ctx, c, append(cmds, commandStats)...)
	if err != nil {
		return nil, err
	}
	if a.addr == g.Master {
		r.countSaves(g, replies[len(cmds)])
	}
	return replies[len(cmds)/2].Err(), nil
}

// awaitDisk is Pipeline for commands that call fsync. To give up and repeat them would keep a server with a slow disk blocked, so it waits
// for up to twice busy-after, as long as the server's host accepts connections.
func (r *reconciler) awaitDisk(ctx context.Context, c *resp.Client, cmds ...[]string) ([]resp.Reply, error) {
	if err := c.Send(ctx, cmds...); err != nil {
		return nil, err
	}
	for end := time.Now().Add(2 * r.c.store.State().Settings.Duration("busy-after")); ; {
		replies, err := c.Collect(ctx, len(cmds), r.c.cfg.StepTimeout)
		if err != os.ErrDeadlineExceeded { // unwrapped, so the connection is usable
			return replies, err
		}
		if h := r.c.cfg.Watcher.Snapshot()[c.Addr()]; h.Failures > 0 && h.Contact != probe.ContactAccepted || time.Now().After(end) {
			c.Close()
			return nil, err
		}
	}
}
