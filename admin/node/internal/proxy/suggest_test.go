package proxy_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// TestSuggestedRulesAllowGrowth starts on one group, and applies only what SUGGEST prints.
func TestSuggestedRulesAllowGrowth(t *testing.T) {
	t.Parallel()
	c := nodetest.NewCluster(t, 2, []string{resptest.StartRedis(t).Addr})
	nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "SET", "colocate", "suggest")
	nodetest.Do(t, c.Addr(0), "CODIS.GROUP", "ADD", "2", resptest.StartRedis(t).Addr)
	refused := func(line, want string) {
		t.Helper()
		nodetest.WantError(t, c.Addr(0), want, strings.Fields(line)...)
	}
	nodetest.Do(t, c.Addr(1), "MSETNX", "rq:job:1", "a", "rq:queue", "b")
	jobs := int64(0)
	nodetest.WaitFor(t, "both warnings", func() error {
		jobs = nodetest.Do(t, c.Addr(1), "EVAL", "return redis.call('rpush', KEYS[1]..':default', 1)", "1", "dramatiq").Int
		if info := nodetest.Do(t, c.Addr(0), "CODIS.INFO").Text(); !strings.Contains(info, "PREFIX rq:") || !strings.Contains(info, "PREFIX dramatiq") {
			return errors.New(info)
		}
		return nil
	})
	refused("CODIS.REBALANCE FORCE", "run CODIS.COLOCATE ADD rq PREFIX rq:")
	refused("CODIS.FSCK REPAIR ORPHANS", "PREFIX dramatiq")
	nodetest.Do(t, c.Addr(0), "CODIS.FSCK", "REPAIR", "ORPHANS", "FORCE")
	for _, row := range nodetest.Do(t, c.Addr(1), "CODIS.COLOCATE", "SUGGEST").Array {
		nodetest.Do(t, c.Addr(1), strings.Fields(row.Array[0].Text())...)
	}
	job := nodetest.Do(t, c.Addr(0), "CODIS.REBALANCE").Int
	nodetest.WaitDone(t, c.Addr(0), job)
	nodetest.Do(t, c.Addr(0), "RENAME", "rq:job:1", "rq:job:2")
	if got := nodetest.Do(t, c.Addr(0), "LLEN", "dramatiq:default").Int; got != jobs {
		t.Errorf("%d of %d jobs are left", got, jobs)
	}
	refused("RENAME x:a x:b", "run CODIS.COLOCATE ADD x PREFIX x:")
	nodetest.Do(t, c.Addr(0), "CODIS.COLOCATE", "FORGET")
	if left := nodetest.Do(t, c.Addr(0), "CODIS.COLOCATE", "SUGGEST"); len(left.Array) > 0 {
		t.Errorf("still suggested: %s", nodetest.Flat(left))
	}
}

func TestNewScriptPausesMigration(t *testing.T) {
	t.Parallel()
	c := nodetest.NewCluster(t, 1, []string{resptest.StartRedis(t).Addr})
	nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "SET", "colocate", "suggest", "script-keys", "warn")
	nodetest.Do(t, c.Addr(0), "CODIS.GROUP", "ADD", "2", resptest.StartRedis(t).Addr)
	fill := []string{"MSET"}
	for i := range 20000 {
		fill = append(fill, fmt.Sprint("k", i), "v")
	}
	nodetest.Do(t, c.Addr(0), fill...)
	plain := nodetest.Do(t, c.Addr(0), "CODIS.MIGRATE", "0", "255", "2", "KEYS", "1").Int
	permitted := nodetest.Do(t, c.Addr(0), "CODIS.MIGRATE", "256", "511", "2", "KEYS", "1", "SEPARATE").Int
	nodetest.WaitFor(t, "only the first job to pause", func() error {
		nodetest.Do(t, c.Addr(0), "EVAL", "return redis.call('get', 'q:b')", "1", "q:a")
		if jobs := c.Nodes[0].Store().State().Jobs; jobs[uint64(plain)].State != topology.JobPaused || jobs[uint64(permitted)].State != topology.JobRunning {
			return fmt.Errorf("%+v", jobs)
		}
		return nil
	})
}

// twoGroups starts a node with two groups and colocate suggest. It returns the node's address and a function that runs a job to completion.
func twoGroups(t *testing.T) (addr string, run func(line string)) {
	c := nodetest.NewCluster(t, 1, []string{resptest.StartRedis(t).Addr}, []string{resptest.StartRedis(t).Addr})
	nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "SET", "colocate", "suggest")
	return c.Addr(0), func(line string) {
		t.Helper()
		job := nodetest.Do(t, c.Addr(0), strings.Fields(line)...).Int
		nodetest.WaitDone(t, c.Addr(0), job)
	}
}

func wantRefusal(t *testing.T, addr, line, want string) {
	t.Helper()
	nodetest.WantError(t, addr, want, strings.Fields(line)...)
}

