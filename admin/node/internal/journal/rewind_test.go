package journal_test

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"codis/admin/backup"
	"codis/admin/node/internal/nodetest"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// moment returns a time after all writes so far and before all later ones.
func (c *cluster) moment() string {
	var begun struct{ At int64 }
	nodetest.Must(c.T, json.Unmarshal(c.do("CODIS.JSON", "CODIS.REWIND", "BEGIN", "test", "ID", "test", "PREVIEWED", "999999").Str, &begun))
	c.do("CODIS.REWIND", "RENEW", "test", "DONE")
	return topology.FormatTime(begun.At)
}

// rewind runs a rewind, and returns its result.
func (c *cluster) rewind(flags ...string) (r backup.Rewound) {
	c.T.Helper()
	out, err := exec.CommandContext(c.T.Context(), nodetest.Binary(c.T), append([]string{"rewind", "--json", "--addr", c.addr}, flags...)...).Output()
	if failed, ok := err.(*exec.ExitError); ok {
		c.T.Fatalf("%q: %s%s", flags, out, failed.Stderr)
	}
	nodetest.Must(c.T, json.Unmarshal(out, &r))
	return r
}

func counts(r backup.Rewound) string {
	return fmt.Sprintf("create %d overwrite %d delete %d keep %d expired %d", r.Create.Count, r.Overwrite.Count, r.Delete.Count, r.Unchanged, r.Expired)
}

func (c *cluster) wantCounts(want string, flags ...string) backup.Rewound {
	c.T.Helper()
	r := c.rewind(flags...)
	if got := counts(r); got != want {
		c.T.Fatalf("%q: got %s, want %s: %+v", flags, got, want, r)
	}
	return r
}

// fill adds n elements to a key, with a Lua expression for each.
func (c *cluster) fill(command, key string, n int, element string) {
	c.do("EVAL", fmt.Sprintf("for i=1,%d do redis.call('%s',KEYS[1],%s) end", n, command, element), "1", key)
}

func TestRewindModes(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	c := newCluster(t, 2, 0)
	c.do("MSET", "order:deleted", "old", "order:changed", "old", "order:same", "old", "order:ttl", "old", "cart:deleted", "old")
	c.fill("HSET", "order:hash", 2000, "i,'v'..i")
	c.fill("SADD", "order:set", 2000, "'m'..i")
	c.do("SET", "order:brief", "old", "PX", "1000")
	c.do("SET", "cart:brief", "old", "PX", "1000")
	c.do("COPY", "order:same", "order:same", "DB", "1")
	then := c.moment()
	c.do("DEL", "order:deleted", "cart:deleted")
	c.do("MSET", "order:changed", "new", "order:created", "new", "cart:created", "new")
	c.do("EXPIRE", "order:ttl", "1000")
	resptest.WaitFor(t, "the expiry", func() bool { return c.do("EXISTS", "order:brief", "cart:brief").Int == 0 })
	now := contents(t, c.addr)

	c.wantCounts("create 2 overwrite 0 delete 0 keep 6 expired 2", "--to", then, "--dry-run")
	c.wantCounts("create 1 overwrite 2 delete 0 keep 3 expired 1", "--to", then, "--dry-run", "--replace", "--match", "order:*", "--db", "0")
	c.wantCounts("create 0 overwrite 0 delete 0 keep 1 expired 0", "--to", then, "--dry-run", "--exact", "--db", "1")
	c.Refuses("rewind --exact --to "+then, "Rewind to "+then, `"order:created"`, "Make these changes?", "nothing was changed")
	if !maps.Equal(contents(t, c.addr), now) {
		t.Fatal("a preview has changed keys")
	}

	r := c.wantCounts("create 1 overwrite 2 delete 1 keep 4 expired 1", "--to", then, "--exact", "--match", "order:*", "--yes")
	if got := nodetest.Flat(c.do("MGET", "order:deleted", "order:changed", "order:created", "cart:deleted", "cart:created")); got != "[old old   new ]" || c.do("TTL", "order:ttl").Int != -1 {
		t.Errorf("got %s", got)
	}
	c.wantCounts("create 0 overwrite 0 delete 0 keep 7 expired 1", "--to", then, "--exact", "--match", "order:*", "--yes")
	undo := exec.CommandContext(t.Context(), "sh", "-c", `echo y | "$0" `+strings.TrimPrefix(r.Undo, "codis")+" --addr "+c.addr, nodetest.Binary(t))
	if out, err := undo.CombinedOutput(); err != nil || !maps.Equal(contents(t, c.addr), now) {
		t.Fatalf("%s: %v: %s", r.Undo, err, out)
	}

	asking := nodetest.StartCommand(t, nodetest.Binary(t), "rewind", "--to", then, "--missing", "--addr", c.addr)
	asking.Await("Make these changes?")
	c.do("SET", "cart:deleted", "concurrent")
	fmt.Fprintln(asking.Stdin, "yes")
	if !asking.Succeeded() || nodetest.Flat(c.do("MGET", "order:deleted", "cart:deleted")) != "[old concurrent ]" || !strings.Contains(asking.Output(), "keys created 1,") {
		t.Errorf("got %s", asking.Output())
	}

	out, _ := c.Exec("rewind --to 3d --yes")
	nearest := regexp.MustCompile(`does not cover .*the nearest time that it covers is (\S+Z)`).FindStringSubmatch(out)
	if nearest == nil || nearest[1] != topology.FormatTime(*c.journal().From) {
		t.Fatalf("got %s", out)
	}
	c.rewind("--to", nearest[1], "--dry-run")
	c.Refuses("rewind --to 2100-01-01", "is in the future")
	c.Refuses("rewind --to 1s --from x", "either --to")
	c.Refuses("rewind --to 1s --match a --match b", "only once")
	c.Refuses("rewind --to 1s --db 99", "database 99")
	c.Refuses("rewind --from /nowhere", "neither a directory")
}

