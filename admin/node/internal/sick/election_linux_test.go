package sick_test

import (
	"fmt"
	"testing"
	"time"

	"codis/admin/node/internal/nodetest"
	"codis/testdata/lab"
)

// BenchmarkElection kills the leader of three nodes while the fsyncs of the other nodes are delayed. It reports the time until both
// serve clients under a new lease. Use -benchtime 1x, and -count for several runs.
func BenchmarkElection(b *testing.B) {
	for _, c := range []struct {
		slow  int
		delay time.Duration
	}{{0, 0}, {1, 400 * time.Millisecond}, {2, 400 * time.Millisecond}, {1, time.Second}, {2, time.Second}} {
		b.Run(fmt.Sprintf("slow=%d/fsync=%v", c.slow, c.delay), func(b *testing.B) {
			nodes := nodetest.StartProcesses(b)
			nodetest.MakeLeader(b, nodes[0].Addr, "n1")
			if c.slow > 0 {
				nodetest.DelayFsync(b, c.delay, []*lab.Node{nodes[1].Node, nodes[2].Node}[:c.slow]...)
			}
			time.Sleep(3 * time.Second) // lets the slow nodes fall behind
			b.ResetTimer()
			nodes[0].Kill()
			killed := time.Now()
			for _, p := range nodes[1:] {
				for p.RenewedSince(b, killed) != nil {
					if time.Since(killed) > 40*time.Second {
						b.Fatalf("%s does not serve clients", p.Name())
					}
					time.Sleep(50 * time.Millisecond)
				}
				p.WaitServes(b)
			}
			b.StopTimer()
			b.ReportMetric(time.Since(killed).Seconds(), "s")
		})
	}
}
