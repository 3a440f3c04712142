package warning

import (
	"slices"
	"strings"
	"testing"

	"codis/migrate/keyspace"
	"codis/migrate/probe"
	"codis/raftstore"
	"codis/raftstore/topology"
)

func TestMemoryFullOffersOnlyWhatHelps(t *testing.T) {
	list := func(bytes int64) Contents {
		return Contents{Key: keyspace.BigKey{Key: "q", Type: "list", Bytes: bytes}, SlotBytes: bytes}
	}
	sessions := Contents{Prefix: keyspace.Prefix{Prefix: "s:", Keys: 9, Bytes: 80, NoTTLBytes: 20}, SlotBytes: 1}
	for _, tt := range []struct {
		contents Contents
		// The first group uses 101 of 100 bytes. other is the use of the second one.
		buffers, other   int64
		names, migration string
	}{
		{list(90), 0, 10, `the list "q"`, ""},
		{list(50), 0, 10, `the list "q"`, "CODIS.REBALANCE BY memory"},
		{sessions, 0, 95, `prefix "s:", 25 % of it without a TTL`, "CODIS.SCALE GROUPS 3"},
		{Contents{Slot: 7, SlotBytes: 90}, 0, 10, "slot 7", ""},
		{list(1), 60, 10, "client buffers", ""},
		{Contents{}, 0, 10, "raise its limit", ""},
	} {
		s := &topology.State{Groups: map[int]topology.Group{1: {ID: 1, Master: "a:1"}, 2: {ID: 2, Master: "b:1"}}}
		s.Fleet.Servers = []topology.ManagedServer{{Node: "a", Addr: "a:1", Phase: topology.ServerMember}}
		full := probe.Health{State: probe.StateUp, Load: probe.Load{Counted: 101, ClientBuffers: tt.buffers}}
		full.MaxMemory, full.Policy = 100, "noeviction"
		other := full
		other.Load = probe.Load{Counted: tt.other}
		all := Derive(Observation{State: s, Status: raftstore.Status{LeaderID: "a"}, Servers: map[string]probe.Health{"a:1": full, "b:1": other}, Contents: map[int]Contents{1: tt.contents}})
		w, migration := all[slices.IndexFunc(all, LacksMemory)], ""
		if a := w.Remedy.Alternatives; len(a) > 1 {
			migration = strings.Join(a[0].Commands[0], " ")
		}
		if !strings.Contains(w.Text, tt.names) || migration != tt.migration {
			t.Errorf("got %s; want %s and %q", w.Text, tt.names, tt.migration)
		}
	}
}

func TestFullCacheIsAProblemOnlyWithoutKeysToEvict(t *testing.T) {
	s := &topology.State{Groups: map[int]topology.Group{1: {ID: 1, Master: "a:1"}}}
	for _, tt := range []struct {
		policy          string
		volatile, limit int64
		want            bool
	}{{"allkeys-lru", 0, 100, false}, {"volatile-lru", 500, 100, false}, {"volatile-lru", 5, 100, true}, {"volatile-lru", 5, 0, false}, {"noeviction", 500, 100, true}} {
		h := probe.Health{State: probe.StateUp, Load: probe.Load{Counted: 99, Keys: 1000, VolatileKeys: tt.volatile}}
		h.MaxMemory, h.Policy = tt.limit, tt.policy
		if got := slices.ContainsFunc(Derive(Observation{State: s, Servers: map[string]probe.Health{"a:1": h}}), LacksMemory); got != tt.want {
			t.Errorf("%+v: got %v", tt, got)
		}
	}
}
