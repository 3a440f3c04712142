package stream

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"codis/router/resp"
	"codis/router/resp/resptest"
)

// log collects the keys that a Follower reports.
type log struct {
	mu   sync.Mutex
	keys map[string]bool // as "db:key"
	// last is the name of the last reported command.
	last string
}

func (l *log) written(w Write) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.keys == nil {
		l.keys = map[string]bool{}
	}
	l.keys[fmt.Sprintf("%d:%s", w.DB, w.Key)], l.last = true, w.Command
}

// take returns the keys that were reported since the last call.
func (l *log) take() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	var keys []string
	for k := range l.keys {
		keys = append(keys, k)
	}
	l.keys = nil
	slices.Sort(keys)
	return keys
}

func follow(tb testing.TB, s *resptest.Server) (*Follower, *log) {
	tb.Helper()
	l := &log{}
	f, err := Open(tb.Context(), resp.ClientOptions{Addr: s.Addr, Timeout: resptest.Patience}, l.written)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(f.Close)
	return f, l
}

// reached waits until the Follower has caught up, and returns the keys reported since the last call.
func reached(tb testing.TB, s *resptest.Server, f *Follower, l *log) []string {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), resptest.Patience)
	defer cancel()
	at, err := position(ctx, s.Client(tb))
	if err == nil {
		err = f.Reach(ctx, at.offset)
	}
	if err != nil {
		tb.Fatal(err)
	}
	return l.take()
}

func TestNamesEveryChangedKey(t *testing.T) {
	t.Parallel()
	s := resptest.StartRedis(t)
	c := s.Client(t)
	do := func(line string) {
		t.Helper()
		if _, err := c.Do(t.Context(), strings.Fields(line)...); err != nil {
			t.Fatalf("%s: %v", line, err)
		}
	}
	do("SELECT 3")
	do("SET before x")
	f, l := follow(t, s)
	if got := l.take(); len(got) > 0 {
		t.Errorf("reported before anything was written: %q", got)
	}
	for _, test := range []struct{ commands, want string }{
		{"SET a 1", "3:a"},
		{"GET a", ""},
		{"MSET a 1 b 2", "3:a 3:b"},
		{"INCRBYFLOAT f 0.5", "3:f"},
		{"RENAME a c", "3:a 3:c"},
		{"MOVE c 4", "3:c 4:c"},
		{"COPY b db DB 5", "3:b 3:db 5:b 5:db"},
		{"SET s x PX 20", "3:s"},
		{"RPUSH l 1 2 3", "3:l"},
		{"LMOVE l m LEFT LEFT", "3:l 3:m"},
		{"BLPOP l 1", "3:l"},
		{"SADD u 1 2 3", "3:u"},
		{"SPOP u 2", "3:u"},
		{"SUNIONSTORE v u u", "3:u 3:v"},
		{"ZADD z 1 a 2 b", "3:z"},
		{"ZPOPMIN z", "3:z"},
		{"ZRANGESTORE y z 0 -1", "3:y 3:z"},
		{"GEOADD g 13.3 38.1 p", "3:g"},
		{"GEORADIUS g 13 38 200 km STORE h", "3:g 3:h"},
		{"SORT u BY nosort STORE sorted", "3:sorted 3:u"},
		{"XADD x * f v", "3:x"},
		{"XGROUP CREATE x grp 0", "3:x"},
		{"XREADGROUP GROUP grp me STREAMS x >", "3:x"},
		{"HSET q f v", "3:q"},
		{"PEXPIRE q 100000", "3:q"},
		{"SETBIT bits 9 1|BITOP NOT neg bits", "3:bits 3:neg"},
		{"PFADD p1 a|PFMERGE p2 p1", "3:p1 3:p2"},
		{"EVAL redis.call('SET',KEYS[1],'1');redis.call('DEL','q') 1 e", "3:e 3:q"},
		{"MULTI|SET t1 1|INCR t2|EXEC", "3:t1 3:t2"},
		{"SELECT 0|SET zero 1|SELECT 3|DEL b nothing", "0:zero 3:b 3:nothing"},
		{"PUBLISH news x", ""},
	} {
		for command := range strings.SplitSeq(test.commands, "|") {
			do(command)
		}
		got := slices.DeleteFunc(reached(t, s, f, l), func(k string) bool { return k == "3:s" && test.want != "3:s" })
		// A server may report keys that it did not change, but never omits one that it did.
		for want := range strings.FieldsSeq(test.want) {
			if !slices.Contains(got, want) {
				t.Errorf("%s: reported %q, want %q", test.commands, got, test.want)
			}
		}
		if test.want == "" && len(got) > 0 {
			t.Errorf("%s: reported %q", test.commands, got)
		}
	}
	resptest.WaitFor(t, "a key to expire", func() bool {
		r, err := c.Do(t.Context(), "EXISTS", "s")
		return err == nil && r.Int == 0
	})
	reached(t, s, f, l)
	do("SET again x PX 1")
	resptest.WaitFor(t, "the expiry to be reported", func() bool { // it may arrive together with the SET
		l.mu.Lock()
		defer l.mu.Unlock()
		return l.keys["3:again"] && (l.last == "del" || l.last == "unlink")
	})
}

