package router

import (
	"bufio"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"codis/router/internal/cursor"
	"codis/router/internal/merge"
	"codis/router/resp"
	"codis/router/resp/resptest"
	"codis/router/secure"
	"codis/router/secure/securetest"
)

func frameOf(args ...string) string { return string(resp.AppendCommandStrings(nil, args...)) }

func waitBudgetUnused(t *testing.T, r *Router) {
	t.Helper()
	resptest.WaitFor(t, "all memory is returned to the budget", func() bool { return r.budget.used.Load() == 0 })
}

// TestDroppedReply checks that a reply above the budget becomes an error without affecting its neighbors.
func TestDroppedReply(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 1, Config{Loops: 1}, "node-memory-limit", "8mb")
	w := dialWire(t, r)
	setBig(t, w, "big", 100_000)
	w.wantReply(":10000001\r\n", "SETRANGE", "huge", "10000000", "x")
	for i, args := range [][]string{
		{"GET", "huge"},
		append([]string{"MGET"}, slices.Repeat([]string{"big", "missing"}, 100)...),
		{"EVAL", "return {ok = string.rep('x', 1e7)}", "0"},
	} {
		w.send(frameOf("INCR", "n") + frameOf(args...) + frameOf("INCR", "n"))
		if got, want := w.read()+w.read()+w.read(), fmt.Sprintf(":%d\r\n%s:%d\r\n", 2*i+1, merge.DroppedText, 2*i+2); got != want {
			t.Errorf("%s: got %.200q", args[0], got)
		}
	}
	waitBudgetUnused(t, r)
}

// TestDroppedMessage checks that a message above the budget disconnects only its own subscribers.
func TestDroppedMessage(t *testing.T) {
	t.Parallel()
	r, servers := newCluster(t, 1, Config{Loops: 1}, "node-memory-limit", "8mb")
	hit, other := dialWire(t, r), dialWire(t, r)
	hit.do("PSUBSCRIBE", "a*")
	other.do("SUBSCRIBE", "b")
	servers[0].Do(t, "PUBLISH", "a", strings.Repeat("x", 10<<20))
	servers[0].Do(t, "PUBLISH", "b", "after")
	hit.wantClosed()
	other.wantNext(frameOf("message", "b", "after"))
}

// TestHugeValuesInAPipeline checks that buffers passed on without a copy keep their content and are counted once.
func TestHugeValuesInAPipeline(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 2, Config{Loops: 1})
	a, b := keysOf(r, 1, 1, "key")[0], keysOf(r, 2, 1, "key")[0]
	x, y := strings.Repeat("abcde", 1<<20), strings.Repeat("1234567", 1<<20)
	s := new(script)
	s.add(":1\r\n", "INCR", "n")
	s.add(okText, "SET", a, x)
	s.add(okText, "SET", b, y, "EX", "1000")
	s.add(bulk(y), "GET", b)
	s.add(bulk(x), "GET", a)
	s.add(okText, "MSET", a, y, b, x)
	s.add(frameOf(y, x), "MGET", a, b)
	s.add(bulk(x), "ECHO", x)
	s.add(":2\r\n", "INCR", "n")
	s.run(t, dialWire(t, r))
	waitBudgetUnused(t, r)
}

// TestSlowSubscribersShareMessages uses a budget too small for separate copies. Each subscriber must still get every message in
// order.
func TestSlowSubscribersShareMessages(t *testing.T) {
	t.Parallel()
	files := securetest.NewAuthority(t).Issue(t, nil)
	certificates, err := secure.Open(files, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	for _, withTLS := range []bool{false, true} {
		r, servers := newCluster(t, 1, Config{Loops: 1, TLS: certificates.Config(secure.ClientsUnasked), OnlyTLS: withTLS}, "node-memory-limit", "32mb")
		var subscribers []*wire
		for i := range 8 {
			w := dialWire(t, r)
			if withTLS {
				if w.conn, err = (secure.Client{On: true, Files: files}).Shake(t.Context(), w.conn, r.Addr()); err != nil {
					t.Fatal(err)
				}
				w.r = bufio.NewReader(w.conn)
			}
			w.do("HELLO", fmt.Sprint(2+i%2))
			w.do("SUBSCRIBE", "0")
			w.do("SUBSCRIBE", "1")
			subscribers = append(subscribers, w)
		}
		random := rand.New(rand.NewPCG(1, 2))
		var messages [][]string
		for size := 0; size < 10<<20; {
			text := strings.Repeat(fmt.Sprint(size, " "), 1<<random.IntN(13))
			messages = append(messages, []string{"PUBLISH", fmt.Sprint(random.IntN(2)), text})
			size += len(text)
		}
		if _, err := servers[0].Client(t).Pipeline(t.Context(), messages...); err != nil {
			t.Fatal(err)
		}
		for i, w := range subscribers {
			for k, m := range messages {
				if got := w.read(); got[0] != "*>"[i%2] || got[1:] != frameOf("message", m[1], m[2])[1:] {
					t.Fatalf("TLS %t, subscriber %d, message %d: got %.60q", withTLS, i, k, got)
				}
			}
			w.conn.Close()
		}
		waitBudgetUnused(t, r)
	}
}

// TestLargestClientIsEvicted checks that the largest client is evicted to make room for a smaller request.
func TestLargestClientIsEvicted(t *testing.T) {
	t.Parallel()
	for loops := 1; loops <= 2; loops++ {
		r, _ := newCluster(t, 1, Config{Loops: loops}, "node-memory-limit", "32mb")
		hoarder, w := dialWire(t, r), dialWire(t, r)
		hoarder.send(frameOf("SET", "a", strings.Repeat("x", 30<<20))[:29<<20])
		resptest.WaitFor(t, "the request is buffered", func() bool { return buffered(r) > 29<<20 })
		if got := w.do("SET", "b", strings.Repeat("x", 8<<20)); got != okText {
			t.Errorf("%d loops: the smaller request got %q", loops, got)
		} else if got := hoarder.read(); got != evictedText {
			t.Errorf("%d loops: the hoarder got %q", loops, got)
		}
	}
}

func TestKeySetDropsDuplicates(t *testing.T) {
	keys := cursor.NewKeySet()
	for _, key := range []string{"a", "ab", "", "a", ""} {
		keys.Add(key)
	}
	if got := string(keys.Reply()); got != frameOf("a", "ab", "") {
		t.Errorf("got %q", got)
	}
}
