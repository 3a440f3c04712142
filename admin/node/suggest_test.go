package node_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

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
