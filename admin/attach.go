package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"codis/admin/internal/backend"
	"codis/admin/internal/operation"
	"codis/migrate/redis"
	"codis/raftstore/topology"
)

// NewGroup is the request of CODIS.GROUP ADD.
type NewGroup struct {
	ID      GroupID `syntax:"gid" json:"id" doc:"Group ID; defaults to the next one"`
	Servers []Addr  `syntax:"master [replica ...]" json:"servers" doc:"host:port of each server, master first"`
	Force   bool    `syntax:"[FORCE]" json:"force" doc:"Overwrite the replicas' data, and detach them from their current masters"`
	Auth    *Auth   `syntax:"[AUTH [user] password]" json:"auth" doc:"Use these server credentials instead of the cluster's defaults"`
}

func (r NewGroup) Validate() error {
	for i, addr := range r.Servers {
		if slices.Contains(r.Servers[:i], addr) {
			return operation.BadArg("server %s is listed twice", addr)
		}
	}
	if len(r.Servers) > topology.MaxServers {
		return operation.BadArg("a group has at most %d servers", topology.MaxServers)
	}
	return nil
}

// groupAdd validates the servers and creates a group without slots. Intended replicas that are still empty masters are first
// configured to replicate from the master.
func (o *Ops) groupAdd(ctx context.Context, who Caller, r NewGroup) (done Notes, err error) {
	state, group, own := o.cfg.Store.State(), int(r.ID), r.Auth.credentials()
	if _, ok := state.Groups[group]; ok {
		return done, operation.Refuse(topology.CodeExists, fmt.Sprintf("CODIS.GROUP ATTACH %d addr adds a server to it", group), "group %d already exists", group)
	}
	a := &backend.Attacher{Redis: o.cfg.Redis, State: state, Auth: own, Force: r.Force}
	for _, addr := range r.Servers {
		if err := a.Add(ctx, string(addr)); err != nil {
			return done, err
		}
	}
	if err := a.Replicate(ctx); err != nil {
		return done, err
	}
	if err := o.propose(ctx, who, topology.GroupAdd{ID: group, Servers: a.Servers(), Auth: own}); err != nil {
		return done, a.WrapError(err)
	}
	a.Adopt(ctx, &done, o.cfg.Store.State(), group)
	a.AwaitSync(ctx)
	o.recordReplIDs(ctx, who, a, group)
	done.Notes = append(a.Notes, done.Notes...)
	o.noteFunctions(ctx, &done, group)
	o.noteOrphans(ctx, &done, o.cfg.Store.State(), group)
	return done, nil
}

// Attach is the request of CODIS.GROUP ATTACH.
type Attach struct {
	ID     GroupID  `syntax:"gid" json:"id" doc:"Group"`
	Addr   Addr     `syntax:"addr" json:"addr" doc:"host:port"`
	Force  bool     `syntax:"[FORCE]" json:"force" doc:"Overwrite the server's data, and detach it from its current master"`
	DryRun bool     `syntax:"[DRYRUN]" json:"dry_run" doc:"Check the server and show what would be deleted, without changing anything"`
	Site   SiteName `syntax:"[SITE site]" json:"site" doc:"The server's site; default: the primary site"`
}

// groupAttach validates a server and adds it to a group as a replica. An empty master is first configured to replicate from the
// group's master.
func (o *Ops) groupAttach(ctx context.Context, who Caller, r Attach) (done Notes, err error) {
	state, addr := o.cfg.Store.State(), string(r.Addr)
	g, err := groupOf(state, int(r.ID))
	if err != nil {
		return done, err
	}
	if id, _, ok := state.FindServer(addr); ok && id == g.ID {
		return done, operation.Refuse(topology.CodeExists, "", "server %s is already in group %d", addr, g.ID)
	}
	if err := checkSite(state, r.Site); err != nil {
		return done, err
	}
	a := &backend.Attacher{Redis: o.cfg.Redis, State: state, Auth: g.Auth, Force: r.Force}
	facts, err := o.cfg.Redis.Inspect(ctx, a.Target(g.Master))
	if err != nil {
		return done, operation.ServerError(err, "cannot query the group's master")
	}
	a.Master = &facts
	if err := a.Add(ctx, addr); err != nil || r.DryRun {
		return Notes{Notes: a.Notes}, err
	}
	if err := a.Replicate(ctx); err != nil {
		return done, err
	}
	server := a.Servers()[0]
	server.Site = string(r.Site)
	if err := o.attach(ctx, who, g, server); err != nil {
		return done, a.WrapError(err)
	}
	a.AwaitSync(ctx)
	o.recordReplIDs(ctx, who, a, g.ID)
	return Notes{Notes: a.Notes}, nil
}

// attach adds a server to a group. The before argument is the version of the group against which the server was validated, and
// attach fails if the master has changed since then. A new replication ID alone is not such a change: a master generates one when
// its first replica connects.
func (o *Ops) attach(ctx context.Context, who Caller, before topology.Group, server topology.Server) error {
	return o.changeGroup(ctx, who, before.ID, func(_ *topology.State, g topology.Group) (topology.Body, error) {
		if !sameMaster(before, g) {
			return nil, operation.Refuse(topology.CodeStale, "check the group and retry", "the master of group %d has changed", g.ID)
		}
		return topology.ServerAttach{Group: g.ID, Server: server}, nil
	})
}

// sameMaster reports whether the same server process is the master in both versions of a group.
func sameMaster(before, now topology.Group) bool {
	runID := func(g topology.Group) string {
		for _, srv := range g.Servers {
			if srv.Addr == g.Master {
				return srv.RunID
			}
		}
		return ""
	}
	return now.Promotion == nil && now.Promoted == before.Promoted && now.Master == before.Master && runID(now) == runID(before)
}

// recordReplIDs commits the servers' current replication IDs. A master generates a new ID when its first replica connects, and the
// replica adopts it after the sync. The leader would notice within about a second, but if the master died before then, no replica
// could be shown to have its data. Errors are ignored because the leader records the IDs eventually.
func (o *Ops) recordReplIDs(ctx context.Context, who Caller, a *backend.Attacher, group int) {
	known := []topology.Server{{Addr: a.Master.Addr, RunID: a.Master.RunID, ReplID: a.Master.ReplID}}
	for i, srv := range a.Servers() {
		if a.Members[i].Reconfigure || a.Members[i].Syncing {
			known = append(known, srv)
		}
	}
	if len(known) == 1 {
		return
	}
	for _, before := range known {
		facts, err := a.Redis.Inspect(ctx, a.Target(before.Addr))
		if err != nil || facts.Syncing || facts.Role == redis.RoleReplica && !facts.LinkUp || before.RunID != "" && before.RunID != facts.RunID {
			continue
		}
		_ = o.changeGroup(ctx, who, group, func(_ *topology.State, g topology.Group) (topology.Body, error) {
			i := slices.IndexFunc(g.Servers, func(srv topology.Server) bool { return srv.Addr == before.Addr })
			if i < 0 || g.Promotion != nil || g.Master != a.Master.Addr || g.Servers[i].ReplID != before.ReplID || facts.ReplID == before.ReplID {
				return nil, errObsolete
			}
			srv := g.Servers[i]
			srv.RunID, srv.ReplID = facts.RunID, facts.ReplID
			return topology.ServerUpdate{Group: g.ID, Server: srv}, nil
		})
	}
}

// errObsolete aborts an update that is no longer needed.
var errObsolete = errors.New("already recorded, or the group has changed")