// TestRewindOfBigKeys restores values that are sent in pieces, and checks the memory first.
func TestRewindOfBigKeys(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	c := newCluster(t, 2, 0)
	c.fill("RPUSH", "list", 110_000, "i")
	c.fill("HSET", "{tag}hash", 110_000, "i,i")
	c.fill("ZADD", "odd}name", 110_000, "i/3,i")
	c.do("EXPIRE", "{tag}hash", "1000")
	want, then := contents(t, c.addr), c.moment()
	c.do("FLUSHALL")
	c.Run("server config set maxmemory 6mb --force")
	c.Refuses("rewind --yes --to "+then, "more memory", "nothing was changed")
	c.Run("server config set maxmemory 1gb")

	asking := nodetest.StartCommand(t, nodetest.Binary(t), "rewind", "--to", then, "--addr", c.addr)
	asking.Await("Make these changes?")
	c.do("SET", "list", "concurrent")
	fmt.Fprintln(asking.Stdin, "y")
	if !asking.Succeeded() || c.do("GET", "list").Text() != "concurrent" || c.do("DBSIZE").Int != 3 || !strings.Contains(asking.Output(), "keys created 2,") {
		t.Fatalf("got %s", asking.Output())
	}
	if c.rewind("--to", then, "--replace", "--yes", "--match", "list"); !maps.Equal(contents(t, c.addr), want) {
		t.Error("the values differ")
	}
	for _, v := range c.servers() {
		if stats := c.Direct(v.Addr, "INFO", "commandstats").Text(); strings.Contains(stats, "cmdstat_restore:") && !strings.Contains(stats, "cmdstat_restore:calls=1,") {
			t.Errorf("big keys were restored in one piece: %s", stats)
		}
	}
}

// TestRewindCanBeRerun kills one rewind while it reads and another while it writes.
func TestRewindCanBeRerun(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	const keys = 100_000
	c := newCluster(t, 1, 0)
	nodetest.FillKeys(t, c.addr, keys)
	then, master := c.moment(), c.servers()[0]
	c.do("FLUSHALL")
	temporary := filepath.Join(c.Nodes[master.node].Dir, "rewind")
	running := func() bool { _, err := os.Stat(filepath.Join(temporary, "redis.pid")); return err == nil }
	for _, ready := range []func() bool{running, func() bool { return c.do("DBSIZE").Int > 0 }} {
		command := nodetest.StartCommand(t, nodetest.Binary(t), "rewind", "--to", then, "--yes", "--addr", c.addr)
		resptest.WaitFor(t, "the moment to kill it", ready)
		command.Signal(syscall.SIGKILL)
	}
	r := c.rewind("--to", then, "--yes")
	if got := c.do("DBSIZE").Int; got != keys || r.Create.Count+r.Unchanged != keys || running() {
		t.Errorf("got %d keys: %+v", got, r)
	}
}

func TestFrequentFlushesDoNotFloodTheHistory(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	c := newCluster(t, 1, 0)
	c.do("CODIS.USER", "SET", "app", "on", ">secret", "~*", "+@all")
	c.do("SET", "k", "before the series")
	app := nodetest.Connect(t, resp.ClientOptions{Addr: c.addr, User: "app", Password: "secret"})
	nodetest.MustDo(t, app, "SELECT", "3")
	_, err := nodetest.DialNode(t, c.addr).Pipeline(t.Context(), []string{"MULTI"}, []string{"SET", "k", "in the transaction"}, []string{"FLUSHALL"}, []string{"EXEC"})
	nodetest.Must(t, err)
	for range 2000 {
		nodetest.MustDo(t, app, "FLUSHDB")
	}
	var entries []string
	for _, change := range c.history() {
		if strings.HasPrefix(change.What, "FLUSH") {
			entries = append(entries, change.Who+" "+change.What)
		}
	}
	if len(entries) < 2 || len(entries) > 6 || !regexp.MustCompile(`^app@127.0.0.1:\d+ via n1 FLUSHDB of database 3.* --db 3 --missing$`).MatchString(entries[0]) {
		t.Fatalf("got %q", entries)
	}
	_, command, _ := strings.Cut(entries[len(entries)-1], "run: codis ")
	c.Run(command + " --yes")
	nodetest.WantGet(t, c.addr, "k", "before the series")
}

