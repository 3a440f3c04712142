package journal_test

import (
	"fmt"
	"maps"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"codis/admin/node/internal/nodetest"
	"codis/raftstore/period"
	"codis/router/resp/resptest"
	"codis/testdata/lab/inuse"
)

// TestRewindsInAPanic uses one cluster in use with small disks. Its background load checks at the end that the flush was undone.
func TestRewindsInAPanic(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	u := nodetest.StartInUse(t, inuse.Options{Disk: 256 << 20, MaxMemory: 24 << 20, Fill: 25})
	c := &cluster{u.Site, u.Addr}
	step := func(name string, test func()) {
		t.Log(name)
		test()
	}
	step("a TTL was refreshed, and a script has stranded keys", func() {
		c.Run("config set colocate suggest script-keys allow")
		for i := range 30 {
			c.do("EVAL", "redis.call('INCR', KEYS[1]..':n')", "1", fmt.Sprint("x:", i))
		}
		c.do("SET", "x:refreshed", "v", "PX", "1000")
		c.do("SET", "x:persisted", "v", "PX", "1000")
		c.do("SET", "x:expired", "v", "PX", "1000")
		then := c.moment()
		c.do("EXPIRE", "x:refreshed", "1000")
		c.do("PERSIST", "x:persisted")
		resptest.WaitFor(t, "the expiry", func() bool { return c.do("EXISTS", "x:expired").Int == 0 })
		r := c.rewind("--to", then, "--exact", "--match", "x:*", "--yes")
		nodetest.WantText(t, strings.Join(r.Warnings, "\n"), "2 keys stay as they are", "keys are left out", "co-location rule")
		if r.Changes() != 0 || r.Expired != 1 || c.do("EXISTS", "x:refreshed", "x:persisted").Int != 2 {
			t.Fatalf("got %+v", r)
		}
		nodetest.WaitDone(t, c.addr, c.do("CODIS.COLOCATE", "ADD", "x", "PREFIX", "x:").Int)
		c.do(append([]string{"DEL"}, c.do("KEYS", "x:*").Strings()...)...)
		if r := c.rewind("--to", then, "--match", "x:*:n", "--yes"); r.Create.Count != 30 || r.Warnings != nil {
			t.Fatalf("with a rule: got %+v", r)
		}
	})
	step("two operators confirm the same rewind", func() {
		c.fill("RPUSH", "list", 101_000, "i")
		then := c.moment()
		c.do("DEL", "list")
		var operators []*nodetest.Command
		for range 2 {
			operators = append(operators, nodetest.StartCommand(t, nodetest.Binary(t), "rewind", "--to", then, "--match", "list", "--addr", c.addr))
			operators[len(operators)-1].Await("Make these changes?")
		}
		for _, o := range operators {
			fmt.Fprintln(o.Stdin, "y")
		}
		first, second := operators[0].Succeeded(), operators[1].Succeeded()
		nodetest.WantText(t, operators[0].Output()+operators[1].Output(), "nothing was changed")
		if n := c.do("LLEN", "list").Int; first == second || n != 101_000 {
			t.Fatalf("got %d elements after\n%s%s", n, operators[0].Output(), operators[1].Output())
		}
	})
	step("a flush is undone in two parts, with a failover", func() {
		u.Cluster.StopLoad()
		keys, servers := c.do("DBSIZE").Int, c.servers()
		c.do("FLUSHALL")
		var command string
		resptest.WaitFor(t, "the flush's history entry", func() (found bool) {
			_, command, found = strings.Cut(c.history()[0].What, "run: codis ")
			return found
		})
		c.Run("config set kept-copy-max-bytes 1kb")
		c.Run(command + " --yes --match session:*")
		for _, v := range servers {
			c.rewrite(v)
		}
		resptest.WaitFor(t, "the old files", func() bool { return c.journal().Groups[0].Bytes > 0 })
		c.quiesce(servers[:2]...) // the nodes prune every second

		// The master that is killed has acknowledged writes that its replica lacks.
		c.Direct(servers[1].Addr, "CLIENT", "PAUSE", "60000", "WRITE")
		c.Direct(servers[0].Addr, "CLIENT", "KILL", "TYPE", "replica")
		before := c.Direct(servers[0].Addr, "DBSIZE").Int
		rest := nodetest.StartCommand(t, nodetest.Binary(t), strings.Fields(command+" --addr "+c.addr)...)
		rest.Await("Make these changes?")
		fmt.Fprintln(rest.Stdin, "y")
		for c.Direct(servers[0].Addr, "DBSIZE").Int == before && t.Context().Err() == nil {
			time.Sleep(time.Millisecond) // the rewind is short
		}
		rest.Signal(syscall.SIGSTOP)
		servers[0].signal(t, syscall.SIGSTOP)
		c.Direct(servers[1].Addr, "CLIENT", "UNPAUSE")
		c.Run("group promote 1 " + servers[1].Addr + " --force")
		servers[0].signal(t, syscall.SIGCONT)
		rest.Signal(syscall.SIGCONT)
		if !rest.Succeeded() || c.do("DBSIZE").Int != keys {
			t.Fatalf("got %d of %d keys after\n%s", c.do("DBSIZE").Int, keys, rest.Output())
		}
		nodetest.WantText(t, rest.Output(), "written again")
	})
}

