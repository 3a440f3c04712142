package transfer_test

import (
	"encoding/json"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"codis/admin/node/internal/nodetest"
	"codis/admin/traffic"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
	"codis/testdata/lab/ledger"
)

// codis3 simulates a running Codis 3.2 cluster, whose proxies are plain clients of its servers. Group 1 owns the slots below 512.
type codis3 struct {
	tb      testing.TB
	written ledger.Ledger
	refused error
	stop    chan struct{}
	stopped sync.WaitGroup

	mu      sync.Mutex // held to pause requests
	masters []*resptest.Server
	proxies []*resp.Client
}

func startCodis3(tb testing.TB, masters ...*resptest.Server) *codis3 {
	tb.Helper()
	c := &codis3{tb: tb, masters: masters, stop: make(chan struct{})}
	for _, master := range masters {
		c.proxies = append(c.proxies, master.Client(tb))
	}
	c.stopped.Go(func() {
		for i := 0; ; i++ {
			select {
			case <-c.stop:
				return
			case <-time.After(time.Millisecond): // paces the writes
			}
			if c.refused = c.write(fmt.Sprint("key", i%500)); c.refused != nil {
				return
			}
		}
	})
	return c
}

func (c *codis3) write(key string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	n := c.written.Begin(key)
	_, err := c.proxies[topology.SlotOf([]byte(key))/512].Do(c.tb.Context(), "INCR", key)
	c.written.End(n, ledger.OutcomeOf(err))
	return err
}

// promote simulates `codis-admin --promote-server`: it pauses requests while a replica becomes the group's master.
func (c *codis3) promote(group int, next *resptest.Server) {
	c.tb.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	offset := resp.ParseInfo(c.masters[group-1].Do(c.tb, "INFO", "replication")).Int("master_repl_offset")
	resptest.WaitFor(c.tb, "the replica to have all", func() bool {
		return resp.ParseInfo(next.Do(c.tb, "INFO", "replication")).Int("slave_repl_offset") >= offset
	})
	next.Do(c.tb, "REPLICAOF", "NO", "ONE")
	c.proxies[group-1].Close()
	c.masters[group-1], c.proxies[group-1] = next, next.Client(c.tb)
	if _, err := c.proxies[group-1].Do(c.tb.Context(), "GET", "key"); err != nil { // so that the connection looks like an active client
		c.tb.Error(err)
	}
}

// shutdown stops the proxies.
func (c *codis3) shutdown() {
	close(c.stop)
	c.stopped.Wait()
	for _, proxy := range c.proxies {
		proxy.Close()
	}
	if c.refused != nil {
		c.tb.Errorf("a client of Codis got %v", c.refused)
	}
}

// dump returns the output of `codis-admin --config-dump`.
func (c *codis3) dump() string {
	type object map[string]any
	var slots, groups []object
	for slot := range topology.SlotCount {
		slots = append(slots, object{"id": slot, "group_id": 1 + slot/512, "action": object{}})
	}
	for i, master := range c.masters {
		groups = append(groups, object{"id": i + 1, "promoting": object{}, "out_of_sync": false,
			"servers": []object{{"server": master.Addr, "datacenter": "", "action": object{}, "replica_group": false}}})
	}
	text, err := json.MarshalIndent(object{"slots": slots, "group": groups, "proxy": []object{{
		"id": 1, "token": "4f3c", "start_time": "2018-05-02 10:12:13", "admin_addr": "10.0.0.9:11080", "proto_type": "tcp4", "proxy_addr": "10.0.0.9:19000",
		"product_name": "shop", "pid": 1, "pwd": "/codis", "sys": "Linux", "hostname": "h1", "datacenter": "",
	}}}, "", "    ")
	nodetest.Must(c.tb, err)
	return string(text)
}

// check verifies all acknowledged writes through a node.
func (c *codis3) check(addr string) {
	c.tb.Helper()
	nodetest.Must(c.tb, c.written.Check(nodetest.Getter(c.tb, addr)))
}

