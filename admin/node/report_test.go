package node_test

import (
	"errors"
	"testing"

	"codis/router/resp/resptest"
)

// TestIdleNodeHasNoLatency checks that a node without recent requests reports an unknown latency rather than zero.
func TestIdleNodeHasNoLatency(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1) // without a group, the node has served no keys
	if f := c.nodes[0].Figures(); f.OpsPerSecond == nil || f.P50Micros != nil || f.P99Micros != nil {
		t.Errorf("idle: %v operations a second, p50 %v, p99 %v, want no latency", f.OpsPerSecond, f.P50Micros, f.P99Micros)
	}
	form(t, c, []string{resptest.StartRedis(t).Addr})
	waitFor(t, "a latency", func() error {
		do(t, c.addr(0), "GET", "key")
		if f := c.nodes[0].Figures(); f.P50Micros == nil || f.P99Micros == nil || *f.P50Micros <= 0 {
			return errors.New("none yet")
		}
		return nil
	})
}
