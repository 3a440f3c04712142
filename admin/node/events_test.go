package node_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// TestE_SessionsLive: an application that ends a session when it hears that its key is gone, hears that
// of no key that lives while all slots move there and back, and once of each that it deletes.
func TestE_SessionsLive(t *testing.T) {
	t.Parallel()
	one, two := resptest.StartRedis(t), resptest.StartRedis(t)
	c := newCluster(t, 1, []string{one.Addr}, []string{two.Addr})
	if got := do(t, c.addr(0), "CONFIG", "SET", "notify-keyspace-events", "Egx"); got.Text() != "OK" {
		t.Fatal(got)
	}
	if got := do(t, c.addr(0), "CONFIG", "GET", "notify-keyspace-events").Strings(); fmt.Sprint(got) != "[notify-keyspace-events Egx]" {
		t.Errorf("got %q", got)
	}
	ctx := within(t, patience)
	listener, err := resp.Dial(ctx, resp.ClientOptions{Addr: c.addr(0), Timeout: patience})
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	if _, err := listener.Do(ctx, "SUBSCRIBE", "__keyevent@0__:del"); err != nil {
		t.Fatal(err)
	}
	const sessions = 2000
	client, err := resp.Dial(ctx, resp.ClientOptions{Addr: c.addr(0), Timeout: patience})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	var sets [][]string
	for i := range sessions {
		sets = append(sets, []string{"SET", fmt.Sprint("session:", i), "alive"})
	}
	if _, err := client.Pipeline(ctx, sets...); err != nil {
		t.Fatal(err)
	}
	ended := make(chan int)
	stop := make(chan struct{})
	go func() { // ends sessions until stop
		n := 0
		defer func() { ended <- n }()
		for ; n < sessions/2; n++ {
			select {
			case <-stop:
				return
			case <-time.After(time.Millisecond): // so that the moves have some beside them
			}
			if _, err := client.Do(ctx, "DEL", fmt.Sprint("session:", n)); err != nil {
				t.Error(err)
				return
			}
		}
	}()
	runJob(t, c, topology.SlotMove{Start: 0, End: 511, From: 1, To: 2})
	runJob(t, c, topology.SlotMove{Start: 0, End: 1023, From: 2, To: 1})
	close(stop)
	n := <-ended
	do(t, c.addr(0), "SET", "last", "1")
	do(t, c.addr(0), "DEL", "last")
	heard := map[string]int{}
	for heard["last"] == 0 {
		message, err := listener.Receive(ctx)
		if err != nil {
			t.Fatal(err)
		}
		heard[message.Array[2].Text()]++
	}
	for i := range n {
		if key := fmt.Sprint("session:", i); heard[key] != 1 {
			t.Errorf("%s was deleted, and told %d times", key, heard[key])
		}
	}
	if len(heard) != n+1 {
		t.Errorf("%d keys are said to be gone, %d are", len(heard), n+1)
	}
}

// TestE_ClassesOfTheServer sets the classes that only newer servers have, and expects the server's own answer and events.
func TestE_ClassesOfTheServer(t *testing.T) {
	t.Parallel()
	plain := resptest.StartRedis(t)
	c := newCluster(t, 1, []string{resptest.StartRedis(t).Addr}, []string{resptest.StartRedis(t).Addr})
	for _, classes := range []string{"KEAoc", "KEQ", "KEASTIV"} {
		_, want := try(t, plain.Addr, "CONFIG", "SET", "notify-keyspace-events", classes)
		if _, got := try(t, c.addr(0), "CONFIG", "SET", "notify-keyspace-events", classes); (got == nil) != (want == nil) {
			t.Fatalf("%s: got %v, want %v", classes, got, want)
		}
	}
	if !strings.Contains(plain.Setting(t, "notify-keyspace-events"), "S") {
		return // this server has no subkey events
	}
	for i := range 8 { // in both groups
		key := fmt.Sprint("h|", i)
		for _, channel := range []string{"__subkeyspace@0__:" + key, "__subkeyevent@0__:hset", "__subkeyspaceitem@0__:" + key + "\nf", "__subkeyspaceevent@0__:hset|" + key} {
			listener := dialNode(t, c.addr(0))
			if _, err := listener.Do(t.Context(), "SUBSCRIBE", channel); err != nil {
				t.Fatal(err)
			}
			do(t, c.addr(0), "HSET", key, "f", "v")
			if _, err := listener.Receive(within(t, patience)); err != nil {
				t.Fatalf("%q: %v", channel, err)
			}
		}
	}
}
