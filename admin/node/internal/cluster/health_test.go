package cluster_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"

	"codis/admin"
	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

// TestHealthWhileWritesAreRefused checks that a reachable master that rejects all writes makes every node report critical health,
// including nodes that receive no writes.
func TestHealthWhileWritesAreRefused(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	master := resptest.StartRedis(t)
	c := nodetest.NewCluster(t, 3, []string{master.Addr})
	nodetest.Do(t, c.Addr(2), "SET", "key", "v")
	nodetest.Do(t, master.Addr, "CONFIG", "SET", "maxmemory", "100kb")
	overview := func(i int) (v admin.Overview) {
		nodetest.Must(t, json.Unmarshal([]byte(nodetest.Do(t, c.Addr(i), "CODIS.JSON", "CODIS.INFO").Text()), &v))
		return v
	}
	for i := range c.Nodes {
		nodetest.WaitFor(t, "a warning", func() error {
			if _, err := nodetest.Try(t, c.Addr(2), "SET", "key", "v"); err == nil || !strings.Contains(err.Error(), "OOM") {
				return fmt.Errorf("SET: %v", err)
			}
			v := overview(i)
			if v.Health != "critical" || v.Warnings[0].Code != "memory-full" {
				return fmt.Errorf("node %d: health %s, %+v", i+1, v.Health, v.Warnings)
			}
			if v.Totals == nil || len(v.Totals.Errors) != 1 || v.Totals.Errors[0].Code != "OOM" || v.Totals.Errors[0].Group == nil || *v.Totals.Errors[0].Group != 1 {
				return fmt.Errorf("node %d: errors %+v", i+1, v.Totals)
			}
			return nil
		})
	}
	nodetest.Do(t, master.Addr, "CONFIG", "SET", "maxmemory", "0")
	nodetest.WaitFor(t, "health", func() error {
		if v := overview(0); v.Health != "ok" {
			return fmt.Errorf("%s: %+v", v.Health, v.Warnings)
		}
		return nil
	})
}

// TestIdleNodeHasNoLatency checks that a node without recent requests reports an unknown latency rather than zero.
func TestIdleNodeHasNoLatency(t *testing.T) {
	t.Parallel()
	c := nodetest.NewCluster(t, 1) // without a group, the node has served no keys
	if f := c.Nodes[0].Stats(); f.OpsPerSecond == nil || f.P50Micros != nil || f.P99Micros != nil {
		t.Errorf("idle: %v operations a second, p50 %v, p99 %v, want no latency", f.OpsPerSecond, f.P50Micros, f.P99Micros)
	}
	nodetest.Form(t, c.Addrs(), []string{resptest.StartRedis(t).Addr})
	nodetest.WaitFor(t, "a latency", func() error {
		nodetest.Do(t, c.Addr(0), "GET", "key")
		if f := c.Nodes[0].Stats(); f.P50Micros == nil || f.P99Micros == nil || *f.P50Micros <= 0 {
			return errors.New("none yet")
		}
		return nil
	})
}
