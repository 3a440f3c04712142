package router

import (
	"fmt"
	"strings"
	"testing"

	"codis/router/resp"
	"codis/router/resp/resptest"
)

// TestOutputLimit checks that a shared connection stays below the server's output buffer limit if the router knows it, and exceeds
// it otherwise.
func TestOutputLimit(t *testing.T) {
	t.Parallel()
	const limit, requests = 1 << 20, 300
	for _, known := range []bool{true, false} {
		t.Run(fmt.Sprintf("the limit is known %v", known), func(t *testing.T) {
			t.Parallel()
			s := resptest.StartRedis(t, "--client-output-buffer-limit", "normal", fmt.Sprint(limit), "0", "0")
			r := newRouter(t, Config{Loops: 1}, newState(t, s.Addr))
			if known {
				r.SetHealth(map[string]Health{s.Addr: {Usable: true, OutputLimit: limit}})
			}
			value := strings.Repeat("v", 100<<10)
			w := dialWire(t, r)
			w.wantReply("+OK\r\n", "SET", "k", value)
			var all []byte
			for range requests {
				all = resp.AppendCommandStrings(all, "GET", "k")
			}
			w.send(string(all))
			failed := 0
			for range requests {
				if got := w.read(); got[0] == '-' {
					failed++
				}
			}
			if (failed > 0) == known {
				t.Errorf("%d of %d requests have failed", failed, requests)
			}
		})
	}
}