// TestRewindOntoOlderServers loads the source into a server whose DUMP payloads the cluster rejects, as in the middle of an upgrade.
func TestRewindOntoOlderServers(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	resptest.StartNewer(t).Kill() // skips the test if the servers are not older
	newer, _ := resptest.NewerPath()
	nodes := nodetest.NewCluster(t, 1, []string{resptest.StartRedis(t).Addr}, []string{resptest.StartRedis(t).Addr})
	c, dir := &cluster{Site: &nodetest.Site{T: t}, addr: nodes.Addr(0)}, filepath.Join(t.TempDir(), "backup")
	for _, line := range []string{"SET string v EX 1000", "HSET hash f v", "EXPIRE hash 1000", "SADD {t}set a b", "RPUSH list 1 2", "ZADD zset 1.5 m",
		"XADD stream 1-1 f v", "XGROUP CREATE stream g 0", "XREADGROUP GROUP g c STREAMS stream >"} {
		c.do(strings.Fields(line)...)
	}
	c.fill("RPUSH", "big", 101_000, "i")
	want := contents(t, c.addr)
	nodetest.WantExit(t, 0, "OK", "backup", dir, "--addr", c.addr)
	c.do("DEL", "string", "hash", "stream", "big", "zset")
	c.do("RPUSH", "list", "3")
	c.do("SET", "new", "v")
	c.wantCounts("create 5 overwrite 0 delete 0 keep 2 expired 0", "--from", dir, "--redis-server", newer, "--yes")
	c.rewind("--from", dir, "--redis-server", newer, "--exact", "--yes")
	if got := contents(t, c.addr); !maps.Equal(got, want) || c.do("XPENDING", "stream", "g").Array[0].Int != 1 {
		t.Errorf("got %.100q, want %.100q", got, want)
	}
}

func TestBackupOfATimeKnowsItsExpiredKeys(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	c, dir := newCluster(t, 1, 0), filepath.Join(t.TempDir(), "backup")
	c.do("SET", "plain", "v")
	c.do("SET", "persisted", "v", "EX", "4")
	c.do("SET", "expired", "v", "EX", "4")
	then := c.moment()
	c.do("PERSIST", "persisted")
	resptest.WaitFor(t, "the expiry", func() bool { return c.do("EXISTS", "expired").Int == 0 })
	c.Run("backup " + dir + " --at " + then)
	c.wantCounts("create 0 overwrite 0 delete 0 keep 2 expired 1", "--from", dir, "--exact", "--yes")
	fresh := nodetest.NewSite(t, 2)
	fresh.Run("restore " + dir + " --replicas 0")
	nodetest.WantText(t, nodetest.Flat(nodetest.Do(t, fresh.Nodes["n1"].Addr, "KEYS", "*")), "[plain ]")
}

