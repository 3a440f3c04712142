package proxy_test

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	goredis "github.com/redis/go-redis/v9"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
	"codis/testdata/lab"
)

// startDiscovery starts three nodes, and returns them with their cluster-mode and Sentinel addresses.
func startDiscovery(t *testing.T) (nodes []*nodetest.Process, cluster, sentinel []string) {
	t.Helper()
	var addrs []string
	for i := range 3 {
		cluster, sentinel = append(cluster, nodetest.FreeAddr(t)), append(sentinel, nodetest.FreeAddr(t))
		more := []string{"--cluster-addr", cluster[i], "--sentinel-addr", sentinel[i]}
		if i > 0 {
			more = append(more, "--join", nodes[0].Addr)
		}
		nodes = append(nodes, nodetest.StartProcess(t, fmt.Sprint("n", i+1), more...))
		nodes[i].WaitReady(t)
		addrs = append(addrs, nodes[i].Addr)
	}
	nodetest.RelaxTimeouts(t, addrs[0])
	nodetest.Form(t, addrs, []string{resptest.StartRedis(t).Addr})
	awaitAllKnown(t, cluster)
	return nodes, cluster, sentinel
}

func awaitAllKnown(t *testing.T, cluster []string) {
	t.Helper()
	nodetest.WaitFor(t, "all nodes to be known", func() error {
		for _, addr := range cluster {
			if slots, err := nodetest.Try(t, addr, "CLUSTER", "SLOTS"); len(slots.Array) != len(cluster) {
				return fmt.Errorf("%s knows %d: %v", addr, len(slots.Array), err)
			}
		}
		return nil
	})
}

// recommended returns the index of the node that a Sentinel port assigns to this host, or -1 if there is none.
func recommended(t *testing.T, sentinel string, nodes []*nodetest.Process) int {
	reply, _ := nodetest.Try(t, sentinel, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "main")
	return slices.IndexFunc(nodes, func(n *nodetest.Process) bool {
		return len(reply.Array) == 2 && n.Addr == net.JoinHostPort(reply.Array[0].Text(), reply.Array[1].Text())
	})
}

// TestSentinelHostStaysOnServingNode checks that no Sentinel, not even a starting one, sends a connected host back to its first node
// (COMMANDS D7).
func TestSentinelHostStaysOnServingNode(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	nodes, cluster, sentinel := startDiscovery(t)
	first, second := recommended(t, sentinel[0], nodes), -1
	nodes[first].Stop(t.Context())
	resptest.WaitFor(t, "another node", func() bool {
		second = recommended(t, sentinel[(first+1)%3], nodes)
		return second != first && second >= 0
	})
	client := nodetest.DialNode(t, nodes[second].Addr)
	nodetest.MustDo(t, client, "PING")
	time.Sleep(2 * time.Second) // the pin has no visible effect until the first node is back
	ctx, cancel := context.WithCancel(t.Context())
	var queries sync.WaitGroup
	t.Cleanup(queries.Wait)
	queries.Go(func() {
		for i := 0; lab.Sleep(ctx, time.Millisecond); i++ {
			if got := recommended(t, sentinel[i%3], nodes); got >= 0 && got != second {
				t.Errorf("%s assigns %s, want %s", nodes[i%3].ID, nodes[got].ID, nodes[second].ID)
				return
			}
		}
	})
	for _, i := range []int{first, 3 - first - second} {
		nodes[i].Stop(ctx)
		nodes[i].Start(t)
		awaitAllKnown(t, cluster)
	}
	cancel()
	queries.Wait()
	client.Close()
	resptest.WaitFor(t, "the disconnected host to be reassigned", func() bool { return recommended(t, sentinel[0], nodes) == first })
}

// TestClientsLeaveDeadNode checks that stock cluster-mode and Sentinel clients switch to another node within 5 s of a kill. The
// dead node's lease lasts much longer, and go-redis refreshes its node list only every 10 s.
func TestClientsLeaveDeadNode(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	nodes, cluster, sentinel := startDiscovery(t)
	ctx := nodetest.Within(t, nodetest.Timeout)
	dead := recommended(t, sentinel[0], nodes)
	clients := map[string]goredis.UniversalClient{
		"cluster":  goredis.NewClusterClient(&goredis.ClusterOptions{Addrs: cluster}),
		"sentinel": goredis.NewFailoverClient(&goredis.FailoverOptions{MasterName: "main", SentinelAddrs: sentinel}),
	}
	var ready, done sync.WaitGroup
	var killed atomic.Int64
	for name, client := range clients {
		defer client.Close()
		for worker := range 4 {
			ready.Add(1)
			done.Go(func() { useThrough(ctx, t, client, fmt.Sprint(name, worker), &ready, &killed) })
		}
	}
	ready.Wait()
	killed.Store(time.Now().UnixNano())
	nodes[dead].Kill()
	done.Wait()
}

// useThrough increments keys in many slots, before and after a node is killed.
func useThrough(ctx context.Context, t *testing.T, client goredis.UniversalClient, name string, ready *sync.WaitGroup, killed *atomic.Int64) {
	const enough = 200
	fails := 0
	for i, good := 0, 0; good < enough; i++ {
		err := client.Incr(ctx, fmt.Sprint(name, ":", i)).Err()
		at := killed.Load()
		if i == enough {
			ready.Done()
		}
		switch {
		case at == 0 && err != nil:
			t.Errorf("%s: %v before anything has failed", name, err)
		case at == 0:
		case err != nil:
			good = 0
			if fails++; time.Since(time.Unix(0, at)) > 5*time.Second {
				t.Errorf("%s: still %v", name, err)
				return
			}
		default:
			good++
		}
	}
	t.Logf("%s: %d commands failed", name, fails)
}
