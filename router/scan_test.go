package router

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"testing"

	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// moveSlots migrates slots like the leader: copy, cut over, switch, and delete at the source. It calls step after each
// change of the table, so keys exist on both groups during some calls.
func moveSlots(v *live, servers []*resptest.Server, move topology.SlotMove, step func()) {
	v.tb.Helper()
	do := func(body topology.Body) uint64 {
		v.tb.Helper()
		v.use(apply(v.tb, v.state, body))
		step()
		return v.state.Epoch
	}
	from, to := servers[move.From-1], servers[move.To-1]
	withKeys := func(at *resptest.Server, args ...string) {
		v.tb.Helper()
		all := resptest.Do(v.tb, at.Client(v.tb), "KEYS", "*")
		keys := slices.DeleteFunc(all.Strings(), func(key string) bool {
			slot := topology.SlotOf([]byte(key))
			return slot < move.Start || slot > move.End
		})
		if len(keys) > 0 {
			at.Do(v.tb, append(args, keys...)...)
		}
	}
	copyKeys := func() {
		withKeys(to, "DEL")
		withKeys(from, "MIGRATE", "127.0.0.1", strconv.Itoa(to.Port), "", "0", "60000", "COPY", "KEYS")
	}
	job := do(topology.JobCreate{Kind: topology.JobMigrate, Moves: []topology.SlotMove{move}})
	epoch := do(topology.SlotsCopy{Job: job, Moves: []topology.SlotMove{move}})
	copyKeys()
	do(topology.SlotsCut{Job: job, Epoch: epoch})
	copyKeys() // catch up with the writes since the first copy
	do(topology.SlotsSwitch{Job: job, Epoch: epoch})
	withKeys(from, "DEL")
	do(topology.SlotsCleaned{Job: job, Epoch: epoch})
}

// TestScanSurvivesMigration checks that a SCAN alternating between two nodes finds every key while slots migrate to an already
// scanned group. It also covers KEYS and RANDOMKEY.
func TestScanSurvivesMigration(t *testing.T) {
	t.Parallel()
	servers := []*resptest.Server{resptest.StartRedis(t), resptest.StartRedis(t)}
	state := newState(t, servers[0].Addr, servers[1].Addr)
	v := startLive(t, Config{}, state)
	other := newRouter(t, Config{}, state)
	nodes := []*resp.Client{dialClient(t, v.r), dialClient(t, other)}
	const n = 3000
	want := make(map[string]bool, n)
	var cmds [][]string
	for i := range n {
		key := fmt.Sprint("key", i)
		want[key] = true
		cmds = append(cmds, []string{"SET", key, "x"})
	}
	if _, err := nodes[0].Pipeline(t.Context(), cmds...); err != nil {
		t.Fatal(err)
	}
	scan := func(between func(call int), options ...string) map[string]bool {
		t.Helper()
		seen := make(map[string]bool)
		cursor := "0"
		for call := 1; ; call++ {
			reply, err := nodes[call%2].Do(t.Context(), append([]string{"SCAN", cursor}, options...)...)
			if err != nil {
				t.Fatal(err)
			}
			for _, key := range reply.Array[1].Array {
				seen[key.Text()] = true
			}
			if cursor = reply.Array[0].Text(); cursor == "0" {
				return seen
			}
			between(call)
		}
	}
	seen := scan(func(call int) {
		if call == 40 { // group 1 has been scanned, and group 2 has not
			moveSlots(v, servers, topology.SlotMove{Start: 600, End: 900, From: 2, To: 1}, func() {
				other.SetState(v.state)
				if got := scan(func(int) {}, "COUNT", "1000"); !maps.Equal(got, want) {
					t.Errorf("SCAN at epoch %d of the migration found %d of %d keys", v.state.Epoch, len(got), n)
				}
			})
		}
	}, "COUNT", "50")
	if !maps.Equal(seen, want) {
		t.Errorf("SCAN found %d of %d keys", len(seen), n)
	}
	if got := scan(func(int) {}, "MATCH", "key1?", "COUNT", "1000", "TYPE", "string"); len(got) != 10 {
		t.Errorf("MATCH found %v", got)
	}
	if reply, err := nodes[0].Do(t.Context(), "KEYS", "key*"); err != nil || len(reply.Array) != n {
		t.Errorf("KEYS: %d keys, %v", len(reply.Array), err)
	}
	random := make(map[int]bool)
	for range 50 {
		reply, err := nodes[0].Do(t.Context(), "RANDOMKEY")
		if err != nil || !want[reply.Text()] {
			t.Fatalf("RANDOMKEY: %q, %v", reply.Text(), err)
		}
		random[v.r.table.Load().GroupOf(topology.SlotOf(reply.Str))] = true
	}
	if len(random) != 2 {
		t.Errorf("RANDOMKEY asks the groups %v", random)
	}
	w := dialWire(t, v.r)
	w.wantReply("-ERR invalid cursor\r\n", "SCAN", "x")
	w.wantReply("-ERR syntax error\r\n", "SCAN", "0", "COUNT", "0")
	w.wantReply("+OK\r\n", "SELECT", "1")
	w.wantReply("$-1\r\n", "RANDOMKEY")
	w.wantReply("*0\r\n", "KEYS", "*")
}
