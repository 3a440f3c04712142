package router

import (
	"context"
	"iter"
	"slices"
	"strings"
	"testing"

	"codis/router/resp/resptest"
)

func TestMonitor(t *testing.T) {
	t.Parallel()
	other, servers := newCluster(t, 1, Config{})
	r := newRouter(t, Config{AskNodes: func(_ context.Context, q ...string) iter.Seq[[]byte] {
		return slices.Values([][]byte{other.Answer([][]byte{[]byte(q[0]), []byte(q[1])})})
	}}, newState(t, servers[0].Addr))
	plain := resptest.StartRedis(t)
	ours, theirs, direct := dialWire(t, r), dialAddr(t, plain.Addr), dialAddr(t, plain.Addr)
	ours.wantReply("+OK\r\n", "MONITOR")
	theirs.wantReply("+OK\r\n", "MONITOR")
	next := func(w *wire) string { _, request, _ := strings.Cut(w.read(), "] "); return request }
	for _, node := range []*Router{r, other} {
		client := dialWire(t, node)
		for _, request := range [][]string{{"set", "k", "a \"b\"\\\r\n\t\a\b\x00\xff"}, {"MGET", "a", ""}, {"BLPOP", "q", "0.01"}} {
			client.do("CONFIG", "SET", "requirepass", "secret")
			client.do("CODIS.USER", "SET", "u", ">secret")
			client.do(request...)
			direct.do(request...)
			if got, want := next(ours), next(theirs); got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		}
		for _, request := range []string{"AUTH secret", "HELLO 2 AUTH default secret"} {
			client.do(strings.Fields(request)...)
			if line := next(ours); strings.Contains(line, "secret") || !strings.Contains(line, "(redacted)") {
				t.Errorf("%s is shown as %q", request, line)
			}
		}
	}
	ours.do("RESET")
	resptest.WaitFor(t, "the subscriptions to end", func() bool { return !r.monitors.Active() && !other.monitors.Active() })
}

func TestSlowMonitorIsClosed(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 1, Config{}, "pubsub-output-limit", "1048576")
	dialWire(t, r).wantReply("+OK\r\n", "MONITOR")
	client := dialWire(t, r)
	resptest.WaitFor(t, "the monitor to be closed", func() bool {
		client.wantReply("+OK\r\n", "SET", "k", strings.Repeat("v", 200_000))
		return !r.monitors.Active()
	})
}
