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

// NewGroup is a group to be made.
type NewGroup struct {
	ID      GroupID `words:"gid" json:"id" doc:"Group ID; defaults to the next one"`
	Servers []Addr  `words:"master [replica ...]" json:"servers" doc:"host:port of each server, master first"`
	Force   bool    `words:"[FORCE]" json:"force" doc:"Overwrite the replicas' data, and detach them from their current masters"`
	Auth    *Auth   `words:"[AUTH [user] password]" json:"auth" doc:"Use these server credentials instead of the cluster's defaults"`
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

// groupAdd checks servers and makes a group of them. Servers that are to be replicas, but
// are still empty masters, are first made to follow the master. No slot is assigned.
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
	o.noteForeign(ctx, &done, o.cfg.Store.State(), group)
	return done, nil
}

// Attach is a server that is to become a replica of a group.
type Attach struct {
	ID     GroupID `words:"gid" json:"id" doc:"Group"`
	Addr   Addr    `words:"addr" json:"addr" doc:"host:port"`
	Force  bool    `words:"[FORCE]" json:"force" doc:"Overwrite the server's data, and detach it from its current master"`
	DryRun bool    `words:"[DRYRUN]" json:"dry_run" doc:"Check the server and show what would be deleted, without changing anything"`
}

// groupAttach checks a server and adds it to a group as a replica. An empty master is
// first made to follow the group's master.
func (o *Ops) groupAttach(ctx context.Context, who Caller, r Attach) (done Notes, err error) {
	state, addr := o.cfg.Store.State(), string(r.Addr)
	g, err := groupOf(state, int(r.ID))
	if err != nil {
		return done, err
	}
	if id, _, ok := state.FindServer(addr); ok && id == g.ID {
		return done, operation.Refuse(topology.CodeExists, "", "server %s is already in group %d", addr, g.ID)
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
	if err := o.attach(ctx, who, g, a.Servers()[0]); err != nil {
		return done, a.WrapError(err)
	}
	a.AwaitSync(ctx)
	o.recordReplIDs(ctx, who, a, g.ID)
	return Notes{Notes: a.Notes}, nil
}

// attach adds a server to a group. The server was checked against the master that the
// group had in before, so attach refuses if that has changed. A new replication ID alone
// does not mean another master: a master gets one with its first replica.
func (o *Ops) attach(ctx context.Context, who Caller, before topology.Group, server topology.Server) error {
	return o.changeGroup(ctx, who, before.ID, func(_ *topology.State, g topology.Group) (topology.Body, error) {
		if !sameMaster(before, g) {
			return nil, operation.Refuse(topology.CodeStale, "check the group and retry", "the master of group %d has changed", g.ID)
		}
		return topology.ServerAttach{Group: g.ID, Server: server}, nil
	})
}

// sameMaster says whether a group still has the same process as its master.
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

// recordReplIDs brings the table up to date with the servers' histories: a master begins a new one
// with its first replica, and a replica has it at the end of its copy. The leader would
// notice within a second or so, but if the master died before that, no replica could be
// shown to have its data. An error is ignored for that reason.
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
				return nil, errMovedOn
			}
			srv := g.Servers[i]
			srv.RunID, srv.ReplID = facts.RunID, facts.ReplID
			return topology.ServerUpdate{Group: g.ID, Server: srv}, nil
		})
	}
}

// errMovedOn is returned when there is nothing to record any more.
var errMovedOn = errors.New("already recorded, or the group has changed")
