package admin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"codis/migrate/audit"
	"codis/migrate/redis"
	"codis/raftstore/topology"
)

// inspectImport looks at every server of every group, the way GroupAdd does. A master that can't be used ends the import.
// Any other server is left out then, with a note, and can be attached later. Where a master is not to be one here, its heir
// takes its place, and r has the heirs.
func (o *Ops) inspectImport(ctx context.Context, state *topology.State, r *Import) ([]*attacher, error) {
	// Look with the credentials that the cluster will have after the import.
	look := *state
	look.Settings = maps.Clone(state.Settings)
	maps.Copy(look.Settings, r.Settings)
	seen := map[string]string{} // addresses by run ID
	var groups []*attacher
	r.heirs = nil
	for i := range r.Groups {
		g := &r.Groups[i]
		a := o.newAttacher(&look, g.auth(), false)
		if err := r.inspectGroup(ctx, a, g); err != nil {
			return nil, fmt.Errorf("group %d: %w", g.ID, err)
		}
		for _, j := range a.joining {
			if other, twice := seen[j.facts.RunID]; twice && j.facts.RunID != "" {
				return nil, badArg("%s and %s are the same server", other, j.facts.Addr)
			}
			seen[j.facts.RunID] = j.facts.Addr
		}
		groups = append(groups, a)
	}
	return groups, nil
}

// inspectGroup leaves in g only the servers that the cluster gets.
func (r *Import) inspectGroup(ctx context.Context, a *attacher, g *exportGroup) error {
	lead, err := a.ops.cfg.Redis.Inspect(ctx, a.target(g.Master))
	var h *heir
	tooOld := errors.Is(err, redis.ErrVersion)
	switch {
	case lead.Role == redis.RoleReplica && (tooOld || g.has(lead.MasterAddr) || findOtherMaster(ctx, a, g, lead) != ""):
		return refuse(CodeServer, staleHint, "the file names %s as the master, but it is a replica of %s", g.Master, lead.MasterAddr)
	case tooOld && lead.Role == redis.RoleMaster:
		if h = findHeir(ctx, a, g, lead); h != nil {
			break
		}
		if rival := findOtherMaster(ctx, a, g, lead); rival != "" {
			return refuse(CodeServer, staleHint, "the file names %s (version %s) as the master, but the newer server %s is a master too", g.Master, lead.Version, rival)
		}
		if !r.preview {
			return serverError(err, "")
		}
		r.notef("warning: group %d is not ready for import: its master %s runs version %s and has no replica of version %s or later yet; see codis docs codis3", g.ID, g.Master, lead.Version, redis.MinVersion)
		a.lead, a.joining = &lead, []joining{{facts: lead}}
		return nil
	case err != nil:
		return serverError(err, "")
	case lead.Role == redis.RoleReplica:
		h = &heir{group: g.ID, facts: lead, old: redis.Facts{Addr: lead.MasterAddr, RunID: lead.MasterRunID}}
	}
	if h != nil {
		g.Master, lead = h.facts.Addr, h.after(h.facts)
	}
	if err := a.take(lead); err != nil {
		return err
	}
	kept := []exportServer{{Addr: g.Master, Zone: g.zoneOf(g.Master)}}
	for _, server := range g.Servers {
		if server.Addr == g.Master {
			continue
		}
		facts, err := a.ops.cfg.Redis.Inspect(ctx, a.target(server.Addr))
		if err == nil && facts.Role == redis.RoleMaster && facts.ClientKeys() > 0 && facts.RunID != lead.RunID {
			r.notef("warning: group %d: skipped server %s: it is a master with %d keys; if it was promoted, %s", g.ID, server.Addr, facts.ClientKeys(), staleHint)
			continue
		}
		if err == nil {
			err = a.ops.cfg.Redis.CheckReplica(ctx, audit.Link{Replica: a.target(server.Addr), Master: a.target(g.Master)})
		}
		switch {
		case err != nil && ctx.Err() != nil:
			return serverError(err, "")
		case errors.Is(err, redis.ErrVersion) && h != nil:
			r.notef("group %d: %s (version %s) is too old and is not imported", g.ID, server.Addr, facts.Version)
			continue
		case err != nil:
			err = serverError(err, "")
		case h != nil && h.follows(facts):
			h.others = append(h.others, a.target(server.Addr))
			err = a.take(h.after(facts))
		default:
			err = a.take(facts)
		}
		if refused := (*topology.Error)(nil); errors.As(err, &refused) && refused.Code == CodeServer {
			r.notef("warning: group %d: skipped %s; after fixing this, add it with CODIS.GROUP ATTACH %d %s", g.ID, refused.Message, g.ID, server.Addr)
			continue
		} else if err != nil {
			return err
		}
		kept = append(kept, server)
	}
	g.Servers = kept
	if h != nil {
		h.Old, h.Heir = a.target(h.old.Addr), a.target(h.facts.Addr)
		r.heirs = append(r.heirs, *h)
	}
	return nil
}

const staleHint = "the file is out of date: leave the servers as they are and export it again (Codis 3: codis-admin --config-dump)"

// findOtherMaster returns a supported server of g that appears to have replaced the listed master, or "".
func findOtherMaster(ctx context.Context, a *attacher, g *exportGroup, listed redis.Facts) string {
	for _, server := range g.Servers {
		f, err := a.ops.cfg.Redis.Inspect(ctx, a.target(server.Addr))
		if err == nil && f.Role == redis.RoleMaster && (f.RunID == listed.MasterRunID || listed.Role == redis.RoleMaster && f.ClientKeys() > 0) {
			return server.Addr
		}
	}
	return ""
}

// findHeir finds the replicas of a master that is too old, in the text and by what the master tells, and adds to g those that
// are not in the text. The first one takes the master's place. It returns nil if there is none.
func findHeir(ctx context.Context, a *attacher, g *exportGroup, old redis.Facts) *heir {
	h := &heir{group: g.ID, old: old}
	var addrs []string
	for _, server := range g.Servers {
		addrs = append(addrs, server.Addr)
	}
	inText := len(addrs)
	addrs = append(addrs, old.Followers...)
	runs := map[string]bool{} // the text may have a name, and the master the address of the same server
	for i := 0; i < len(addrs); i++ {
		facts, err := a.ops.cfg.Redis.Inspect(ctx, a.target(addrs[i]))
		if err != nil || runs[facts.RunID] {
			continue
		}
		runs[facts.RunID] = true
		if h.facts.Addr == "" && h.follows(facts) {
			h.facts = facts
		}
		if i >= inText {
			g.Servers = append(g.Servers, exportServer{Addr: addrs[i]})
		}
		addrs = append(addrs, facts.Followers...)
	}
	if h.facts.Addr == "" {
		return nil
	}
	return h
}

// has says whether an address is one of the group's.
func (g exportGroup) has(addr string) bool {
	return slices.ContainsFunc(g.Servers, func(s exportServer) bool { return s.Addr == addr })
}
