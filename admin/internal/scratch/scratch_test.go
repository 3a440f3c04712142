package scratch

import (
	"math"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"codis/admin/fleet/supervisor"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

func TestServerStopsWhenItMust(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 6, 2)
	var memory atomic.Int64
	dir := filepath.Join(t.TempDir(), "server")
	h := NewHost(Config{Dir: dir, Room: func() int64 { return math.MaxInt64 }, Servers: supervisor.Config{
		Bind: "127.0.0.1", Host: "127.0.0.1", State: func() (*topology.State, bool) { return topology.NewState(), true },
	}})
	h.available = memory.Load
	t.Cleanup(h.Close)
	serve := func(r Request) (s Status) {
		resptest.WaitFor(t, "a result", func() bool {
			s = h.Serve(r, func() (Files, error) { return Files{}, nil })
			return s.Addr+s.Error != ""
		})
		return s
	}
	memory.Store(1 << 30)
	if s := serve(Request{ID: "too big", Memory: 1 << 30}); !strings.Contains(s.Error, "needs about 1 GB of memory") {
		t.Fatalf("got %+v", s)
	}
	for reason, cause := range map[string]func(){
		"running out of memory":  func() { memory.Store(memoryMargin - 1) },
		"client was unreachable": func() { h.mu.Lock(); defer h.mu.Unlock(); h.job.renewed = time.Now().Add(-2 * Lease) },
	} {
		memory.Store(1 << 30)
		s := serve(Request{ID: reason})
		c := resptest.Connect(t, resp.ClientOptions{Addr: s.Addr, Password: s.Password})
		if resptest.Do(t, c, "DBSIZE"); !h.Serve(Request{ID: "other"}, nil).Busy {
			t.Error("a second client got a server")
		}
		cause()
		<-h.job.done
		_, stopped := c.Do(t.Context(), "PING")
		if _, removed := os.Stat(dir); stopped == nil || removed == nil || !strings.Contains(serve(Request{ID: reason}).Error, reason) {
			t.Errorf("%s: got %v, %v, %+v", reason, stopped, removed, h.job.status)
		}
	}
}
