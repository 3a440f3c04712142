package transfer_test

import (
	"fmt"
	"maps"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"codis/admin/node/internal/nodetest"
	"codis/router/door"
	"codis/router/resp"
	"codis/router/resp/resptest"
	"codis/router/secure/securetest"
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

	w := writeTo(t, source.Client(t))
	code, out := nodetest.RunBinary(t, "copy", "--from-password", "of the source", "--from-tls", "--cacert", files.CA, "--cert", files.Cert, "--key", files.Key, "--switch-over", secured, c.Addr(0))
	if code != 0 || !strings.Contains(out, secured+" has rejected writes for") {
		t.Fatalf("exit code %d: %s", code, out)
	}
	t.Log(out)
	w.ended(t, "NOREPLICAS")
	digest := func(do func(...string) resp.Reply) string {
		return fmt.Sprint(nodetest.Flat(do("TYPE", "hash7")), nodetest.Flat(do("HLEN", "hash7")), nodetest.Flat(do("LRANGE", "list13", "0", "-1")), do("PTTL", "session").Int > 3000000)
	}
	client := nodetest.DialNode(t, c.Addr(0))
	here := func(args ...string) resp.Reply { return nodetest.MustDo(t, client, args...) }
	first := source.Client(t)
	if got, want := digest(here), digest(func(args ...string) resp.Reply { return nodetest.MustDo(t, first, args...) }); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	w.check(t, func(key string) string { return here("GET", key).Text() })
	if code, out := nodetest.RunBinary(t, "copy", "--from-password", "of the source", "--switch-over", source.Addr, c.Addr(0)); code != 1 || !strings.Contains(out, "--replace") {
		t.Errorf("into a cluster with keys: exit code %d: %s", code, out)
	}

	replica := one.StartReplica(t)
	nodetest.Do(t, c.Addr(0), "CODIS.GROUP", "ATTACH", "1", replica.Addr)
	nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "SET", "read-from", "replica")
	resptest.WaitFor(t, "the replica to answer reads", func() bool {
		nodetest.Do(t, c.Addr(0), "GET", "{"+resptest.Tag(0)+"}")
		return strings.Contains(replica.Do(t, "INFO", "commandstats"), "cmdstat_get:")
	})
	awaitRedisCluster(t, cluster)
	w = writeTo(t, nodetest.DialNode(t, c.Addr(0)))
	cmd := exec.CommandContext(t.Context(), nodetest.Binary(t), "copy", c.Addr(0), cluster[1].Addr)
	enter, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	var text strings.Builder
	cmd.Stdout, cmd.Stderr = &text, &text
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	if _, err := fmt.Fprintln(enter); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Wait(); err != nil {
		t.Fatalf("%v: %s", err, text.String())
	}
	w.ended(t, "NOREPLICAS")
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
	w.check(t, func(key string) string { return there("GET", key).Text() })

	plain := resptest.StartRedis(t)
	if code, out := nodetest.RunBinary(t, "copy", "--switch-over", cluster[0].Addr, plain.Addr); code != 0 {
		t.Fatalf("exit code %d: %s", code, out)
	}
	last := plain.Client(t)
	if got, want := digest(func(args ...string) resp.Reply { return nodetest.MustDo(t, last, args...) }), digest(here); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	w.check(t, func(key string) string { return nodetest.MustDo(t, last, "GET", key).Text() })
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

// writer writes one key after another until that is refused.
type writer struct {
	written map[string]string
	err     error
	done    sync.WaitGroup
}

func writeTo(t *testing.T, client *resp.Client) *writer {
	t.Helper()
	w := &writer{written: map[string]string{}}
	w.done.Go(func() {
		for i := 0; ; i++ {
			key, value := fmt.Sprint("live", i%1000), fmt.Sprint("value", i)
			if _, w.err = client.Do(t.Context(), "SET", key, value); w.err != nil {
				return
			}
			w.written[key] = value
			time.Sleep(100 * time.Microsecond) // a client's pace
		}
	})
	return w
}

// ended waits until writes are refused with a code.
func (w *writer) ended(t *testing.T, code string) {
	t.Helper()
	w.done.Wait()
	if w.err == nil || !strings.Contains(w.err.Error(), code) {
		t.Errorf("the writer ended with %v", w.err)
	}
}

func (w *writer) check(t *testing.T, get func(string) string) {
	t.Helper()
	if len(w.written) == 0 {
		t.Error("nothing was written")
	}
	for _, key := range slices.Sorted(maps.Keys(w.written)) {
		if got := get(key); got != w.written[key] {
			t.Errorf("%s is %q, and %q was written last", key, got, w.written[key])
			return
		}
	}
}
