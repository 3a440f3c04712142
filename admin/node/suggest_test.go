package node_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// TestSuggestedRulesAllowGrowth starts on one group, and applies only what SUGGEST prints.
func TestSuggestedRulesAllowGrowth(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 2, []string{resptest.StartRedis(t).Addr})
	do(t, c.addr(0), "CODIS.GROUP", "ADD", "2", resptest.StartRedis(t).Addr)
	refused := func(line, want string) {
		t.Helper()
		if _, err := try(t, c.addr(0), strings.Fields(line)...); err == nil || !strings.Contains(err.Error(), want) {
			t.Fatalf("%s: got %v, want %q", line, err, want)
		}
	}
	do(t, c.addr(1), "MSETNX", "rq:job:1", "a", "rq:queue", "b")
	jobs := int64(0)
	waitFor(t, "both warnings", func() error {
		jobs = do(t, c.addr(1), "EVAL", "return redis.call('rpush', KEYS[1]..':default', 1)", "1", "dramatiq").Int
		if info := do(t, c.addr(0), "CODIS.INFO").Text(); !strings.Contains(info, "PREFIX rq:") || !strings.Contains(info, "PREFIX dramatiq") {
			return errors.New(info)
		}
		return nil
	})
	refused("CODIS.REBALANCE FORCE", "run CODIS.COLOCATE ADD rq PREFIX rq:")
	refused("CODIS.FSCK REPAIR ORPHANS", "PREFIX dramatiq")
	do(t, c.addr(0), "CODIS.FSCK", "REPAIR", "ORPHANS", "FORCE")
	for _, row := range do(t, c.addr(1), "CODIS.COLOCATE", "SUGGEST").Array {
		do(t, c.addr(1), strings.Fields(row.Array[0].Text())...)
	}
	job := do(t, c.addr(0), "CODIS.REBALANCE").Int
	waitFor(t, "the migration", func() error {
		if j := c.nodes[0].Store().State().Jobs[uint64(job)]; !j.State.Finished() {
			return fmt.Errorf("%+v", j)
		}
		return nil
	})
	do(t, c.addr(0), "RENAME", "rq:job:1", "rq:job:2")
	if got := do(t, c.addr(0), "LLEN", "dramatiq:default").Int; got != jobs {
		t.Errorf("%d of %d jobs are left", got, jobs)
	}
	refused("RENAME x:a x:b", "run CODIS.COLOCATE ADD x PREFIX x:")
	do(t, c.addr(0), "CODIS.COLOCATE", "FORGET")
	if left := do(t, c.addr(0), "CODIS.COLOCATE", "SUGGEST"); len(left.Array) > 0 {
		t.Errorf("still suggested: %s", flat(left))
	}
}

func TestNewScriptPausesMigration(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1, []string{resptest.StartRedis(t).Addr})
	do(t, c.addr(0), "CODIS.GROUP", "ADD", "2", resptest.StartRedis(t).Addr)
	fill := []string{"MSET"}
	for i := range 20000 {
		fill = append(fill, fmt.Sprint("k", i), "v")
	}
	do(t, c.addr(0), fill...)
	plain := do(t, c.addr(0), "CODIS.MIGRATE", "0", "255", "2", "KEYS", "1").Int
	permitted := do(t, c.addr(0), "CODIS.MIGRATE", "256", "511", "2", "KEYS", "1", "SEPARATE").Int
	waitFor(t, "only the first job to pause", func() error {
		do(t, c.addr(0), "EVAL", "return redis.call('get', 'q:b')", "1", "q:a")
		if jobs := c.nodes[0].Store().State().Jobs; jobs[uint64(plain)].State != topology.JobPaused || jobs[uint64(permitted)].State != topology.JobRunning {
			return fmt.Errorf("%+v", jobs)
		}
		return nil
	})
}
