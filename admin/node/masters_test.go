package node

import (
	"maps"
	"testing"
	"time"

	"codis/raftstore/topology"
)

func TestMasterDates(t *testing.T) {
	t.Parallel()
	state := func(groups ...topology.Group) *topology.State {
		s := topology.NewState()
		for _, g := range groups {
			s.Groups[g.ID] = g
		}
		return s
	}
	group := func(id int, servers ...string) topology.Group { // the first server is the master
		g := topology.Group{ID: id, Master: servers[0]}
		for _, addr := range servers {
			g.Servers = append(g.Servers, topology.Server{Addr: addr})
		}
		return g
	}
	begin := time.Now()
	at := func(second int) time.Time { return begin.Add(time.Duration(second) * time.Second) }
	var m masterDates
	for second, step := range []struct {
		name  string
		state *topology.State
		want  map[string]time.Time
	}{
		{"a group", state(group(1, "a:1", "a:2")), map[string]time.Time{"a:1": at(0), "a:2": at(0)}},
		{"another one", state(group(1, "a:1", "a:2"), group(2, "b:1")), map[string]time.Time{"a:1": at(0), "a:2": at(0), "b:1": at(1)}},
		{"a replica more", state(group(1, "a:1", "a:2", "a:3"), group(2, "b:1")), map[string]time.Time{"a:1": at(0), "a:2": at(0), "b:1": at(1)}},
		{"another master", state(group(1, "a:2", "a:1", "a:3"), group(2, "b:1")), map[string]time.Time{"a:1": at(3), "a:2": at(3), "a:3": at(3), "b:1": at(1)}},
		{"a group less", state(group(1, "a:2", "a:1", "a:3")), map[string]time.Time{"a:1": at(3), "a:2": at(3), "a:3": at(3)}},
	} {
		m.record(step.state, at(second))
		if got := m.dates(); !maps.Equal(got, step.want) {
			t.Errorf("%s: %v, want %v", step.name, got, step.want)
		}
	}
}
