package trial

import (
	"context"
	"fmt"
)

// seat is what the table says of a group's master.
type seat struct {
	master    *member
	promoting bool
}

// seats asks a node for the master of each group.
func (s *site) seats(ctx context.Context) (map[int]seat, error) {
	reply, err := s.askAny(ctx, "CODIS.GROUPS")
	if err != nil {
		return nil, err
	}
	seats := map[int]seat{}
	for i, row := range reply.Array {
		f := fieldsOf(row)
		g := s.groups[i]
		if f["id"] != fmt.Sprint(g.id) {
			return nil, fmt.Errorf("CODIS.GROUPS names group %s, want %d", f["id"], g.id)
		}
		m := g.at(f["master"])
		if m == nil {
			return nil, fmt.Errorf("the master of group %d is %s, which is none of its servers", g.id, f["master"])
		}
		seats[g.id] = seat{master: m, promoting: f["turn"] != ""}
	}
	return seats, nil
}

// at returns the server with an address in the table, nil for none.
func (g *group) at(seen string) *member {
	for _, m := range g.servers {
		if m.seen == seen {
			return m
		}
	}
	return nil
}

// server returns the server with a name, nil for none.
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

// master returns a group's master by the table. When no node answers, it returns the
// group's first master.
func (s *site) master(ctx context.Context, group int) *member {
	if seats, err := s.seats(ctx); err == nil {
		return seats[group].master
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
