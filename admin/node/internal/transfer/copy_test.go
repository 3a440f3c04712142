package transfer_test

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"codis/admin/node/internal/nodetest"
	"codis/router/door"
	"codis/router/resp"
	"codis/router/resp/resptest"
	"codis/router/secure/securetest"
	"codis/testdata/lab/ledger"
)

// TestCopyInAndOut copies data from a Redis server into a cluster, then into a Redis Cluster, and finally into another Redis
// server. The first two copies run under write load, and no write may be lost.
func TestCopyInAndOut(t *testing.T) {
	t.Parallel()
	files, port := securetest.NewAuthority(t).Issue(t, nil), strconv.Itoa(resptest.FreePort(t))
	source, secured := resptest.StartRedis(t, "--requirepass", "of the source", "--tls-port", port, "--tls-cert-file", files.Cert, "--tls-key-file", files.Key, "--tls-ca-cert-file", files.CA), "127.0.0.1:"+port
	one, two := resptest.StartRedis(t), resptest.StartRedis(t)
	cluster := startRedisCluster(t)
	source.Do(t, "SET", "session", "1", "PX", "3600000")
	source.Do(t, "EVAL", "for i = 1, 5000 do redis.call('RPUSH', 'list' .. i % 700, i) redis.call('HSET', 'hash' .. i % 50, i, i) end", "0")
	source.Do(t, "SAVE")
	source.Restart(t) // also covers a source that loaded its data from a file
	c := nodetest.NewCluster(t, 1, []string{one.Addr}, []string{two.Addr})

	w := writeUntilFenced(t, source.Addr, "of the source", "first")
	code, out := nodetest.RunBinary(t, "copy", "--from-password", "of the source", "--from-tls", "--cacert", files.CA, "--cert", files.Cert, "--key", files.Key, "--switch-over", secured, c.Addr(0))
	if code != 0 || !strings.Contains(out, secured+" has rejected writes for") {
		t.Fatalf("exit code %d: %s", code, out)
	}
	t.Log(out)
	digest := func(do func(...string) resp.Reply) string {
		return fmt.Sprint(nodetest.Flat(do("TYPE", "hash7")), nodetest.Flat(do("HLEN", "hash7")), nodetest.Flat(do("LRANGE", "list13", "0", "-1")), do("PTTL", "session").Int > 3000000)
	}
	client := nodetest.DialNode(t, c.Addr(0))
	here := func(args ...string) resp.Reply { return nodetest.MustDo(t, client, args...) }
	first := source.Client(t)
	if got, want := digest(here), digest(func(args ...string) resp.Reply { return nodetest.MustDo(t, first, args...) }); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	checkCopied(t, w, here)
	nodetest.WantExit(t, 1, "--replace", "copy", "--from-password", "of the source", "--switch-over", source.Addr, c.Addr(0))

	replica := one.StartReplica(t)
	nodetest.Do(t, c.Addr(0), "CODIS.GROUP", "ATTACH", "1", replica.Addr)
	nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "SET", "read-from", "replica")
	resptest.WaitFor(t, "the replica to serve reads", func() bool {
		nodetest.Do(t, c.Addr(0), "GET", "{"+resptest.Tag(0)+"}")
		return strings.Contains(replica.Do(t, "INFO", "commandstats"), "cmdstat_get:")
	})
	awaitRedisCluster(t, cluster)
	w = writeUntilFenced(t, c.Addr(0), "", "second")
	cmd := nodetest.StartCommand(t, nodetest.Binary(t), "copy", c.Addr(0), cluster[1].Addr)
	if fmt.Fprintln(cmd.Stdin); !cmd.Succeeded() {
		t.Fatal(cmd.Output())
	}
	if strings.Contains(replica.Do(t, "INFO", "commandstats"), "cmdstat_dump:") {
		t.Error("values come from a replica, which may be behind")
	}
	nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "SET", "read-from", "master")
	halves := []*resp.Client{cluster[0].Client(t), cluster[1].Client(t)}
	there := func(args ...string) resp.Reply {
		return nodetest.MustDo(t, halves[door.KeySlot([]byte(args[1]))/(door.ClusterSlots/2)], args...)
	}
	if got, want := digest(there), digest(here); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	checkCopied(t, w, there)

	plain := resptest.StartRedis(t)
	nodetest.WantExit(t, 0, "", "copy", "--switch-over", cluster[0].Addr, plain.Addr)
	last := plain.Client(t)
	if got, want := digest(func(args ...string) resp.Reply { return nodetest.MustDo(t, last, args...) }), digest(here); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	checkCopied(t, w, func(args ...string) resp.Reply { return nodetest.MustDo(t, last, args...) })
}

// startRedisCluster starts two masters, each with half of the slots.
func startRedisCluster(t *testing.T) (masters []*resptest.Server) {
	t.Helper()
	var buses []string
	for i := range 2 {
		buses = append(buses, strconv.Itoa(resptest.FreePort(t)))
		s := resptest.StartRedis(t, "--cluster-enabled", "yes", "--cluster-port", buses[i], "--cluster-node-timeout", "30000")
		s.Do(t, "CLUSTER", "SET-CONFIG-EPOCH", strconv.Itoa(i+1))
		s.Do(t, "CLUSTER", "ADDSLOTSRANGE", strconv.Itoa(i*door.ClusterSlots/2), strconv.Itoa((i+1)*door.ClusterSlots/2-1))
		masters = append(masters, s)
	}
	masters[1].Do(t, "CLUSTER", "MEET", "127.0.0.1", strconv.Itoa(masters[0].Port), buses[0])
	return masters
}

// awaitRedisCluster waits until both masters report the cluster as healthy.
func awaitRedisCluster(t *testing.T, masters []*resptest.Server) {
	t.Helper()
	for _, s := range masters {
		resptest.WaitFor(t, "the Redis Cluster", func() bool { return strings.Contains(s.Do(t, "CLUSTER", "INFO"), "cluster_state:ok") })
	}
}

// writeUntilFenced starts a client that writes until the source rejects it with NOREPLICAS.
func writeUntilFenced(t *testing.T, addr, password, prefix string) *nodetest.Load {
	command := func(_, i int) []string { return []string{"INCR", fmt.Sprint(prefix, i%1000)} }
	return nodetest.StartLoad(t, ledger.Load{Clients: 1, Password: password, Command: command, Interval: 100 * time.Microsecond, StopCode: "NOREPLICAS"}, addr)
}

// checkCopied waits until the fence has stopped a load, and checks its keys on the target.
func checkCopied(t *testing.T, load *nodetest.Load, target func(...string) resp.Reply) {
	t.Helper()
	load.Wait()
	nodetest.Must(t, load.Check(func(keys []string) (values []resp.Reply) {
		for _, key := range keys {
			values = append(values, target("GET", key))
		}
		return values
	}))
	if failures := load.TakeFailures(); len(failures) > 1 {
		t.Errorf("the writer saw errors before the fence: %v", failures)
	}
}
