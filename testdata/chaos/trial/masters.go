package trial

import (
	"context"
	"fmt"

	"codis/testdata/lab"
)

// masterStatus is a group's master according to the topology.
type masterStatus struct {
	master    *member
	promoting bool
}

// masters returns the master of each group, by group ID.
func (s *site) masters(ctx context.Context) (map[int]masterStatus, error) {
	reply, err := s.sendAny(ctx, "CODIS.GROUPS")
	if err != nil {
		return nil, err
	}
	masters := map[int]masterStatus{}
	for i, row := range reply.Array {
		f := lab.Fields(row)
		g := s.groups[i]
		if f["id"] != fmt.Sprint(g.id) {
			return nil, fmt.Errorf("CODIS.GROUPS names group %s, want %d", f["id"], g.id)
		}
		m := g.at(f["master"])
		if m == nil {
			return nil, fmt.Errorf("the master of group %d is %s, which is none of its servers", g.id, f["master"])
		}
		masters[g.id] = masterStatus{master: m, promoting: f["turn"] != ""}
	}
	return masters, nil
}

// at returns the server with the given proxy address, or nil.
func (g *group) at(seen string) *member {
	for _, m := range g.servers {
		if m.proxyAddr == seen {
			return m
		}
	}
	return nil
}

// server returns the server with the given name, or nil.
func (s *site) server(name string) *member {
	for _, g := range s.groups {
		for _, m := range g.servers {
			if m.name == name {
				return m
			}
		}
	}
	return nil
}

// master returns a group's current master, or its initial master if no node replies.
func (s *site) master(ctx context.Context, group int) *member {
	if masters, err := s.masters(ctx); err == nil {
		return masters[group].master
	}
	return s.groups[group-1].servers[0]
}

// replica returns one of a group's replicas.
func (s *site) replica(ctx context.Context, group int, pick uint64) *member {
	master := s.master(ctx, group)
	var others []*member
	for _, m := range s.groups[group-1].servers {
		if m != master {
			others = append(others, m)
		}
	}
	return others[pick%uint64(len(others))]
}
