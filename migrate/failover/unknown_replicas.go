package failover

import (
	"context"
	"log/slog"
	"slices"
	"strings"

	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/raftstore/topology"
)

// unknownReplicas returns the announced addresses of the master's replicas that are not in the group. It omits the servers that a member
// node is about to stop, and returns nil if all of them could be members behind NAT.
func unknownReplicas(s *topology.State, g topology.Group, seen map[string]probe.Health) []string {
	left := slices.DeleteFunc(slices.Clone(seen[g.Master].Followers), func(addr string) bool {
		return slices.ContainsFunc(s.Fleet.Servers, func(m topology.ManagedServer) bool { return m.Addr == addr && s.Nodes[m.Node].ID != "" })
	})
	announced, unmatched := probe.Announced(g, seen), 0
	for _, server := range g.Servers {
		_, managed := managedAt(s, server.Addr)
		if at := slices.IndexFunc(left, func(addr string) bool { return addr == server.Addr || addr == announced[server.Addr] }); at >= 0 {
			left = slices.Delete(left, at, at+1)
		} else if server.Addr != g.Master && !managed {
			unmatched++
		}
	}
	if len(left) <= unmatched {
		return nil
	}
	return left
}

// reportUnknownReplicas raises a notice for replicas that are not in the group, and reports whether the cluster should disconnect them.
func (d *decision) reportUnknownReplicas() (evict bool) {
	list := unknownReplicas(d.s, d.g, d.o.seen)
	if list == nil {
		return false
	}
	advice := "attach or stop them; if you do not know them, change the servers' password"
	if evict = d.s.Fleet.Manages(d.g.ID); evict {
		advice = "stop them, or disconnect them with CODIS.SECRET ROTATE servers"
	}
	d.raise(Alarm{Code: "unknown-replica", Server: d.g.Master, Notice: true, Advice: advice,
		Text: "servers outside the group replicate from its master: " + strings.Join(list, ", ")})
	return evict
}

// evictFormerReplicas disconnects the former members of a group, which still have the guard's password. A master does not show which
// connection belongs to which replica, so the members reconnect too, with a new password.
func (r *reconciler) evictFormerReplicas(ctx context.Context, a action) error {
	ctx, cancel := context.WithTimeout(ctx, 4*r.c.cfg.StepTimeout)
	defer cancel()
	s := r.c.store.State()
	g := s.Groups[r.group]
	c, err := redis.Dial(ctx, redis.TargetFor(s, g.ID, a.addr))
	if err != nil {
		return err
	}
	defer c.Close()
	links, err := c.Do(ctx, "CLIENT", "LIST", "TYPE", "replica")
	if err != nil {
		return redis.Explain(a.addr, err)
	}
	seen := r.c.cfg.Watcher.Snapshot()
	list := unknownReplicas(s, g, seen)
	members := slices.DeleteFunc(slices.Clone(seen[g.Master].Followers), func(addr string) bool { return slices.Contains(list, addr) })
	guarded := slices.DeleteFunc(strings.Fields(links.Text()), func(field string) bool { return field != "user="+guardUser })
	// Closing the links would restart a full synchronization.
	syncing := slices.ContainsFunc(g.Servers, func(v topology.Server) bool { return seen[v.Addr].State == probe.StateSyncing })
	if list == nil || len(guarded) <= len(members) || syncing || g.Epoch != a.epoch {
		return r.keepGuard(ctx, a)
	}
	r.renewGuard()
	if err := r.keepGuard(ctx, a); err != nil {
		return err
	}
	if _, err := c.Do(ctx, "CLIENT", "KILL", "USER", guardUser); err != nil {
		return redis.Explain(a.addr, err)
	}
	r.noteOnce(ctx, "former replicas", slog.LevelWarn, "disconnected former replicas from its master: "+strings.Join(list, ", "))
	return nil
}
