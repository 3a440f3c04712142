package remedies_test

import (
	"testing"

	"codis/admin"
	"codis/admin/node/internal/nodetest"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// takeOver restarts a server with the files of an unrelated server, which fill populates.
func takeOver(t *testing.T, s *resptest.Server, fill func(*operator)) {
	outsider := resptest.StartRedis(t, nodetest.WithAOF...)
	fill(&operator{t: t, addr: outsider.Addr})
	outsider.Kill()
	s.Kill()
	nodetest.SwapFiles(t, s, outsider)
	s.Restart(t)
}

func operatorOf(g *nodetest.Guarded) *operator {
	o := (&operator{t: g.T, addr: g.Addr(0)}).fill()
	g.Settle()
	return o
}

func foreignReplica(t *testing.T) *operator {
	g := nodetest.NewGuarded(t, nodetest.WithAOF, 2)
	o := operatorOf(g)
	takeOver(t, g.Groups[0][1], func(o *operator) { o.write("theirs") })
	return o
}

// masterRebuiltManually gives the only server the group's keys, but not its label.
func masterRebuiltManually(t *testing.T) *operator {
	g := nodetest.NewGuarded(t, nodetest.WithAOF, 1)
	o := operatorOf(g)
	takeOver(t, g.Groups[0][0], func(o *operator) { o.fill() })
	return o
}

func noRoomForTheLosingCopy(t *testing.T) *operator {
	g := nodetest.NewGuarded(t, nodetest.WithAOF, 2)
	master, replica := g.Groups[0][0], g.Groups[0][1]
	o := operatorOf(g)
	g.Do("CODIS.CONFIG", "SET", "kept-copy-max-bytes", "1", "failover", "no")
	g.CutOff()
	master.Do(t, "SET", "unreplicated", "v")
	master.Kill()
	g.Start(0)
	nodetest.WaitResult(t, o.addr, "paused", "CODIS.GROUP", "PROMOTE", "1", replica.Addr, "FORCE")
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
	s := nodetest.NewSite(t, 2, 2, 0)
	o := managed(s, 2, 1)
	o.addr = s.Nodes["n3"].Addr
	reboot := func(id, flags string) {
		s.Run("node drain " + id + flags)
		s.PowerOff(id)
		s.Nodes[id].Start(t)
		s.Nodes[id].WaitReady(t)
	}
	s.Nodes["n1"].SetFlag("--redis-server", newer)
	reboot("n1", "")
	f := s.Await("the drain to end", func(f admin.Fleet) bool { return f.Settled && nodetest.MachineOf(f, "n1").Drain == "" })
	for _, v := range nodetest.MachineOf(f, "n1").Servers {
		if v.Role != "replica" {
			t.Fatalf("%s was promoted over an older replica", v.Addr)
		}
	}
	s.Refuses("node drain n2", "the Redis version of node n2 cannot load")
	reboot("n2", " --force")
	o.await("replica-incompatible", func(found []admin.Warning) bool { return len(found) == 2 })
	f = s.Await("the drain to end", func(f admin.Fleet) bool {
		return nodetest.MachineOf(f, "n2").Up && nodetest.MachineOf(f, "n2").Drain == ""
	})
	for _, v := range nodetest.MachineOf(f, "n2").Servers {
		if keys := s.Direct(v.Addr, "DBSIZE").Int; keys < 50 {
			t.Fatalf("the older replica %s has %d keys", v.Addr, keys)
		}
	}
	for _, v := range nodetest.MachineOf(f, "n1").Servers {
		if syncs := resp.ParseInfo(s.Direct(v.Addr, "INFO").Text()).Int("sync_full"); syncs > 0 {
			t.Fatalf("%s has served %d full synchronizations", v.Addr, syncs)
		}
	}
	s.Install(`exec "` + newer + `" "$@"`)
	return o
}
