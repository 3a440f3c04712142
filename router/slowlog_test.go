package router

import (
	"context"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"codis/router/resp/resptest"
)

// setting applies alternating setting names and values, and waits until every loop has adopted them.
func setting(t *testing.T, r *Router, pairs ...string) {
	t.Helper()
	r.mu.Lock()
	next := r.state
	r.mu.Unlock()
	r.SetState(withSettings(t, next, pairs...))
	if err := r.eachLoop(t.Context(), func(*loop) {}); err != nil {
		t.Fatal(err)
	}
}

// serverTimes matches a timing breakdown in which the server accounts for nearly all the time.
var serverTimes = regexp.MustCompile(`^\(queue=\d{1,4}us server=\d{5,}us@127\.0\.0\.1:\d+ reply=\d+us\)$`)

// TestSlowLog reads the slow log with a client library that rejects extra fields.
func TestSlowLog(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	r, _ := newCluster(t, 1, Config{})
	client := redis.NewClient(&redis.Options{Addr: r.Addr(), Protocol: 2, MaxRetries: -1, ReadTimeout: testTimeout, ClientName: "tester"})
	defer client.Close()
	ctx := context.Background()
	if err := client.Ping(ctx).Err(); err != nil { // keep the connection handshake out of the log
		t.Fatal(err)
	}
	setting(t, r, "slowlog-log-slower-than", "50ms", "slowlog-max-len", "3", "script-keys", "allow") // script sampling would add queue time
	// A busy loop of at least 100 ms. Newer servers freeze the clock during a script.
	const slowly = "local n = 0 for i = 1, 30000000 do n = n + i end return 1"
	for range 5 {
		if err := client.Eval(ctx, slowly, []string{"key"}).Err(); err != nil {
			t.Fatal(err)
		}
	}
	entries, err := client.SlowLogGet(ctx, -1).Result()
	if err != nil || len(entries) != 3 { // slowlog-max-len
		t.Fatalf("%d entries, %v", len(entries), err)
	}
	for i, e := range entries {
		times := e.Args[len(e.Args)-1]
		switch {
		case e.ID != int64(4-i):
			t.Errorf("entry %d has ID %d", i, e.ID)
		case !strings.EqualFold(e.Args[0], "eval") || !strings.HasPrefix(slowly, strings.Split(e.Args[1], "...")[0]):
			t.Errorf("arguments %q", e.Args)
		case e.Duration < 50*time.Millisecond || e.Duration > time.Minute:
			t.Errorf("it took %s", e.Duration)
		case e.ClientName != "tester" || e.ClientAddr == "":
			t.Errorf("client %q %q", e.ClientAddr, e.ClientName)
		case !serverTimes.MatchString(times):
			t.Errorf("times %q", times)
		}
	}
	if n, err := client.Do(ctx, "SLOWLOG", "LEN").Int(); n != 3 || err != nil {
		t.Errorf("LEN %d, %v", n, err)
	}
	if got := client.ConfigGet(ctx, "slowlog-*").Val(); got["slowlog-log-slower-than"] != "50000" || got["slowlog-max-len"] != "3" {
		t.Errorf("CONFIG GET slowlog-*: %v", got)
	}
	setting(t, r, "slowlog-log-slower-than", "1h") // on a busy machine anything may take 50 ms
	if err := client.Do(ctx, "SLOWLOG", "RESET").Err(); err != nil {
		t.Error(err)
	}
	if err := client.Get(ctx, "key").Err(); err != redis.Nil {
		t.Error(err)
	}
	if n, err := client.Do(ctx, "SLOWLOG", "LEN").Int(); n != 0 || err != nil {
		t.Errorf("LEN %d after RESET, %v", n, err)
	}
	if err := client.Do(ctx, "SLOWLOG", "GET", "-2").Err(); err == nil {
		t.Error("GET -2 was taken")
	}
}

// TestSlowLogRecordsTimeouts checks that a timed-out request is logged.
func TestSlowLogRecordsTimeouts(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	r, servers := newCluster(t, 1, Config{})
	w := dialWire(t, r)
	w.wantReply("+OK\r\n", "SET", "a", "1")
	servers[0].Pause(t)
	setting(t, r, "slowlog-log-slower-than", "10ms", "backend-timeout", "200ms")
	w.wantPart("timed out waiting for the reply", "GET", "a")
	if got := w.do("SLOWLOG", "GET"); !strings.Contains(got, "GET\r\n$1\r\na\r\n") || !strings.Contains(got, "@"+servers[0].Addr) {
		t.Errorf("got %q", got)
	}
}
