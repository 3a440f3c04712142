package cluster_test

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

// TestIncidentsLeaveATrace fills one group, makes another evict its keys, and then restarts the leader, which costs the quorum.
func TestIncidentsLeaveATrace(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	full, cache := resptest.StartRedis(t), resptest.StartRedis(t, "--maxmemory-policy", "allkeys-lru")
	c := nodetest.NewCluster(t, 2, []string{full.Addr}, []string{cache.Addr})
	addr, key := c.Addr(1), nodetest.KeyOf(t, c, 1)
	nodetest.FillKeys(t, addr, 500)
	nodetest.Do(t, addr, "CODIS.CONFIG", "SET", "lease", "3s")
	nodetest.Do(t, addr, "SETRANGE", key, "8000000", "x")
	full.Do(t, "CONFIG", "SET", "maxmemory", "7mb")
	resptest.WaitFor(t, "a probe from before the eviction", func() bool {
		return !c.Nodes[0].Prober().Snapshot()[cache.Addr].Told.IsZero() && !c.Nodes[1].Prober().Snapshot()[cache.Addr].Told.IsZero()
	})
	cache.Do(t, "CONFIG", "SET", "maxmemory", "1")
	resptest.WaitFor(t, "the eviction", func() bool { return nodetest.ClientKeys(t, cache) < 10 })
	cache.Do(t, "CONFIG", "SET", "maxmemory", "100mb")
	nodetest.AwaitWarning(t, addr, "mass-eviction", "group 2 has evicted")
	nodetest.AwaitWarning(t, addr, "memory-full", `the string "`+key+`"`, "UNLINK")
	nodetest.WaitText(t, addr, "CODIS.HISTORY", "memory-full: group 1 rejects writes", "mass-eviction: group 2")

	nodetest.Retry(t, addr, "UNLINK", key)
	stopped := time.Now()
	c.Stop(0)
	nodetest.WaitText(t, addr, "CODIS.INFO LOCAL", "no-lease")
	time.Sleep(4 * time.Second) // a shorter outage is not recorded
	c.Start(0)
	nodetest.WaitText(t, addr, "CODIS.HISTORY", "no-lease of node n2", "s: memory-full of server "+full.Addr)
	if history := nodetest.Flat(nodetest.Do(t, addr, "CODIS.HISTORY")); strings.Count(history, "memory-full: group 1") != 1 {
		t.Errorf("the problem began more than once: %s", history)
	}
	var series struct{ At []int64 }
	_, text := c.API(0, "", "GET", "/series", nil)
	if err := json.Unmarshal([]byte(text), &series); err != nil || len(series.At) == 0 || series.At[0] > stopped.UnixMilli() {
		t.Errorf("the charts begin after the restart: %s", text)
	}
}
