package importer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"codis/admin/internal/backend"
	"codis/admin/internal/operation"
	"codis/migrate/audit"
	"codis/migrate/redis"
	"codis/raftstore/topology"
)

// inspectImport checks every server and sets r.handovers. An unusable master is an error;
// an unusable replica is skipped with a note.
func (im *Importer) inspectImport(ctx context.Context, state *topology.State, r *Import) ([]*backend.Attacher, error) {
	// Connect with the credentials that the cluster will have after the import.
	future := *state
	future.Settings = maps.Clone(state.Settings)
	maps.Copy(future.Settings, r.Settings)
	seen := map[string]string{} // addresses by run ID
	var groups []*backend.Attacher
	r.handovers = nil
	for i := range r.Groups {
		g := &r.Groups[i]
		r.fitSites(state, g)
		a := &backend.Attacher{Redis: im.Redis, State: &future, Auth: g.auth()}
		if err := r.inspectGroup(ctx, a, g); err != nil {
			return nil, fmt.Errorf("group %d: %w", g.ID, err)
		}
		for _, j := range a.Members {
			if other, twice := seen[j.Facts.RunID]; twice && j.Facts.RunID != "" {
				return nil, operation.BadArg("%s and %s are the same server", other, j.Facts.Addr)
			}
			seen[j.Facts.RunID] = j.Facts.Addr
		}
		groups = append(groups, a)
	}
	return groups, nil
}

// fitSites removes the labels of sites without nodes, which puts those servers at the primary site. It skips a remote replica that
// would then be at its master's site, where it would be a failover candidate.
func (r *Import) fitSites(s *topology.State, g *exportGroup) {
	known := func(site string) string {
		if len(s.NodesAt(site)) == 0 {
			return ""
		}
		return site
	}
	home := g.Site()
	var kept []exportServer
	for _, server := range g.Servers {
		site := cmp.Or(server.Site, home)
		if server.Site = known(site); site != home && (server.Site == "" || server.Site == cmp.Or(known(home), s.Sites.Primary)) {
			r.notef("warning: group %d: skipped replica %s, because this cluster has no second site named %s; see codis docs sites", g.ID, server.Addr, operation.Quote(site))
			continue
		}
		kept = append(kept, server)
	}
	g.Servers = kept
}

// inspectGroup reduces g to the servers that will be imported.
func (r *Import) inspectGroup(ctx context.Context, a *backend.Attacher, g *exportGroup) error {
	master, err := a.Redis.Inspect(ctx, a.Target(g.Master))
	var h *handover
	tooOld := errors.Is(err, redis.ErrVersion)
	switch {
	case master.Role == redis.RoleReplica && (tooOld || g.has(master.MasterAddr) || findOtherMaster(ctx, a, g, master) != ""):
		return operation.Refuse(operation.CodeServer, staleHint, "the file names %s as the master, but it is a replica of %s", g.Master, master.MasterAddr)
	case tooOld && master.Role == redis.RoleMaster:
		if h = findCandidate(ctx, a, g, master); h != nil {
			break
		}
		if other := findOtherMaster(ctx, a, g, master); other != "" {
			return operation.Refuse(operation.CodeServer, staleHint, "the file names %s (version %s) as the master, but the newer server %s is a master too", g.Master, master.Version, other)
		}
		if !r.Dry || r.CutOver || r.NoWait { // a group that is not ready for import is an error, except in a plain dry run
			return operation.ServerError(err, "")
		}
		r.notef("warning: group %d is not ready for import: its master %s runs version %s and has no replica of version %s or later yet; see codis docs codis3", g.ID, g.Master, master.Version, redis.MinVersion)
		a.Master, a.Members = &master, []backend.Member{{Facts: master}}
		return nil
	case err != nil:
		return operation.ServerError(err, "")
	case master.Role == redis.RoleReplica:
		h = &handover{group: g.ID, candidate: master, old: redis.Facts{Addr: master.MasterAddr, RunID: master.MasterRunID}}
	}
	if h != nil {
		g.Master, master = h.candidate.Addr, h.after(h.candidate)
	}
	if err := a.Accept(master); err != nil {
		return err
	}
	kept := []exportServer{{Addr: g.Master, Zone: g.server(g.Master).Zone, Site: g.Site()}}
	for _, server := range g.Servers {
		if server.Addr == g.Master {
			continue
		}
		facts, err := a.Redis.Inspect(ctx, a.Target(server.Addr))
		if err == nil && facts.Role == redis.RoleMaster && facts.ClientKeys() > 0 && facts.RunID != master.RunID {
			r.notef("warning: group %d: skipped server %s: it is a master with %d keys; if it was promoted, %s", g.ID, server.Addr, facts.ClientKeys(), staleHint)
			continue
		}
		if err == nil {
			err = a.Redis.CheckReplica(ctx, audit.Link{Replica: a.Target(server.Addr), Master: a.Target(g.Master)})
		}
		switch {
		case err != nil && ctx.Err() != nil:
			return operation.ServerError(err, "")
		case errors.Is(err, redis.ErrVersion) && h != nil:
			r.notef("group %d: %s (version %s) is too old and is not imported", g.ID, server.Addr, facts.Version)
			continue
		case err != nil:
			err = operation.ServerError(err, "")
		case h != nil && h.replicatesOld(facts):
			h.others = append(h.others, a.Target(server.Addr))
			err = a.Accept(h.after(facts))
		default:
			err = a.Accept(facts)
		}
		if refused := (*topology.Error)(nil); errors.As(err, &refused) && refused.Code == operation.CodeServer {
			r.notef("warning: group %d: skipped a replica: %s; after fixing this, add it with CODIS.GROUP ATTACH %d %s", g.ID, refused.Message, g.ID, server.Addr)
			continue
		} else if err != nil {
			return err
		}
		kept = append(kept, server)
	}
	g.Servers = kept
	if h != nil {
		h.Old, h.Heir = a.Target(h.old.Addr), a.Target(h.candidate.Addr)
		r.handovers = append(r.handovers, *h)
	}
	return nil
}