// TestOneDatabase checks that a later Follower works on a single-database server, which does not repeat SELECT.
func TestOneDatabase(t *testing.T) {
	t.Parallel()
	s := resptest.StartRedis(t, "--databases", "1")
	for range 2 {
		f, l := follow(t, s)
		s.Do(t, "SET", "k", "v")
		if got := reached(t, s, f, l); !slices.Equal(got, []string{"0:k"}) {
			t.Errorf("reported %q", got)
		}
		f.Close()
	}
}

func TestKeepAliveAdaptsToReplTimeout(t *testing.T) {
	t.Parallel()
	s := resptest.StartRedis(t, "--repl-timeout", "2")
	f, l := follow(t, s)
	idle, err := attach(t.Context(), resp.ClientOptions{Addr: s.Addr, Timeout: resptest.Patience})
	if err != nil {
		t.Fatal(err)
	}
	defer idle.Close()
	at, err := position(t.Context(), s.Client(t))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := PSync(idle, at.replID, at.offset); err != nil {
		t.Fatal(err)
	}
	if _, err := io.Copy(io.Discard, idle); err != nil { // blocks until the server disconnects it
		t.Fatal(err)
	}
	s.Do(t, "SET", "k", "v")
	if got := reached(t, s, f, l); !slices.Equal(got, []string{"0:k"}) {
		t.Errorf("reported %q", got)
	}
}

func TestKeylessWriteEndsTheStream(t *testing.T) {
	t.Parallel()
	for _, command := range []string{"FLUSHALL", "FLUSHDB", "SWAPDB 0 1"} {
		s := resptest.StartRedis(t)
		c := s.Client(t)
		resptest.Do(t, c, "SET", "k", "v")
		f, _ := follow(t, s)
		resptest.Do(t, c, strings.Fields(command)...)
		if err := f.Reach(t.Context(), 1<<62); !errors.Is(err, ErrUnclear) {
			t.Errorf("%s: %v", command, err)
		}
	}
}

// TestOpenCausesNoFullSync uses a server that has never had a replica and whose backlog constantly overflows. It must not fork, and
// its settings must be restored.
func TestOpenCausesNoFullSync(t *testing.T) {
	t.Parallel()
	s := resptest.StartRedis(t, "--repl-diskless-sync", "no", "--repl-diskless-sync-delay", "0", "--repl-backlog-size", "16384")
	c := s.Client(t)
	ctx, cancel := context.WithCancel(t.Context())
	var load sync.WaitGroup
	load.Go(func() {
		c, value := s.Client(t), strings.Repeat("x", 4096)
		for ctx.Err() == nil {
			_, _ = c.Do(ctx, "SET", "k", value)
		}
	})
	defer load.Wait()
	defer cancel()
	for range 3 {
		f, _ := follow(t, s)
		f.Close()
	}
	r := resptest.Do(t, c, "INFO")
	info := resp.ParseInfo(r.Text())
	if info["latest_fork_usec"] != "0" || info["rdb_bgsave_in_progress"] != "0" {
		t.Errorf("the server has forked: latest_fork_usec %s", info["latest_fork_usec"])
	}
	for name, want := range map[string]string{"repl-diskless-sync": "no", "repl-diskless-sync-delay": "0"} {
		if got := s.Setting(t, name); got != want {
			t.Errorf("%s is %s", name, got)
		}
	}
}

