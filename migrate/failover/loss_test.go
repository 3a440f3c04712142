package failover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"codis/migrate/fence"
	"codis/migrate/pipeline"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// encodeStream encodes each line as a command with space-separated arguments.
func encodeStream(lines ...string) string {
	var out []byte
	for _, line := range lines {
		args := strings.Fields(strings.ReplaceAll(line, "<reserved>", fence.GroupKey))
		out = resp.AppendCommandStrings(out, args...)
	}
	return string(out)
}

func keyTexts(w *topology.LostWrites) []string {
	var texts []string
	for _, key := range w.Keys {
		texts = append(texts, key.String())
	}
	return texts
}

func TestLostCount(t *testing.T) {
	t.Parallel()
	long := strings.Repeat("k", 100)
	var many, names []string
	for i := range 15 {
		many = append(many, fmt.Sprint("SET key", i, " v"))
		names = append(names, fmt.Sprintf("%q", fmt.Sprint("key", i)))
	}
	for _, tc := range []struct {
		name   string
		stream []string
		db     map[int]int64
		want   topology.LostWrites
		keys   []string
	}{
		{name: "nothing"},
		{name: "no writes", stream: []string{"PING", "SELECT 0", "REPLCONF GETACK *", "PUBLISH a b", "SPUBLISH a b", "SCRIPT LOAD x", "MULTI", "EXEC"}},
		{name: "writes", stream: []string{"SELECT 0", "set a 1", "INCR a", "HSET h f v", "PEXPIREAT a 1"}, want: topology.LostWrites{Writes: 4}, keys: []string{`"a"`, `"h"`}},
		{name: "in a transaction", stream: []string{"SELECT 0", "MULTI", "SET a 1", "SELECT 3", "RPUSH l 1", "EXEC", "SET b 1"}, want: topology.LostWrites{Writes: 3}, keys: []string{`"a"`, `"l" (database 3)`, `"b" (database 3)`}},
		{name: "many keys", stream: []string{"SELECT 0", "MSET a 1 b 2", "RENAME a c", "ZUNIONSTORE z 1 y"}, want: topology.LostWrites{Writes: 3}, keys: []string{`"a"`, `"b"`, `"c"`, `"z"`, `"y"`}},
		{name: "deletions behind writes", stream: []string{"SELECT 0", "DEL d", "UNLINK e f", "HDEL h f", "SET a 1", "HDEL h f g"}, want: topology.LostWrites{Writes: 2, Deletions: 3}, keys: []string{`"a"`, `"h"`, `"d"`, `"e"`, `"f"`}},
		{name: "ours", stream: []string{"SELECT 0", "SET <reserved> 1", "PERSIST <reserved>", "MULTI", "RESTORE a 0 x", "SADD <reserved> a", "EXEC", "DEL <reserved>", "SET b 1"}, want: topology.LostWrites{Writes: 1}, keys: []string{`"b"`}},
		{name: "of a module", stream: []string{"SELECT 0", "BF.ADD k 1"}, want: topology.LostWrites{Writes: 1}},
		{name: "scripts and functions", stream: []string{"SELECT 0", "EVAL x 1 a", "FUNCTION LOAD x", "FLUSHALL"}, want: topology.LostWrites{Writes: 3}, keys: []string{`"a"`}},
		{name: "no database, and keys in two", stream: []string{"SET a 1", "SELECT 1", "SET a 1"}, db: map[int]int64{0: 1, 1: 1}, want: topology.LostWrites{Writes: 2}, keys: []string{`"a" (database unknown)`, `"a" (database 1)`}},
		{name: "no database, and keys in one", stream: []string{"SET a 1"}, db: map[int]int64{2: 5}, want: topology.LostWrites{Writes: 1}, keys: []string{`"a" (database 2)`}},
		{name: "a long key, and one more of its beginning", stream: []string{"SELECT 0", "MSET " + long + " 1 " + long + "x 2"}, want: topology.LostWrites{Writes: 1}, keys: []string{`"` + long[:topology.MaxLostKey] + `"`}},
		{name: "more keys than are named", stream: append([]string{"SELECT 0", "DEL before"}, many...), want: topology.LostWrites{Writes: 15, Deletions: 1}, keys: names[:topology.MaxLostKeys]},
	} {
		got, err := readLost(iotest.OneByteReader(strings.NewReader(encodeStream(tc.stream...))), newLostCount(tc.db))
		if err != nil {
			t.Errorf("%s: %v", tc.name, err)
			continue
		}
		if got.Writes != tc.want.Writes || got.Deletions != tc.want.Deletions || !slices.Equal(keyTexts(got), tc.keys) {
			t.Errorf("%s: %d writes, %d deletions of %q, want %+v of %q", tc.name, got.Writes, got.Deletions, keyTexts(got), tc.want, tc.keys)
		}
	}
	for name, text := range map[string]string{
		"within a command": encodeStream("SET a 1")[:12], "within a transaction": encodeStream("MULTI", "SET a 1"), "no RESP": "*1\r\n%\r\n",
	} {
		if got, err := readLost(strings.NewReader(text), newLostCount(nil)); err == nil {
			t.Errorf("%s: %+v", name, got)
		}
	}
}