const staleHint = "the file is out of date: leave the servers as they are and export it again (Codis 3: codis-admin --config-dump)"

// findOtherMaster returns a supported server of g that appears to have replaced the listed master, or "".
func findOtherMaster(ctx context.Context, a *backend.Attacher, g *exportGroup, listed redis.Facts) string {
	for _, server := range g.Servers {
		f, err := a.Redis.Inspect(ctx, a.Target(server.Addr))
		if err == nil && f.Role == redis.RoleMaster && (f.RunID == listed.MasterRunID || listed.Role == redis.RoleMaster && f.ClientKeys() > 0) {
			return server.Addr
		}
	}
	return ""
}

// findCandidate discovers the supported replicas of an unsupported master and adds them to g.
// It returns a handover to the first one, or nil.
func findCandidate(ctx context.Context, a *backend.Attacher, g *exportGroup, old redis.Facts) *handover {
	h := &handover{group: g.ID, old: old}
	var addrs []string
	for _, server := range g.Servers {
		addrs = append(addrs, server.Addr)
	}
	listed := len(addrs)
	addrs = append(addrs, old.Followers...)
	runs := map[string]bool{} // deduplicate by run ID: the file may list a replica by host name, while its master reports it by IP address
	for i := 0; i < len(addrs); i++ {
		facts, err := a.Redis.Inspect(ctx, a.Target(addrs[i]))
		if err != nil || runs[facts.RunID] {
			continue
		}
		runs[facts.RunID] = true
		if h.candidate.Addr == "" && h.replicatesOld(facts) {
			h.candidate = facts
		}
		if i >= listed {
			g.Servers = append(g.Servers, exportServer{Addr: addrs[i]})
		}
		addrs = append(addrs, facts.Followers...)
	}
	if h.candidate.Addr == "" {
		return nil
	}
	return h
}

func (g exportGroup) has(addr string) bool {
	return slices.ContainsFunc(g.Servers, func(s exportServer) bool { return s.Addr == addr })
}

// noteDirectClients warns about clients that bypass the nodes: a migration would lose their writes.
func (im *Importer) noteDirectClients(ctx context.Context, done *operation.Notes, groups []*backend.Attacher) {
	users := make([][]string, len(groups))
	var wg sync.WaitGroup
	for i, a := range groups {
		wg.Go(func() { users[i], _ = im.Redis.Users(ctx, a.Target(a.Master.Addr)) }) // ignore errors, which a migration's preflight reports
	}
	wg.Wait()
	clients, masters, example := 0, 0, ""
	for i, list := range users {
		if len(list) == 0 {
			continue
		}
		if clients == 0 {
			example = list[0] + " at " + groups[i].Master.Addr
		}
		clients, masters = clients+len(list), masters+1
	}
	if clients > 0 {
		done.Addf("warning: %d clients are connected directly to %d masters, such as %s: do not migrate slots until they disconnect, or their writes will be lost (for Codis 3 proxies, see codis docs codis3)", clients, masters, example)
	}
}