func TestRuleInUseIsNotDeleted(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	addr, run := twoGroups(t)
	wantRefusal(t, addr, "RENAME before:a before:b", "CROSSSLOT")
	for _, rule := range []string{"before PREFIX before:", "script PREFIX dramatiq", "command PREFIX c:", "multi PREFIX m:", "database DB 1", "idle PREFIX idle:"} {
		run("CODIS.COLOCATE ADD " + rule)
	}
	if _, err := nodetest.DialNode(t, addr).Pipeline(t.Context(), []string{"EVAL", "return redis.call('rpush', KEYS[1]..':default', 1)", "1", "dramatiq"},
		[]string{"MSETNX", "c:a", "1", "c:b", "1"}, []string{"MULTI"}, []string{"INCR", "m:a"}, []string{"INCR", "m:b"}, []string{"EXEC"},
		[]string{"MSETNX", "{idle:1}a", "1", "{idle:1}b", "1"}, []string{"SELECT", "1"}, []string{"EVAL", "return redis.call('get', 'x')", "0"}); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"before", "script", "command", "multi", "database"} {
		wantRefusal(t, addr, "CODIS.COLOCATE DEL "+name+" FORCE", "rule "+name)
	}
	nodetest.WantText(t, nodetest.Flat(nodetest.Do(t, addr, "CODIS.COLOCATE", "DEL", "script", "DRYRUN")), "needs rule script")
	if left := nodetest.Do(t, addr, "CODIS.COLOCATE", "SUGGEST"); len(left.Array) > 0 {
		t.Errorf("suggested: %s", nodetest.Flat(left))
	}
	run("CODIS.COLOCATE DEL idle")
	run("CODIS.COLOCATE DEL script SEPARATE")
	run("CODIS.MIGRATE 0 1023 1")
	run("CODIS.COLOCATE DEL multi") // a single group needs no rule
	wantRefusal(t, addr, "CODIS.REBALANCE", "PREFIX m:")
}

func TestSplitTransactionsAreStillProtected(t *testing.T) {
	t.Parallel()
	addr, run := twoGroups(t)
	nodetest.Do(t, addr, "CODIS.CONFIG", "SET", "transactions", "split")
	multi := func(first, second string) {
		if _, err := nodetest.DialNode(t, addr).Pipeline(t.Context(), []string{"MULTI"}, strings.Fields(first), strings.Fields(second), []string{"EXEC"}); err != nil {
			t.Fatal(err)
		}
	}
	multi("MSET cache:a 1 cache:b 2", "EXPIRE cache:a 100")
	run("CODIS.MIGRATE 0 9 2")
	multi("DECRBY acct:1 5", "INCR acct:2")
	wantRefusal(t, addr, "CODIS.MIGRATE 0 9 1", "ADD acct PREFIX acct:")
	run("CODIS.MIGRATE 0 1023 1")
	multi("DECRBY stock:1 5", "INCR stock:2")
	wantRefusal(t, addr, "CODIS.REBALANCE", "ADD stock PREFIX stock:")
}

func TestRulesAreWidenedUnderLoad(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	addr, run := twoGroups(t)
	run("CODIS.COLOCATE ADD a PREFIX q:a: GROUP 1")
	run("CODIS.COLOCATE ADD b PREFIX q:b: GROUP 2")
	fill := []string{"MSET"}
	for i := range 300 {
		fill = append(fill, fmt.Sprintf("q:%c:%d", 'a'+i%3, i), "v")
	}
	nodetest.Do(t, addr, fill...)
	wantRefusal(t, addr, "RENAME q:a:0 q:b:0", "run CODIS.COLOCATE ADD q PREFIX q: REPLACE")
	wantRefusal(t, addr, "CODIS.COLOCATE ADD a PREFIX q:a:x REPLACE", "does not widen rule a")

	ctx, stop := context.WithCancel(t.Context())
	var load sync.WaitGroup
	defer func() { stop(); load.Wait() }()
	client := nodetest.DialNode(t, addr)
	load.Go(func() {
		for n := int64(1); ctx.Err() == nil; n++ {
			for _, queue := range []string{"q:a:", "q:b:"} {
				reply, err := client.Do(t.Context(), "EVAL", "redis.call('incr', KEYS[2]) return redis.call('incr', KEYS[1]..'n')", "2", queue, queue+"count")
				if err != nil || reply.Int != n {
					t.Errorf("call %d on %s: got %d, %v", n, queue, reply.Int, err)
					return
				}
			}
		}
	})
	run("CODIS.COLOCATE ADD q PREFIX q: REPLACE KEYS 500")
	run("CODIS.COLOCATE ADD q PREFIX q: PREFIX r: REPLACE GROUP 1")
	run("CODIS.COLOCATE ADD q PREFIX q PREFIX r: REPLACE GROUP 2")
	nodetest.Do(t, addr, "RENAME", "q:a:0", "r:0")
	if got := nodetest.Do(t, addr, "DBSIZE").Int; got != 304 {
		t.Errorf("got %d keys, want 304", got)
	}
	if rules := nodetest.Do(t, addr, "CODIS.COLOCATE", "LIST"); len(rules.Array) != 1 {
		t.Errorf("rules: %s", nodetest.Flat(rules))
	}
}