// startPair starts a master and a replica, so that the master has a backlog.
func startPair(tb testing.TB, args ...string) (master, replica *resptest.Server, t redis.Target) {
	tb.Helper()
	master, replica = resptest.StartRedis(tb, args...), resptest.StartRedis(tb, args...)
	t.Addr = master.Addr
	if slices.Contains(args, "--requirepass") {
		t.Auth.Password = "pw"
	}
	at := dialTarget(tb, redis.Target{Addr: replica.Addr, Auth: t.Auth})
	resptest.Do(tb, at, "REPLICAOF", "127.0.0.1", fmt.Sprint(master.Port))
	resptest.WaitFor(tb, "a link", func() bool {
		f, err := redis.Inspect(tb.Context(), redis.Target{Addr: replica.Addr, Auth: t.Auth})
		return err == nil && f.LinkUp
	})
	return master, replica, t
}

func dialTarget(tb testing.TB, t redis.Target) *resp.Client {
	tb.Helper()
	c, err := redis.Dial(tb.Context(), t)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { c.Close() })
	return c
}

// TestLostAtServer checks that lost writes are counted from a real server's replication backlog, with and without a password.
func TestLostAtServer(t *testing.T) {
	t.Parallel()
	for _, args := range [][]string{nil, {"--requirepass", "pw", "--masterauth", "pw"}} {
		_, _, target := startPair(t, args...)
		c := dialTarget(t, target)
		do := func(args ...string) {
			resptest.Do(t, c, args...)
		}
		do("SET", "before", "v")
		f := mustInspect(t, target)
		fork := topology.Fork{Addr: target.Addr, ReplID: f.ReplID, Offset: f.Offset}
		do("SET", "a", "1")
		do("GET", "a")
		do("SET", "a", "2", "NX") // not replicated, because the key exists
		do("EVAL", "redis.call('SET',KEYS[1],'1') redis.call('INCR',KEYS[1])", "1", "b")
		do("PUBLISH", "channel", "m")
		do("MULTI")
		do("RPUSH", "l", "1", "2")
		do("LPOP", "l")
		do("EXEC")
		do("SELECT", "3")
		do("DEL", "nothing")
		do("SET", "large", strings.Repeat("v", 1<<20/2))
		do("DEL", "large")
		do("SET", fence.GroupKey, "7")
		end := mustInspect(t, target).Offset
		lost, got, err := countLost(t.Context(), target, fork)
		if err != nil {
			t.Fatal(err)
		}
		want := []string{`"a"`, `"b"`, `"l"`, `"large" (database 3)`}
		if lost.from != fork.Offset || lost.to < end || got.Writes != 6 || got.Deletions != 1 {
			t.Errorf("%+v, want up to %d: %+v", lost, end, got)
		}
		if texts := keyTexts(got); len(texts) != len(want) || texts[3] != want[3] {
			t.Errorf("keys %q, want %q", texts, want)
		}
	}
}

// TestMigratedKeysAreNotCountedAsLost checks that a migration's writes are skipped, because the source group still has those keys.
func TestMigratedKeysAreNotCountedAsLost(t *testing.T) {
	t.Parallel()
	master, _, target := startPair(t)
	c := dialTarget(t, target)
	do := func(args ...[]byte) {
		t.Helper()
		if _, err := c.DoBytes(t.Context(), args...); err != nil {
			t.Fatalf("%q: %v", args, err)
		}
	}
	do([]byte("SET"), []byte("there"), []byte("v"))
	f := mustInspect(t, target)
	fork := topology.Fork{Addr: target.Addr, ReplID: f.ReplID, Offset: f.Offset}
	mark := string(fence.AppendFenceKey(nil, 9))
	do([]byte("SET"), []byte(mark), []byte("1"))
	m, err := pipeline.Dial(t.Context(), resp.ClientOptions{Addr: target.Addr, User: target.Auth.User, Password: target.Auth.Password, Timeout: resptest.Patience})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	for _, key := range "abcdefgh" {
		m.Add("SET", string(key), "1")
	}
	if _, err := m.DoMarked(t.Context(), mark); err != nil {
		t.Fatal(err)
	}
	do([]byte("INCR"), []byte("client"))
	_, got, err := countLost(t.Context(), target, fork)
	if err != nil {
		t.Fatal(err)
	}
	if got.Writes != 1 || got.Deletions != 0 || len(keyTexts(got)) != 1 {
		t.Errorf("%d writes, %d deletions, keys %q", got.Writes, got.Deletions, keyTexts(got))
	}
	if n := master.Do(t, "EXISTS", "a", "b", "c", "d", "e", "f", "g", "h"); n != "8" {
		t.Errorf("%s of 8 keys are there", n)
	}
}

