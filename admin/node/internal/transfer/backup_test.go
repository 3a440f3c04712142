// The transfer suite tests backup, restore, copy and import.
package transfer_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// TestBackupAndRestore backs up a cluster under write load and restores it onto new nodes and empty servers. Each number is written
// to group 1 and then to group 2, so in a consistent backup group 1 is equal to group 2 or one ahead.
func TestBackupAndRestore(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 7, 0)
	// These masters delay a full sync to wait for more replicas.
	server := func() *resptest.Server {
		return resptest.StartRedis(t, "--requirepass", "pass", "--masterauth", "pass", "--repl-diskless-sync", "yes", "--repl-diskless-sync-delay", "5")
	}
	old := []*resptest.Server{server(), server(), server()}
	old[1].Do(t, "CONFIG", "SET", "repl-diskless-sync-delay", "0")
	old[0].Do(t, "CONFIG", "SET", "repl-diskless-sync-delay", "0")
	c := nodetest.NewCluster(t, 1)
	nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "SET", "backend-password", "pass")
	nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "SET", "slowlog-max-len", "77")
	nodetest.Do(t, c.Addr(0), "CODIS.USER", "SET", "shop", "on", ">till", "~shop:*", "+@read", "role:read")
	nodetest.Form(t, c.Addrs(), []string{old[0].Addr, old[1].Addr}, []string{old[2].Addr})
	first, second := "{"+resptest.Tag(0)+"}", "{"+resptest.Tag(topology.SlotCount-1)+"}"
	nodetest.Do(t, c.Addr(0), "SET", "expiring", "soon", "EX", "10000")
	for i := range 200 {
		nodetest.Do(t, c.Addr(0), "SET", fmt.Sprint("key", i), strings.Repeat("x", 100))
	}

	dir := filepath.Join(t.TempDir(), "backup")
	writing, stop := context.WithCancel(t.Context())
	var writer sync.WaitGroup
	defer writer.Wait()
	defer stop()
	writer.Go(func() {
		client, err := resp.Dial(writing, resp.ClientOptions{Addr: c.Addr(0)})
		if err != nil {
			return
		}
		defer client.Close()
		for i := 1; writing.Err() == nil; i++ {
			for _, tag := range []string{first, second} {
				if _, err := client.Do(writing, "SET", "n"+tag, strconv.Itoa(i)); err != nil && writing.Err() == nil {
					t.Errorf("write during the backup: %v", err)
					return
				}
			}
		}
	})
	nodetest.WaitFor(t, "the first writes", func() error {
		_, err := strconv.Atoi(nodetest.Do(t, c.Addr(0), "GET", "n"+second).Text())
		return err
	})
	t.Run("save", func(t *testing.T) {
		code, out := nodetest.RunBinary(t, "backup", dir, "--addr", c.Addr(0), "--server-password", "pass")
		if code != 0 || !nodetest.ContainsAll(out, []string{"OK\n", "from " + old[1].Addr, "from " + old[2].Addr}) || strings.Contains(out, "moment of its own") {
			t.Fatalf("got exit code %d: %s", code, out)
		}
		nodetest.WantExit(t, 1, "not empty", "backup", dir, "--addr", c.Addr(0), "--server-password", "pass")
	})
	stop()
	writer.Wait()

	fresh := []*resptest.Server{server(), server(), server()}
	table, err := os.ReadFile(filepath.Join(dir, "cluster.json"))
	if err != nil || strings.Contains(string(table), "pass\"") {
		t.Fatalf("%v: %s", err, table)
	}
	for i := range old {
		table = []byte(strings.ReplaceAll(string(table), old[i].Addr, fresh[i].Addr))
	}
	nodetest.Must(t, os.WriteFile(filepath.Join(dir, "cluster.json"), table, 0o600))
	again := nodetest.NewCluster(t, 1)
	fresh[2].Do(t, "SET", "foreign", "data")
	restore := []string{"restore", dir, "--addr", again.Addr(0), "--server-password", "pass"}
	if code, out := nodetest.RunBinary(t, restore...); code != 1 || !nodetest.ContainsAll(out, []string{fresh[2].Addr, "not empty", "1 keys"}) {
		t.Errorf("onto a server with data: %d, %s", code, out)
	}
	fresh[2].Do(t, "FLUSHALL")
	nodetest.WantExit(t, 0, "", restore...)
	again.WaitReady(0)

	a, errA := strconv.Atoi(nodetest.Do(t, again.Addr(0), "GET", "n"+first).Text())
	b, errB := strconv.Atoi(nodetest.Do(t, again.Addr(0), "GET", "n"+second).Text())
	if errA != nil || errB != nil || a != b && a != b+1 {
		t.Errorf("the groups are from different points in time: %d and %d, %v, %v", a, b, errA, errB)
	}
	if n := nodetest.Do(t, again.Addr(0), "DBSIZE").Int; n != 203 {
		t.Errorf("%d keys, want 203", n)
	}
	if ttl := nodetest.Do(t, again.Addr(0), "TTL", "expiring").Int; ttl < 5000 || ttl > 10000 {
		t.Errorf("the expiry has become %d s", ttl)
	}
	nodetest.WantText(t, nodetest.Flat(nodetest.Do(t, again.Addr(0), "CODIS.CONFIG", "GET", "slowlog-max-len")), "77")
	if got, want := nodetest.Flat(nodetest.Do(t, again.Addr(0), "CODIS.USERS")), nodetest.Flat(nodetest.Do(t, c.Addr(0), "CODIS.USERS")); got != want || !strings.Contains(got, "shop") {
		t.Errorf("the users are %s, want %s", got, want)
	}
	nodetest.WaitFor(t, "the new replica", func() error {
		return nodetest.Lacks(fresh[1].Do(t, "INFO", "replication"), "master_link_status:up")
	})
	resptest.WaitFor(t, "the replica to have its master's keys", func() bool { return fresh[1].Do(t, "DBSIZE") == fresh[0].Do(t, "DBSIZE") })
	if info := fresh[0].Do(t, "INFO", "stats"); !nodetest.ContainsAll(info, []string{"sync_full:0\r\n", "sync_partial_ok:1\r\n"}) {
		t.Errorf("the new master had to copy its data to the replica: %s", info)
	}
}
