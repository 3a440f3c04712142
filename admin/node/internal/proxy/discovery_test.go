package proxy_test

import (
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	goredis "github.com/redis/go-redis/v9"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

// TestClientsLeaveDeadNode checks that stock cluster-mode and Sentinel clients switch to another node within 5 s of a kill. The
// dead node's lease lasts much longer, and go-redis refreshes its node list only every 10 s.
func TestClientsLeaveDeadNode(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	var nodes []*nodetest.Process
	var cluster, sentinel, addrs []string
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
	ctx := nodetest.Within(t, nodetest.Timeout)
	nodetest.Form(t, addrs, []string{resptest.StartRedis(t).Addr})
	nodetest.WaitFor(t, "all nodes to be known", func() error {
		for _, addr := range cluster {
			if n := len(nodetest.Do(t, addr, "CLUSTER", "SLOTS").Array); n != len(nodes) {
				return fmt.Errorf("%s knows %d", addr, n)
			}
		}
		return nil
	})
	// Kill the node that the Sentinel port recommends to this host.
	recommended := nodetest.Do(t, sentinel[0], "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "main")
	dead := 0
	for i, addr := range addrs {
		if addr == net.JoinHostPort(recommended.Array[0].Text(), recommended.Array[1].Text()) {
			dead = i
		}
	}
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
