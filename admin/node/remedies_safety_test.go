package node_test

import (
	"testing"

	"codis/admin"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// takeOver restarts a server with the files of an unrelated server, which fill populates.
func takeOver(t *testing.T, s *resptest.Server, fill func(*operator)) {
	outsider := resptest.StartRedis(t, withAOF...)
	fill(&operator{t: t, addr: outsider.Addr})
	outsider.Kill()
	s.Kill()
	swapFiles(t, s, outsider)
	s.Restart(t)
}

func (g *guarded) operator() *operator {
	o := (&operator{t: g.t, addr: g.addr(0)}).fill()
	g.settle()
	return o
}

func foreignReplica(t *testing.T) *operator {
	g := newGuarded(t, withAOF, 2)
	o := g.operator()
	takeOver(t, g.groups[0][1], func(o *operator) { o.write("theirs") })
	return o
}

// masterRebuiltManually gives the only server the group's keys, but not its label.
func masterRebuiltManually(t *testing.T) *operator {
	g := newGuarded(t, withAOF, 1)
	o := g.operator()
	takeOver(t, g.groups[0][0], func(o *operator) { o.fill() })
	return o
}

func noRoomForTheLosingCopy(t *testing.T) *operator {
	g := newGuarded(t, withAOF, 2)
	master, replica := g.groups[0][0], g.groups[0][1]
	o := g.operator()
	g.do("CODIS.CONFIG", "SET", "kept-copy-max-bytes", "1", "failover", "no")
	g.cutOff()
	master.Do(t, "SET", "unreplicated", "v")
	master.Kill()
	g.start(0)
	waitResult(t, o.addr, "paused", "CODIS.GROUP", "PROMOTE", "1", replica.Addr, "FORCE")
	master.Restart(t)
	return o
}

// oneMachineUpgraded upgrades Redis on n1 and reboots it, and then reboots n2, each after a drain.
func oneMachineUpgraded(t *testing.T) *operator {
	resptest.Reference(t)
	newer, err := resptest.NewerPath()
	if err != nil {
		resptest.Unavailable(t, "%v", err)
	}
	s := newSite(t, 2, 2, 0)
	o := managed(s, 2, 1)
	o.addr = s.nodes["n3"].addr
	reboot := func(id string) {
		s.run("node drain " + id)
		s.powerOff(id)
		s.nodes[id].start(t)
		s.nodes[id].waitReady(t)
	}
	s.nodes["n1"].setFlag("--redis-server", newer)
	reboot("n1")
	f := s.await("the drain to end", func(f admin.Fleet) bool { return f.Settled && machineOf(f, "n1").Drain == "" })
	for _, v := range machineOf(f, "n1").Servers {
		if v.Role != "replica" {
			t.Fatalf("%s was promoted over an older replica", v.Addr)
		}
	}
	reboot("n2")
	o.await("replica-incompatible", func(found []admin.Warning) bool { return len(found) == 2 })
	f = s.await("the drain to end", func(f admin.Fleet) bool {
		return machineOf(f, "n2").Up && machineOf(f, "n2").Drain == ""
	})
	for _, v := range machineOf(f, "n2").Servers {
		if keys := s.direct(v.Addr, "DBSIZE").Int; keys < 50 {
			t.Fatalf("the older replica %s has %d keys", v.Addr, keys)
		}
	}
	for _, v := range machineOf(f, "n1").Servers {
		if syncs := resp.ParseInfo(s.direct(v.Addr, "INFO").Text()).Int("sync_full"); syncs > 0 {
			t.Fatalf("%s has served %d full synchronizations", v.Addr, syncs)
		}
	}
	s.install(`exec "` + newer + `" "$@"`)
	return o
}
