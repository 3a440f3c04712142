package mover

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"codis/raftstore/period"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// BenchmarkMove migrates 100-byte strings between two servers, with and without background traffic.
func BenchmarkMove(b *testing.B) {
	const keys = 200_000
	for _, gentle := range []bool{false, true} {
		b.Run(fmt.Sprint("gentle=", gentle), func(b *testing.B) {
			t := newTrial(b)
			for i := range t.slots {
				t.slots[i] = true
			}
			c := t.from.Client(b)
			value := strings.Repeat("v", 100)
			ctx, stop := context.WithCancel(b.Context())
			var others sync.WaitGroup
			if gentle {
				others.Go(func() { backgroundLoad(ctx, t.from.Client(b)) })
			}
			for b.Loop() {
				b.StopTimer()
				for i := 0; i < keys; i += 1000 {
					cmd := []string{"MSET"}
					for j := range 1000 {
						cmd = append(cmd, fmt.Sprintf("key:%09d", i+j), value)
					}
					resptest.Do(b, c, cmd...)
				}
				t.do(t.to, "FLUSHALL")
				t.moved = false
				b.StartTimer()
				if err := t.move(); err != nil {
					b.Fatal(err)
				}
			}
			stop()
			others.Wait()
			b.ReportMetric(keys*float64(b.N)/b.Elapsed().Seconds(), "keys/s")
		})
	}
}

// backgroundLoad sends a few thousand PINGs per second.
func backgroundLoad(ctx context.Context, c *resp.Client) {
	pings := slices.Repeat([][]string{{"PING"}}, 50)
	for ctx.Err() == nil {
		_, _ = c.Pipeline(ctx, pings...)
		_ = period.Sleep(ctx, 10*time.Millisecond)
	}
}
