package node_test

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"codis/admin"
	"codis/router/resp/resptest"
)

// TestHealthWhileWritesAreRefused checks that a reachable master that rejects all writes makes every node report critical health,
// including nodes that receive no writes.
func TestHealthWhileWritesAreRefused(t *testing.T) {
	t.Parallel()
	master := resptest.StartRedis(t)
	c := newCluster(t, 3, []string{master.Addr})
	do(t, c.addr(2), "SET", "key", "v")
	do(t, master.Addr, "CONFIG", "SET", "maxmemory", "100kb")
	overview := func(i int) (v admin.Overview) {
		if err := json.Unmarshal([]byte(do(t, c.addr(i), "CODIS.JSON", "CODIS.INFO").Text()), &v); err != nil {
			t.Fatal(err)
		}
		return v
	}
	for i := range c.nodes {
		waitFor(t, "a warning", func() error {
			if _, err := try(t, c.addr(2), "SET", "key", "v"); err == nil || !strings.Contains(err.Error(), "OOM") {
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
	do(t, master.Addr, "CONFIG", "SET", "maxmemory", "0")
	waitFor(t, "health", func() error {
		if v := overview(0); v.Health != "ok" {
			return fmt.Errorf("%s: %+v", v.Health, v.Warnings)
		}
		return nil
	})
}
