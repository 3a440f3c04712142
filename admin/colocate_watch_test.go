package admin

import (
	"testing"
	"time"

	"codis/admin/admintest"
	"codis/migrate/keyspace"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

func TestExactRuleIsDeletedWhenItsKeysHaveBeenGone(t *testing.T) {
	server, servers := resptest.StartRedis(t), admintest.NewServers()
	servers.List[server.Addr] = servers.List["127.0.0.1:7000"]
	c := newCluster(t, servers)
	c.mustSend(t, "CODIS.GROUP", "ADD", "1", server.Addr)
	c.mustSend(t, "CODIS.ASSIGN", "AUTO")
	c.MustApply(t, topology.RuleAdd{Rule: topology.Rule{Name: "pair", DB: new(3), Kind: topology.RuleExact, Auto: &topology.Automatic{Command: "RENAME"},
		Prefixes: []string{topology.ExactKey([]byte("a")), topology.ExactKey([]byte("b"))}}})
	w := &ruleWatch{Ops: c.nodes["n1"].ops, unusedSince: map[string]time.Time{}}
	w.cfg.Redis.Measure = keyspace.Measure
	client, now := server.Client(t), time.Now()
	for i, step := range []struct {
		command []string
		after   time.Duration
		kept    bool
	}{
		{[]string{"SELECT", "3"}, 0, true},
		{[]string{"SET", "b", "v"}, time.Hour, true},
		{[]string{"DEL", "b"}, time.Hour, true},
		{[]string{"SET", "other", "v"}, exactIdle - time.Second, true},
		{[]string{"PING"}, time.Second, false},
	} {
		if _, err := client.Do(t.Context(), step.command...); err != nil {
			t.Fatal(err)
		}
		now = now.Add(step.after)
		w.check(t.Context(), now)
		if _, kept := c.State().Rule("pair"); kept != step.kept {
			t.Fatalf("after step %d, the rule's existence is %v", i, kept)
		}
	}
}