// TestRewindFromBackupWithExternalServers runs the temporary server in the command's own process.
func TestRewindFromBackupWithExternalServers(t *testing.T) {
	t.Parallel()
	nodes := nodetest.NewCluster(t, 1, []string{resptest.StartRedis(t).Addr}, []string{resptest.StartRedis(t).Addr})
	c, dir := &cluster{Site: &nodetest.Site{T: t}, addr: nodes.Addr(0)}, filepath.Join(t.TempDir(), "backup")
	for i := range 50 {
		c.do("SET", "user:"+strconv.Itoa(i), "old", "EX", "1000")
	}
	nodetest.WantExit(t, 0, "OK", "backup", dir, "--addr", c.addr)
	nodetest.RunJob(t, nodes, topology.SlotMove{Start: 0, End: 300, From: 1, To: 2})
	c.do("DEL", "user:4", "user:42", "user:7")
	c.do("SET", "user:43", "new")
	r := c.wantCounts("create 2 overwrite 1 delete 0 keep 8 expired 0", "--from", dir, "--match", "user:4*", "--replace", "--yes")
	if r.Undo != "" || c.do("TTL", "user:42").Int < 900 || c.do("EXISTS", "user:7").Int != 0 {
		t.Errorf("got %+v", r)
	}
	nodetest.WantExit(t, 2, "rewind from a backup with --from", "rewind", "--to", "0s", "--addr", c.addr)
	nodetest.WantExit(t, 1, "--redis-server", "rewind", "--from", dir, "--redis-server", "/nowhere", "--addr", c.addr)

	// A rewind of which the nodes would refuse a part changes nothing.
	c.do("HSET", "hash", "field", "old")
	large := make([]byte, 1<<20+1)
	rand.Read(large)
	c.do("SET", "large", string(large))
	nodetest.WantExit(t, 0, "OK", "backup", dir+"2", "--addr", c.addr)
	c.do("DEL", "hash", "large")
	c.do("MSET", "user:1", "new", "created", "new")
	rewind := []string{"rewind", "--from", dir + "2", "--exact", "--yes", "--addr", c.addr, "--user", "ann", "--password", "secret"}
	for _, tc := range []struct{ rules, limit, want string }{
		{"~* -@dangerous +info", "2mb", "may not run RESTORE"},
		{"%R~* ~user:* ~hash ~large", "2mb", `may not run UNLINK "created"`},
		{"~*", "1mb", "proto-max-bulk-len"},
	} {
		c.do(strings.Fields("CODIS.USER SET ann reset on >secret role:admin +@all " + tc.rules)...)
		c.do("CODIS.CONFIG", "SET", "proto-max-bulk-len", tc.limit)
		_, out := nodetest.RunBinary(t, rewind...)
		nodetest.WantText(t, out, tc.want, "nothing was changed")
		nodetest.WantGet(t, c.addr, "user:1", "new")
	}
	c.do("CODIS.CONFIG", "RESET", "proto-max-bulk-len")
	c.do("CODIS.USER", "SET", "ann", "-@dangerous", "+info", "+restore")
	nodetest.WantExit(t, 0, "keys created 2, overwritten 1, deleted 1", rewind...)
}

// TestRewindRefillsAnAlmostFullCache checks that the memory estimate is close, and that no key is evicted if it does not fit.
func TestRewindRefillsAnAlmostFullCache(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	const keys = 50_000
	c := newCluster(t, 1, 0)
	master := c.servers()[0]
	c.do("EVAL", "for i=1,ARGV[1] do redis.call('SET','{a}'..i,string.rep('v',i%400),unpack(i%2==0 and {'EX',1000} or {})) end", "1", "{a}", strconv.Itoa(keys))
	then := c.moment()
	used := resp.ParseInfo(c.Direct(master.Addr, "INFO", "memory").Text()).Int("used_memory")
	c.do("FLUSHALL")
	c.Run("server config set maxmemory-policy allkeys-lru")
	// Without --force, the limit is compared with the latest probe, which may predate the FLUSHALL.
	setLimit := func(percent int64) { c.Run(fmt.Sprint("server config set maxmemory ", used*percent/100, " --force")) }
	setLimit(95)
	c.Refuses("rewind --yes --to "+then, "more memory", "nothing was changed")
	setLimit(125)
	c.Run("rewind --yes --to " + then)
	if got := c.do("DBSIZE").Int; got != keys {
		t.Errorf("got %d of %d keys", got, keys)
	}

	setLimit(80)
	c.do("DEL", "{a}7")
	c.Refuses("rewind --yes --match {a}7 --to "+then, "--make-room", "nothing was changed")
	nodetest.WantText(t, c.Run("rewind --yes --make-room --match {a}7 --to "+then), "will evict other keys")
	nodetest.WantGet(t, c.addr, "{a}7", "vvvvvvv")
}