// TestFromCodis3WithAShortStop checks that newer replicas take over from the unsupported Codis 3.2 servers once the old proxies
// have stopped.
func TestFromCodis3WithAShortStop(t *testing.T) {
	t.Parallel()
	auth := []string{"--requirepass", "shop", "--masterauth", "shop"}
	one, two := resptest.StartOlder(t, auth...), resptest.StartOlder(t, auth...)
	successor, successorOfTwo := one.StartReplica(t, auth...), two.StartReplica(t, auth...)
	sibling, chained := one.StartReplica(t, auth...), successor.StartReplica(t, auth...)
	old := startCodis3(t, one, two)
	c := nodetest.NewCluster(t, 1)
	nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "SET", "backend-password", "shop")

	sentinel := one.Client(t)
	if _, err := sentinel.Do(t.Context(), "SUBSCRIBE", "__sentinel__:hello"); err != nil {
		t.Fatal(err)
	}
	nodetest.WantText(t, nodetest.Flat(nodetest.Do(t, c.Addr(0), "CODIS.IMPORT", old.dump(), "DRYRUN")), "1 Sentinels monitor the old master")
	sentinel.Close()
	resptest.WaitFor(t, "the Sentinel to be gone", func() bool { return !strings.Contains(one.Do(t, "CLIENT", "LIST"), "cmd=subscribe") })
	dry := nodetest.Flat(nodetest.Do(t, c.Addr(0), "CODIS.IMPORT", old.dump(), "DRYRUN"))
	for _, want := range []string{"would import 2 groups with 4 servers, 1024 slots", "replaces " + one.Addr + " (version 3.2.11)", "clients still use the old master", "the proxy 10.0.0.9:19000"} {
		if !strings.Contains(dry, want) {
			t.Errorf("the dry run has no %q:\n%s", want, dry)
		}
	}
	nodetest.WantError(t, c.Addr(0), "CUTOVER", "CODIS.IMPORT", old.dump())

	imported := make(chan error, 1)
	go func() {
		_, err := nodetest.Try(t, c.Addr(0), "CODIS.IMPORT", old.dump(), "CUTOVER")
		imported <- err
	}()
	select {
	case err := <-imported:
		t.Fatalf("the import has not waited for the proxies: %v", err)
	case <-time.After(300 * time.Millisecond): // an import that did not wait would have finished by now
	}
	old.shutdown()
	stopped := time.Now()
	nodetest.Must(t, <-imported)
	t.Logf("the stop took %v", time.Since(stopped))
	old.check(c.Addr(0))
	nodetest.Do(t, c.Addr(0), "SET", "key1", "new")

	if _, err := one.Client(t).Do(t.Context(), "SET", "late", "1"); err == nil || !strings.Contains(err.Error(), "NOREPLICAS") {
		t.Errorf("a late write to an old master returned %v", err)
	}
	groups := c.Nodes[0].Store().State().Groups
	if g := groups[1]; len(g.Servers) != 3 || g.Servers[0].Addr != g.Master || !strings.Contains(successor.Addr+sibling.Addr, g.Master) {
		t.Errorf("group 1 is %+v, with %s, %s and %s", g, successor.Addr, sibling.Addr, chained.Addr)
	}
	if g := groups[2]; len(g.Servers) != 1 || g.Master != successorOfTwo.Addr {
		t.Errorf("group 2 is %+v", g)
	}
}