// TestFieldTTLsSurviveAReplay replays commands on hash fields after their first TTL has passed, in a rewind and in a restart.
func TestFieldTTLsSurviveAReplay(t *testing.T) {
	resptest.EveryServer(t)
	resptest.Long(t)
	t.Parallel()
	resptest.Needs(t, 8, 4)
	c := newCluster(t, 1, 0)
	master := c.servers()[0]
	start := func(key string) {
		c.do("HSET", key, "persisted", "5", "extended", "5", "expired", "5")
		c.do("HPEXPIRE", key, "3000", "FIELDS", "3", "persisted", "extended", "expired")
	}
	start("in-base")
	c.rewrite(master)
	start("in-log")
	for _, key := range []string{"in-base", "in-log"} {
		c.do("HINCRBY", key, "extended", "1")
		c.do("HPERSIST", key, "FIELDS", "1", "persisted")
		c.do("HINCRBY", key, "persisted", "1")
		c.do("HEXPIRE", key, "1000", "FIELDS", "1", "extended")
	}
	const library = "#!lua name=%s\nredis.register_function('%[1]s', function() return %d end)"
	for _, name := range []string{"deleted", "replaced", "same"} {
		c.do("FUNCTION", "LOAD", fmt.Sprintf(library, name, 1))
	}
	c.do("HSETEX", "all-expire", "PX", "3000", "FIELDS", "1", "f", "v")
	then := c.moment()
	resptest.WaitFor(t, "the expiry", func() bool { return c.do("HEXISTS", "all-expire", "f").Int == 0 })
	check := func(after string) {
		for _, key := range []string{"in-base", "in-log"} {
			values, ttls := c.do("HMGET", key, "persisted", "extended", "expired"), c.do("HTTL", key, "FIELDS", "2", "persisted", "extended").Array
			if nodetest.Flat(values) != "[6 6  ]" || ttls[0].Int != -1 || ttls[1].Int < 900 || ttls[1].Int > 1000 {
				t.Fatalf("after %s, %s has %s with the TTLs %d and %d", after, key, nodetest.Flat(values), ttls[0].Int, ttls[1].Int)
			}
		}
	}
	for range 2 {
		c.powerOff()
		c.powerOn()
		check("a restart")
	}
	c.do("FLUSHALL")
	c.wantCounts("create 2 overwrite 0 delete 0 keep 0 expired 1", "--to", then, "--yes")
	check("a rewind")

	c.do("HSET", "in-log", "expired", "5") // as if its TTL had been removed in time
	c.do("FUNCTION", "DELETE", "deleted")
	c.do("FUNCTION", "LOAD", "REPLACE", fmt.Sprintf(library, "replaced", 2))
	warnings := strings.Join(c.rewind("--to", then, "--replace", "--dry-run").Warnings, "\n") + "\n"
	nodetest.WantText(t, warnings, `"in-log", are overwritten without the fields`, "deleted or replaced since: deleted, replaced\n")
	if r := c.rewind("--to", then, "--match", "in-*", "--dry-run"); r.Warnings != nil {
		t.Errorf("got %q for a rewind that overwrites nothing", r.Warnings)
	}
}

// TestJournalStartsWithTheServer rewrites the AOF of a new server, usually before its node's next periodic search for files.
func TestJournalStartsWithTheServer(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	resptest.Needs(t, 7, 0)
	c := &cluster{Site: nodetest.NewSiteOf(t, nodetest.Binary(t), 4)}
	c.addr = c.Nodes["n1"].Addr
	<-period.After(time.Second) // the search runs on this tick
	c.Run("scale --groups 1 --replicas 0")
	master := c.servers()[0]
	c.do("SET", "key", "value")
	then := c.moment()
	c.rewrite(master)
	c.do("FLUSHALL")
	c.wantCounts("create 1 overwrite 0 delete 0 keep 0 expired 0", "--to", then, "--yes")
}

func TestLostHistoryIsReported(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	c := newCluster(t, 2, 0)
	servers := c.servers()
	began := time.Now()
	for time.Since(began) < 3*time.Second { // shorter gaps are not reported
		c.quiesce(servers[1])
	}
	then := c.moment()
	c.Run("scale --groups 1")
	c.addr = c.Nodes[servers[0].node].Addr
	nodetest.WantText(t, c.Run("node drain "+servers[1].node), "only copy of a part of the journal")
	nodetest.WantText(t, c.Run("node remove "+servers[1].node), "only copy of a part of the journal")
	c.PowerOff(servers[1].node)
	c.Refuses("rewind --to "+then, "does not cover")
	j, at := c.journal(), began.Add(time.Second).UnixMilli()
	if j.From != nil && *j.From < at && (len(j.Gaps) == 0 || j.Gaps[0].From > at || j.Gaps[0].Until < at) {
		t.Errorf("the journal promises %d: %s", at, c.Run("journal"))
	}
	nodetest.WantText(t, c.Run("journal"), "2 (removed)")

	c.Refuses("config set journal-max-age 1M", "write months as days")
	c.quiesce(servers[0])
	nodetest.WaitFor(t, "a journal of some length", func() error {
		c.do("CODIS.CONFIG", "RESET", "journal-max-age")
		return nodetest.Lacks(c.Run("config set journal-max-age 1s"), "the nodes now delete the journal from")
	})
	if reply := c.do("CODIS.CONFIG", "SET", "journal-max-age", "0"); reply.Text() != "OK" {
		t.Errorf("the released reply is now %s", nodetest.Flat(reply))
	}
}
