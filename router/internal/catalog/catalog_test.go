package catalog

import (
	"context"
	"sync/atomic"
	"testing"

	"codis/router/internal/routing"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

func TestFailoverQueriesOnlyTheNewMaster(t *testing.T) {
	var dials atomic.Int64
	l := Learner{Dial: func(ctx context.Context, at routing.Target, _ int) (*resp.Client, error) {
		dials.Add(1)
		return resp.Dial(ctx, resp.ClientOptions{Addr: at.Addr})
	}}
	servers := []*resptest.Server{resptest.StartRedis(t), resptest.StartRedis(t), resptest.StartRedis(t)}
	table := &routing.Table{Generation: 1, Masters: []int{0, 1}, RunIDs: []string{"a", "b", "c"}, Targets: make([]routing.Target, len(servers))}
	for i, s := range servers {
		table.Targets[i].Addr = s.Addr
	}
	l.LearnNew(t.Context(), table)
	table.Masters = []int{0, 2}
	if l.LearnNew(t.Context(), table); dials.Load() != 3 || l.Fresh(table) {
		t.Errorf("got %d dials, fresh %v; want 3 dials and a catalog that still needs a refresh", dials.Load(), l.Fresh(table))
	}
	before := resp.ParseInfo(servers[2].Do(t, "INFO", "stats")).Int("total_net_output_bytes")
	l.Refresh(t.Context(), table)
	if after := resp.ParseInfo(servers[2].Do(t, "INFO", "stats")).Int("total_net_output_bytes"); before > 5000 || after-before < 5000 {
		t.Errorf("the new master sent %d bytes, then %d; want the reply to COMMAND only in the refresh", before, after-before)
	}
}