// TestFromCodis3WithoutAStop upgrades the servers one by one, and imports them while the Codis 3 proxies keep serving.
func TestFromCodis3WithoutAStop(t *testing.T) {
	t.Parallel()
	before := []*resptest.Server{resptest.StartOlder(t), resptest.StartOlder(t)}
	old := startCodis3(t, before[0], before[1])
	one, two := before[0].StartReplica(t), before[1].StartReplica(t)
	c := nodetest.NewCluster(t, 1)
	nodetest.WantText(t, nodetest.Flat(nodetest.Do(t, c.Addr(0), "CODIS.IMPORT", old.dump(), "DRYRUN")), one.Addr+" replaces "+before[0].Addr)
	old.promote(1, one)
	old.promote(2, two)
	notes := nodetest.Flat(nodetest.Do(t, c.Addr(0), "CODIS.IMPORT", old.dump()))
	if !strings.Contains(notes, "imported 2 groups with 2 servers, 1024 slots") || !strings.Contains(notes, "2 clients are connected directly to 2 masters") {
		t.Errorf("the import says\n%s", notes)
	}
	nodetest.WantText(t, nodetest.Flat(nodetest.Do(t, c.Addr(0), "CODIS.MIGRATE", "0", "9", "2", "DRYRUN")), "1 external clients use "+one.Addr+" directly")
	for i := range 200 { // clients use both systems at the same time
		key := fmt.Sprint("moved", i)
		nodetest.Do(t, c.Addr(0), "SET", key, "1")
		if got := old.masters[topology.SlotOf([]byte(key))/512].Do(t, "GET", key); got != "1" {
			t.Errorf("Codis finds %q in %s", got, key)
		}
	}
	old.shutdown()
	old.check(c.Addr(0))

	nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "SET", "colocate", "suggest")
	checkTraffic(t, c.Addr(0))

	next := one.StartReplica(t)
	nodetest.Do(t, c.Addr(0), "CODIS.GROUP", "ATTACH", "1", next.Addr)
	one.Do(t, "SET", "key1", "of a proxy that still runs")
	proxy := one.Client(t)
	if _, err := proxy.Do(t.Context(), "GET", "key1"); err != nil {
		t.Fatal(err)
	}
	notes = nodetest.Flat(nodetest.Do(t, c.Addr(0), "CODIS.GROUP", "PROMOTE", "1", next.Addr))
	if want := "--promote-server --gid=1 --addr=" + next.Addr; !strings.Contains(notes, want) {
		t.Errorf("the switchover's notes lack %q:\n%s", want, notes)
	}
}

// checkTraffic compares the predictions of `codis check-traffic` with a node's replies, for commands that Codis 3 sends to a single
// server.
func checkTraffic(t *testing.T, addr string) {
	t.Helper()
	for _, line := range []string{
		"RPOPLPUSH a b", "SMOVE a b c", "SDIFF a b", "SUNION a b", "SINTERSTORE {a}1 {a}2 a", "EVAL redis.call('GET',KEYS[1]) 2 a b", "EVAL return 0", "RENAME a b",
		"ZUNIONSTORE a 2 b c", "PFCOUNT a b", "MGET a b", "DEL a b", "EXISTS a b", "BLPOP a b 0.01", "BLMPOP 0.01 2 a b LEFT", "BRPOPLPUSH a b 0.01", "SORT a BY w_*",
		"SORT a GET #", "XREAD BLOCK 10 STREAMS a b 0 0", "GET a", "SLAVEOF NO ONE", "SWAPDB 0 1", "BITOP AND a b c", "NOSUCH a", "CONFIG GET save", "MSETNX a 1 b 2",
	} {
		args, quoted := strings.Fields(line), ""
		for _, arg := range args {
			quoted += fmt.Sprintf(" %q", arg)
		}
		report, err := traffic.Check(strings.NewReader("1527243132.725395 [0 10.0.0.7:53114]" + quoted + "\n"))
		nodetest.Must(t, err)
		_, err = nodetest.Try(t, addr, args...)
		refused := err != nil && (strings.Contains(err.Error(), "CROSSSLOT") || strings.Contains(err.Error(), "not supported") || strings.Contains(err.Error(), "unknown command") || strings.Contains(err.Error(), "may be in another slot"))
		if refused != (report.Failures() > 0) {
			t.Errorf("%s: %d failures predicted, but the node returned %v", line, report.Failures(), err)
		}
	}
}

