package proxy_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"codis/admin/node/internal/nodetest"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// TestMigrationEmitsNoDeleteEvents checks that subscribers get exactly one del event for each key that a client deletes, and none
// for keys that only migrate.
func TestMigrationEmitsNoDeleteEvents(t *testing.T) {
	t.Parallel()
	one, two := resptest.StartRedis(t), resptest.StartRedis(t)
	c := nodetest.NewCluster(t, 1, []string{one.Addr}, []string{two.Addr})
	if got := nodetest.Do(t, c.Addr(0), "CONFIG", "SET", "notify-keyspace-events", "Egx"); got.Text() != "OK" {
		t.Fatal(got)
	}
	if got := nodetest.Do(t, c.Addr(0), "CONFIG", "GET", "notify-keyspace-events").Strings(); fmt.Sprint(got) != "[notify-keyspace-events Egx]" {
		t.Errorf("got %q", got)
	}
	ctx := nodetest.Within(t, nodetest.Timeout)
	listener := nodetest.Connect(t, resp.ClientOptions{Addr: c.Addr(0), Timeout: nodetest.Timeout})
	if _, err := listener.Do(ctx, "SUBSCRIBE", "__keyevent@0__:del"); err != nil {
		t.Fatal(err)
	}
	const sessions = 2000
	client := nodetest.Connect(t, resp.ClientOptions{Addr: c.Addr(0), Timeout: nodetest.Timeout})
	var sets [][]string
	for i := range sessions {
		sets = append(sets, []string{"SET", fmt.Sprint("session:", i), "alive"})
	}
	if _, err := client.Pipeline(ctx, sets...); err != nil {
		t.Fatal(err)
	}
	ended := make(chan int)
	stop := make(chan struct{})
	go func() { // deletes sessions until stop is closed
		n := 0
		defer func() { ended <- n }()
		for ; n < sessions/2; n++ {
			select {
			case <-stop:
				return
			case <-time.After(time.Millisecond): // spreads the deletions over the migrations
			}
			if _, err := client.Do(ctx, "DEL", fmt.Sprint("session:", n)); err != nil {
				t.Error(err)
				return
			}
		}
	}()
	nodetest.RunJob(t, c, topology.SlotMove{Start: 0, End: 511, From: 1, To: 2})
	nodetest.RunJob(t, c, topology.SlotMove{Start: 0, End: 1023, From: 2, To: 1})
	close(stop)
	n := <-ended
	nodetest.Do(t, c.Addr(0), "SET", "last", "1")
	nodetest.Do(t, c.Addr(0), "DEL", "last")
	received := map[string]int{}
	for received["last"] == 0 {
		message, err := listener.Receive(ctx)
		nodetest.Must(t, err)
		received[message.Array[2].Text()]++
	}
	for i := range n {
		if key := fmt.Sprint("session:", i); received[key] != 1 {
			t.Errorf("%s was deleted, with %d events", key, received[key])
		}
	}
	if len(received) != n+1 {
		t.Errorf("got events for %d keys, want %d", len(received), n+1)
	}
}

// TestNewerEventClasses enables the event classes that only newer servers support, and expects the same replies and events as from
// the server itself.
func TestNewerEventClasses(t *testing.T) {
	resptest.EveryServer(t)
	t.Parallel()
	plain := resptest.StartRedis(t)
	c := nodetest.NewCluster(t, 1, []string{resptest.StartRedis(t).Addr}, []string{resptest.StartRedis(t).Addr})
	for _, classes := range []string{"KEAoc", "KEQ", "KEASTIV"} {
		_, want := nodetest.Try(t, plain.Addr, "CONFIG", "SET", "notify-keyspace-events", classes)
		if _, got := nodetest.Try(t, c.Addr(0), "CONFIG", "SET", "notify-keyspace-events", classes); (got == nil) != (want == nil) {
			t.Fatalf("%s: got %v, want %v", classes, got, want)
		}
	}
	if !strings.Contains(plain.Setting(t, "notify-keyspace-events"), "S") {
		return // this server has no subkey events
	}
	for i := range 8 { // covers both groups
		key := fmt.Sprint("h|", i)
		for _, channel := range []string{"__subkeyspace@0__:" + key, "__subkeyevent@0__:hset", "__subkeyspaceitem@0__:" + key + "\nf", "__subkeyspaceevent@0__:hset|" + key} {
			listener := nodetest.DialNode(t, c.Addr(0))
			resptest.Do(t, listener, "SUBSCRIBE", channel)
			nodetest.Do(t, c.Addr(0), "HSET", key, "f", "v")
			if _, err := listener.Receive(nodetest.Within(t, nodetest.Timeout)); err != nil {
				t.Fatalf("%q: %v", channel, err)
			}
		}
	}
}
