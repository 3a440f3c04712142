package remedies_test

import (
	"fmt"
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

func crossSlotTraffic(t *testing.T) *operator {
	o := withEmptyGroup(t)
	o.write("rq:queue")
	for i := range 8 { // fewer requests would be left to rules for exact keys
		o.admin("MSETNX rq:job:%d a rq:queue b", i)
	}
	return o
}

func scriptWithUndeclaredKeys(t *testing.T) *operator {
	o := withEmptyGroup(t)
	o.keys = append(o.keys, "jobs:default")
	nodetest.WaitFor(t, "the script to be noticed", func() error {
		nodetest.Do(t, o.addr, "EVAL", "return redis.call('set', KEYS[1]..':default', 'jobs:default')", "1", "jobs")
		return nodetest.Lacks(o.admin("CODIS.INFO").Text(), "script-keys")
	})
	return o
}

// sharded starts one node with two filled groups.
func sharded(t *testing.T, serverArgs ...string) (*operator, *nodetest.Cluster, []*resptest.Server) {
	servers := []*resptest.Server{resptest.StartRedis(t, serverArgs...), resptest.StartRedis(t, serverArgs...)}
	c := nodetest.NewCluster(t, 1, []string{servers[0].Addr}, []string{servers[1].Addr})
	return (&operator{t: t, addr: c.Addr(0)}).fill(), c, servers
}

// awaitMemory waits until the node has probed two servers with a total number of keys, and returns the memory of the fuller one.
func awaitMemory(t *testing.T, c *nodetest.Cluster, servers []*resptest.Server, keys int64) (most int64) {
	resptest.WaitFor(t, "the probes", func() bool {
		probes := c.Nodes[0].Prober().Snapshot()
		first, second := probes[servers[0].Addr], probes[servers[1].Addr]
		most = max(first.Counted, second.Counted)
		return first.Keys+second.Keys == keys
	})
	return most
}

// transact runs n transactions, each on two keys with a prefix, and returns the first error.
func (o *operator) transact(prefix string, n int) error {
	client := nodetest.DialNode(o.t, o.addr)
	defer client.Close()
	for i := range n {
		replies, err := client.Pipeline(o.t.Context(), []string{"MULTI"}, []string{"APPEND", fmt.Sprint(prefix, 2*i), ""},
			[]string{"APPEND", fmt.Sprint(prefix, 2*i+1), ""}, []string{"EXEC"})
		if err != nil || replies[3].Err() != nil {
			return fmt.Errorf("transaction %d: %v, %v", i, err, replies)
		}
	}
	return nil
}

func transactionTooLargeForARule(t *testing.T) *operator {
	o, c, servers := sharded(t, "--maxmemory", "50mb")
	o.admin("CODIS.CONFIG SET colocate-max-share 20")
	o.inflate()
	awaitMemory(t, c, servers, 400)
	nodetest.Must(t, o.transact("big:", 1))
	o.works = func() error { return o.transact("big:", 100) }
	return o
}

func ruleOutgrowsItsServer(t *testing.T) *operator {
	o, c, servers := sharded(t)
	nodetest.Must(t, o.transact("q:", 10))
	o.inflate()
	for i := range 100 {
		o.admin("SETRANGE q:%d 100000 x", i)
	}
	most := awaitMemory(t, c, servers, 500)
	for _, server := range servers {
		server.Do(t, "CONFIG", "SET", "maxmemory", fmt.Sprint(most*100/93))
	}
	return o
}

// ruleHasMostKeys pins a cache whose transactions are no batches, because its keys never expire.
func ruleHasMostKeys(t *testing.T) *operator {
	o, _, _ := sharded(t)
	nodetest.Must(t, o.transact(":1:page", 10))
	keys := make([]string, 12_000)
	for i := range keys {
		keys[i] = fmt.Sprint(":1:page", i)
	}
	o.write(keys...)
	o.works = func() error { return o.transact(":1:page", 100) }
	return o
}