func TestSettingsAreRestoredAfterCancellation(t *testing.T) {
	t.Parallel()
	s := resptest.StartRedis(t, "--repl-diskless-sync", "no", "--repl-diskless-sync-delay", "0")
	c := s.Client(t)
	ctx, cancel := context.WithCancel(t.Context())
	restore, err := delaySync(ctx, c)
	if err != nil {
		t.Fatal(err)
	}
	cancel()
	if _, err := c.Do(ctx, "PING"); !errors.Is(err, context.Canceled) {
		t.Errorf("PING: %v", err)
	}
	restore()
	if _, err := delaySync(ctx, s.Client(t)); !errors.Is(err, context.Canceled) {
		t.Errorf("after cancellation: %v", err)
	}
	for name, want := range map[string]string{"repl-diskless-sync": "no", "repl-diskless-sync-delay": "0"} {
		if got := s.Setting(t, name); got != want {
			t.Errorf("%s is %s", name, got)
		}
	}
}

func TestDeniedPSYNCDiffersFromAnOutage(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 6, 0)
	s := resptest.StartRedis(t)
	s.Do(t, "ACL", "SETUSER", "hosted", "on", ">secret", "~*", "&*", "+@all", "-psync")
	hosted := resp.ClientOptions{Addr: s.Addr, User: "hosted", Password: "secret", Timeout: resptest.Patience}
	if _, err := Open(t.Context(), hosted, func(Write) {}); !errors.Is(err, ErrRefused) {
		t.Errorf("got %v", err)
	}
	s.Kill()
	if _, err := Open(t.Context(), hosted, func(Write) {}); err == nil || errors.Is(err, ErrRefused) {
		t.Errorf("killed: %v", err)
	}
}

func TestWAITDoesNotCountAFollower(t *testing.T) {
	t.Parallel()
	s := resptest.StartRedis(t)
	follow(t, s)
	c := s.Client(t)
	resptest.Do(t, c, "SET", "k", "v")
	if r, err := c.Do(t.Context(), "WAIT", "1", "50"); err != nil || r.Int != 0 {
		t.Errorf("WAIT: %v, %v", r, err)
	}
}

func TestServerExitEndsTheStream(t *testing.T) {
	t.Parallel()
	s := resptest.StartRedis(t)
	f, _ := follow(t, s)
	short, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	if err := f.Reach(short, 1<<62); !errors.Is(err, context.DeadlineExceeded) || f.Err() != nil {
		t.Errorf("before the offset is reached: %v, %v", err, f.Err())
	}
	s.Kill()
	if err := f.Reach(t.Context(), 1<<62); err == nil || f.Err() == nil {
		t.Errorf("after the server's exit: %v, %v", err, f.Err())
	}
	f.Close()
}

func TestSlowFollowerReportsDisconnection(t *testing.T) {
	t.Parallel()
	s := resptest.StartRedis(t, "--client-output-buffer-limit", "replica", "1mb", "1mb", "1", "--repl-backlog-size", "16384")
	c, reads := s.Client(t), make(chan struct{})
	f, err := Open(t.Context(), resp.ClientOptions{Addr: s.Addr, Timeout: resptest.Patience}, func(Write) { <-reads })
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	value := strings.Repeat("x", 1<<20)
	resptest.WaitFor(t, "the server to disconnect the follower", func() bool {
		if _, err := c.Do(t.Context(), "SET", "k", value); err != nil {
			t.Error(err)
		}
		r, err := c.Do(t.Context(), "INFO", "replication")
		return err == nil && resp.ParseInfo(r.Text())["connected_slaves"] == "0"
	})
	close(reads)
	if err := f.Reach(t.Context(), 1<<62); err == nil || f.Err() == nil {
		t.Errorf("the stream continues: %v, %v", err, f.Err())
	}
}
