package colocate

import (
	"context"
	"testing"
	"time"

	"codis/admin/admintest"
	"codis/migrate/keyspace"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

func TestExactRuleIsDeletedWhenItsKeysHaveBeenGone(t *testing.T) {
	server, c := resptest.StartRedis(t), admintest.NewCluster(t)
	c.MustApply(t, topology.GroupAdd{ID: 1, Servers: []topology.Server{{Addr: server.Addr}}})
	c.MustApply(t, topology.SlotsAssign{Ranges: []topology.SlotRange{{End: topology.SlotCount - 1, Group: 1}}})
	c.MustApply(t, topology.RuleAdd{Rule: topology.Rule{Name: "pair", DB: new(3), Kind: topology.RuleExact, Auto: &topology.Automatic{Command: "RENAME"},
		Prefixes: []string{topology.ExactKey([]byte("a")), topology.ExactKey([]byte("b"))}}})
	w := &ruleWatch{unusedSince: map[string]time.Time{}, Controller: New(Config{
		Store: c.Nodes["n1"], Measure: keyspace.Measure, CountTimeout: time.Minute, CountLimit: 1000,
		ProposeAsLeader: func(_ context.Context, body topology.Body) error { return c.Apply(topology.Command{Body: body}).Err() },
	})}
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
