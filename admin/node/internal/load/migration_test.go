package load_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// TestSlotsMigrateUnderLoad migrates slots in both directions while clients increment counters through every node. No client may
// see an error, every acknowledged increment must survive, and the emptied group must have no keys.
func TestSlotsMigrateUnderLoad(t *testing.T) {
	one, two := resptest.StartRedis(t), resptest.StartRedis(t)
	c := nodetest.NewCluster(t, 3, []string{one.Addr}, []string{two.Addr})
	const keys, workers = 3000, 6
	for i := range keys {
		nodetest.Do(t, c.Addr(0), "SET", fmt.Sprint("n", i), "0")
		if i > 200 { // most keys are made faster
			break
		}
	}
	var stop atomic.Bool
	var wg sync.WaitGroup
	counts := make([][keys]int64, workers)
	for w := range workers {
		client, err := resp.Dial(t.Context(), resp.ClientOptions{Addr: c.Addr(w % 3), Timeout: nodetest.Timeout})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { client.Close() })
		wg.Go(func() {
			for i := w; !stop.Load(); i = (i + 7) % keys {
				if _, err := client.Do(context.Background(), "INCR", fmt.Sprint("n", i)); err != nil {
					t.Errorf("INCR n%d: %v", i, err)
					return
				}
				counts[w][i]++
			}
		})
	}
	for round, m := range []topology.SlotMove{{Start: 0, End: 511, From: 1, To: 2}, {Start: 0, End: 1023, From: 2, To: 1}} {
		nodetest.RunJob(t, c, m)
		t.Logf("round %d done", round)
	}
	stop.Store(true)
	wg.Wait()
	for i := range keys {
		var want int64
		for w := range workers {
			want += counts[w][i]
		}
		key := fmt.Sprint("n", i)
		got := nodetest.Do(t, c.Addr(i%3), "GET", key).Text()
		if want == 0 && got == "" {
			continue
		}
		if got != fmt.Sprint(want) {
			t.Errorf("%s: got %s, %d increments were acknowledged", key, got, want)
		}
	}
	if n := nodetest.ClientKeys(t, two); n != 0 {
		t.Errorf("%d keys are left at group 2: %v", n, nodetest.Do(t, two.Addr, "KEYS", "*").Strings())
	}
}

// TestRescueUnderLoad adopts two servers whose keys ignore slot ownership, and rescues the orphans while clients increment them. An
// orphan either moves before a client creates a key with its name, or stays behind. No acknowledged increment may be lost in either
// case.
func TestRescueUnderLoad(t *testing.T) {
	const keys, workers, orphan = 30_000, 3, 1_000_000
	one, two := resptest.StartRedis(t), resptest.StartRedis(t)
	for i, server := range []*resptest.Server{one, two} {
		nodetest.Do(t, server.Addr, "EVAL", "for i=ARGV[1],ARGV[2]-1,2 do redis.call('SET','n'..i,ARGV[3]) end", "0", fmt.Sprint(i), fmt.Sprint(keys), fmt.Sprint(orphan))
	}
	c := nodetest.NewCluster(t, 3, []string{one.Addr}, []string{two.Addr})
	if text := nodetest.Flat(nodetest.Do(t, c.Addr(1), "CODIS.FSCK")); strings.Count(text, "orphans") != 2 {
		t.Fatalf("before: %s", text)
	}
	var stop atomic.Bool
	var wg sync.WaitGroup
	counts := make([][keys]int64, workers)
	for w := range workers {
		client, err := resp.Dial(t.Context(), resp.ClientOptions{Addr: c.Addr(w), Timeout: nodetest.Timeout})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { client.Close() })
		wg.Go(func() { // ended by stop
			for i := w; !stop.Load(); i = (i + 7001) % keys {
				if _, err := client.Do(context.Background(), "INCR", fmt.Sprint("n", i)); err != nil {
					t.Errorf("INCR n%d: %v", i, err)
					return
				}
				counts[w][i]++
			}
		})
	}
	rescued, stayed := int64(0), int64(0)
	nodetest.WaitFor(t, "the end of the rescue", func() (err error) { // after a leader change, the next attempt continues the rescue
		for _, row := range nodetest.Do(t, c.Addr(1), "CODIS.FSCK", "REPAIR", "RESCUE").Array {
			rescued, stayed = rescued+row.Array[3].Int, stayed+row.Array[2].Int-row.Array[3].Int
			if text := row.Array[4].Text(); strings.Contains(text, "stopped") {
				err = errors.New(text)
			}
		}
		return err
	})
	stop.Store(true)
	wg.Wait()
	if rescued == 0 || stayed == 0 {
		t.Errorf("%d came home, %d stayed: the test needs both", rescued, stayed)
	}
	names := make([]string, keys)
	for i := range names {
		names[i] = fmt.Sprint("n", i)
	}
	mget := append([]string{"MGET"}, names...)
	got, ones, twos := nodetest.Do(t, c.Addr(0), mget...).Array, nodetest.Do(t, one.Addr, mget...).Array, nodetest.Do(t, two.Addr, mget...).Array
	for i, name := range names {
		want := int64(0)
		for w := range workers {
			want += counts[w][i]
		}
		if ones[i].IsNil() || twos[i].IsNil() { // otherwise the orphan stayed behind
			want += orphan
		}
		if got[i].Text() != fmt.Sprint(want) {
			t.Fatalf("%s: got %s, want %d", name, got[i].Text(), want)
		}
	}
}