// TestShortBacklogIsNotRequested checks that countLost sends no PSYNC that would start a full synchronization.
func TestShortBacklogIsNotRequested(t *testing.T) {
	t.Parallel()
	master, replica, target := startPair(t, "--repl-backlog-size", "16384")
	replica.Kill() // the replica would otherwise trigger a full synchronization of its own
	f := mustInspect(t, target)
	fork := topology.Fork{Addr: target.Addr, ReplID: f.ReplID, Offset: f.Offset}
	for range 40 {
		master.Do(t, "SET", "k", strings.Repeat("v", 4096))
	}
	copies := func() string {
		return resp.ParseInfo(master.Do(t, "INFO", "stats"))["sync_full"]
	}
	resptest.WaitFor(t, "a short backlog", func() bool {
		return resp.ParseInfo(master.Do(t, "INFO", "replication")).Int("repl_backlog_first_byte_offset") > fork.Offset+1
	})
	before := copies()
	if _, _, err := countLost(t.Context(), target, fork); err == nil || !strings.Contains(err.Error(), "repl-backlog-size") {
		t.Errorf("got %v", err)
	}
	other := fork
	other.ReplID = strings.Repeat("0", 40)
	if _, _, err := countLost(t.Context(), target, other); err == nil || !strings.Contains(err.Error(), "replication ID has changed") {
		t.Errorf("got %v", err)
	}
	ahead := fork
	ahead.Offset = mustInspect(t, target).Offset + 1<<20
	if _, _, err := countLost(t.Context(), target, ahead); err == nil || !strings.Contains(err.Error(), "started a new replication stream") {
		t.Errorf("a process that has restarted: got %v", err)
	}
	if after := copies(); after != before {
		t.Errorf("full copies: %s, then %s", before, after)
	}
	fork.Offset = mustInspect(t, target).Offset
	if lost, got, err := countLost(t.Context(), target, fork); err != nil || got.Writes != 0 || lost.to != lost.from {
		t.Errorf("nothing is lost: %+v %+v %v", lost, got, err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, _, err := countLost(ctx, target, fork); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
}

// TestLossCountCoversExternalWriter lets an external client write to a former master until it is demoted. Every acknowledged write
// must be counted.
func TestLossCountCoversExternalWriter(t *testing.T) {
	resptest.Needs(t, 6, 2)
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1, settings: quickly})
	c.caughtUp()
	external := c.first.Client(t)
	c.first.Pause(t)
	c.wait("a failover", func(g topology.Group) bool { return g.Master != c.first.Addr && g.Promotion == nil })
	acknowledged := make(chan int, 1)
	ctx, cancel := context.WithTimeout(t.Context(), resptest.Patience)
	defer cancel()
	go func() { // exits when the server is demoted
		n := 0
		for {
			if _, err := external.Do(ctx, "INCR", "n"); err != nil {
				acknowledged <- n
				return
			}
			n++
		}
	}()
	c.first.Continue(t)
	n := <-acknowledged
	c.waitFollows(c.first.Addr)
	l := c.group().Losses
	if len(l) != 1 || l[0].Writes == nil || l[0].Writes.Writes != int64(n) || n == 0 {
		t.Errorf("%d writes were answered, history:\n%s", n, c.history())
	}
}

// TestSwitchoverCountsExternalWrites checks that writes made directly to the old master during a switchover are counted before it
// is demoted.
func TestSwitchoverCountsExternalWrites(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	resptest.Needs(t, 6, 2) // for CLIENT UNPAUSE
	c := newCluster(t, clusterSpec{replicas: 1, hold: "KEPT"})
	promoted := make(chan error, 1)
	go func() { // exits when the promotion finishes
		_, err := c.control.Promote(t.Context(), Promote{Group: 1, Addr: c.held.addr})
		promoted <- err
	}()
	c.held.waitHeld(t)
	// Disconnect the candidate, so that it misses the first write however slowly the later ones follow.
	c.servers[c.held.addr].Do(t, "REPLICAOF", "127.0.0.1", "0")
	external := c.first.Client(t)
	c.first.Do(t, "CLIENT", "UNPAUSE")
	ended := make(chan struct{})
	go func() { // exits when the server is demoted
		defer close(ended)
		for err := error(nil); err == nil; {
			_, err = external.Do(t.Context(), "INCR", "external")
		}
	}()
	resptest.WaitFor(t, "a write", func() bool { return c.first.Do(t, "GET", "external") != "" })
	c.held.free()
	if err := <-promoted; err != nil {
		t.Fatal(err)
	}
	c.wait("the old master to be measured", func(g topology.Group) bool { return len(g.Losses) == 1 })
	if l := c.group().Losses[0]; l.Writes == nil || l.Writes.Writes == 0 || string(l.Writes.Keys[0].Key) != "external" {
		t.Errorf("lost: %s", l)
	}
	c.waitFollows(c.first.Addr)
	<-ended
}