// TestFromCodis3RejectsIncompleteReplica checks that a replica is not promoted if it lacks keys. That happens when a Codis 3 master
// replicates migration commands that stock Redis does not know.
func TestFromCodis3RejectsIncompleteReplica(t *testing.T) {
	t.Parallel()
	one := resptest.StartOlder(t)
	successor := one.StartReplica(t, "--rename-command", "SETNX", "") // simulates the missing SLOTSRESTORE-ASYNC
	one.Do(t, "SETNX", "moved", "1")
	resptest.WaitFor(t, "the replica to reject the command", func() bool {
		want := resp.ParseInfo(one.Do(t, "INFO", "replication")).Int("master_repl_offset")
		return resp.ParseInfo(successor.Do(t, "INFO", "replication")).Int("slave_repl_offset") >= want
	})
	successor.Do(t, "CONFIG", "RESETSTAT") // otherwise its error counter would reveal the loss first
	c := nodetest.NewCluster(t, 1)
	text := fmt.Sprintf(`{"slots":[{"id":0,"group_id":1,"action":{}}],"group":[{"id":1,"servers":[{"server":%q}],"promoting":{}}]}`, one.Addr)
	_, err := nodetest.Try(t, c.Addr(0), "CODIS.IMPORT", text, "CUTOVER")
	if err == nil || !strings.Contains(err.Error(), "it has 0 keys at the offset where "+one.Addr+" has 1") {
		t.Errorf("got %v", err)
	}
	nodetest.WantText(t, successor.Do(t, "INFO", "replication"), "role:slave")
}

// TestFromCodis3DryRuns runs the dry run at each stage of a rolling replacement, always with the first dump.
func TestFromCodis3DryRuns(t *testing.T) {
	t.Parallel()
	one, two := resptest.StartOlder(t), resptest.StartOlder(t)
	one.Do(t, "SET", "key", "1")
	c := nodetest.NewCluster(t, 1)
	dump := func(master, replica string) string {
		return fmt.Sprintf(`{"slots":[{"id":0,"group_id":1},{"id":1,"group_id":2}],"group":[{"id":1,"servers":[{"server":%q},{"server":%q}]},{"id":2,"servers":[{"server":%q}]}]}`, master, replica, two.Addr)
	}
	next := resptest.StartOlder(t)
	text := dump(one.Addr, next.Addr)
	if dry := nodetest.Flat(nodetest.Do(t, c.Addr(0), "CODIS.IMPORT", text, "DRYRUN")); !strings.Contains(dry, "group 1 is not ready") || !strings.Contains(dry, "group 2 is not ready") {
		t.Errorf("before any replacement:\n%s", dry)
	}
	for _, options := range [][]string{nil, {"CUTOVER"}, {"CUTOVER", "DRYRUN"}, {"DRYRUN", "NOWAIT"}} {
		nodetest.WantError(t, c.Addr(0), "3.2.11", append([]string{"CODIS.IMPORT", text}, options...)...)
	}
	next = one.StartReplica(t)
	text = dump(one.Addr, next.Addr)
	if dry := nodetest.Flat(nodetest.Do(t, c.Addr(0), "CODIS.IMPORT", text, "DRYRUN")); !strings.Contains(dry, "group 1: "+next.Addr) || strings.Contains(dry, "group 1 is not ready") || !strings.Contains(dry, "group 2 is not ready") {
		t.Errorf("with one new replica:\n%s", dry)
	}
	next.Do(t, "REPLICAOF", "NO", "ONE")
	demoted := next.StartReplica(t)
	for name, stale := range map[string]string{
		"promoted": text, "old master replaced": dump(demoted.Addr, next.Addr),
		"listed by host name": dump(demoted.Addr, strings.Replace(next.Addr, "127.0.0.1", "localhost", 1)),
	} {
		for _, option := range []string{"DRYRUN", "CUTOVER"} {
			if _, err := nodetest.Try(t, c.Addr(0), "CODIS.IMPORT", stale, option); err == nil || !strings.Contains(err.Error(), "out of date") || strings.Contains(err.Error(), "REPLICAOF") {
				t.Errorf("%s, %s: %v", name, option, err)
			}
		}
	}
}
