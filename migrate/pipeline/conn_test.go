package pipeline

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"codis/router/resp"
	"codis/router/resp/resptest"
)

func dial(tb testing.TB, s *resptest.Server, timeout time.Duration) *Conn {
	tb.Helper()
	c, err := Dial(tb.Context(), resp.ClientOptions{Addr: s.Addr, Timeout: timeout})
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(c.Close)
	return c
}

func TestRepliesAreForwardedUnchanged(t *testing.T) {
	t.Parallel()
	from, to := dial(t, resptest.StartRedis(t), resptest.Patience), dial(t, resptest.StartRedis(t), resptest.Patience)
	names := []string{"", "a\r\nb", "\x00\xff", strings.Repeat("long", 100), "$-1\r\n"}
	for i, name := range names {
		from.AddKey("SET", []byte(name), strings.Repeat(name, 1+i*2000))
	}
	if _, err := from.Do(t.Context()); err != nil {
		t.Fatal(err)
	}
	copied := map[string]bool{}
	for cursor := "0"; cursor != "" && !t.Failed(); {
		from.Add("SCAN", cursor, "COUNT", "2")
		replies, err := from.Do(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		var bulks [][]byte
		if cursor, bulks, err = Page(replies[0]); err != nil {
			t.Fatal(err)
		}
		if cursor == "0" {
			cursor = ""
		}
		for _, bulk := range bulks {
			from.Begin("GET", 2)
			from.Raw(bulk)
		}
		if replies, err = from.Do(t.Context()); err != nil || len(replies) != len(bulks) {
			t.Fatalf("%d replies to %d requests, %v", len(replies), len(bulks), err)
		}
		for i, bulk := range bulks {
			copied[string(Text(bulk))] = true
			to.Begin("SET", 3)
			to.Raw(bulk)
			to.Raw(replies[i])
		}
		if _, err := to.Do(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	for i, name := range names {
		if r, err := to.One(t.Context(), "GET", name); err != nil || r.Text() != strings.Repeat(name, 1+i*2000) || !copied[name] {
			t.Errorf("%.20q is %.20q, %v", name, r.Text(), err)
		}
	}
}

// TestDoMarked checks that a missing marker is reported, and that each error reply belongs to its own request.
func TestDoMarked(t *testing.T) {
	t.Parallel()
	s := resptest.StartRedis(t)
	c := dial(t, s, resptest.Patience)
	write := func() ([][]byte, error) {
		c.Add("SET", "a", "1")
		c.Cut()
		c.Add("LPUSH", "a", "x")
		c.Add("SET", "b", "2")
		return c.DoMarked(t.Context(), "mark")
	}
	if _, err := write(); !errors.Is(err, ErrUnmarked) {
		t.Errorf("without a mark: %v", err)
	}
	if r, err := c.One(t.Context(), "SET", "mark", "1"); err != nil {
		t.Fatal(r, err)
	}
	replies, err := write()
	if got := fmt.Sprintf("%.11q", replies); err != nil || got != `["+OK\r\n" "-WRONGTYPE " "+OK\r\n"]` {
		t.Errorf("got %s, %v", got, err)
	}
	if replies, err := c.DoMarked(t.Context(), "mark"); replies != nil || err != nil {
		t.Errorf("nothing to do: %q, %v", replies, err)
	}
	// A command that the server refuses to queue aborts the transaction.
	c.Add("SET", "a", "3")
	c.Add("NOSUCH")
	if _, err := c.DoMarked(t.Context(), "mark"); err == nil || !strings.Contains(err.Error(), "NOSUCH") {
		t.Errorf("got %v", err)
	}
	if r, err := c.One(t.Context(), "GET", "a"); err != nil || r.Text() != "1" {
		t.Errorf("a is %q, %v", r.Text(), err)
	}
}

// TestHungServerFailsTheConnection checks both the timeout and cancellation, and that a late reply is never returned for another
// request.
func TestHungServerFailsTheConnection(t *testing.T) {
	t.Parallel()
	s := resptest.StartRedis(t)
	shortTimeout, longTimeout := dial(t, s, 50*time.Millisecond), dial(t, s, time.Hour)
	s.Pause(t)
	if _, err := shortTimeout.One(t.Context(), "PING"); err == nil || !strings.Contains(err.Error(), s.Addr) {
		t.Errorf("got %v", err)
	}
	stopped := errors.New("stopped")
	ctx, cancel := context.WithCancelCause(t.Context())
	time.AfterFunc(10*time.Millisecond, func() { cancel(stopped) })
	if _, err := longTimeout.One(ctx, "PING"); !errors.Is(err, stopped) {
		t.Errorf("got %v", err)
	}
	s.Continue(t)
	for _, c := range []*Conn{shortTimeout, longTimeout} {
		if r, err := c.One(t.Context(), "ECHO", "mine"); err == nil {
			t.Errorf("a failed connection returned %q", r.Text())
		}
	}
}

// FuzzWalker checks that any reply is either parsed correctly or rejected.
func FuzzWalker(f *testing.F) {
	for _, reply := range []string{"*2\r\n$1\r\n0\r\n*2\r\n$1\r\na\r\n$0\r\n\r\n", "*2\r\n$1\r\n0\r\n*1\r\n$-1\r\n", "*2\r\n$1\r\n0\r\n*-1\r\n",
		"-ERR x\r\n", "$3\r\nab\r\n", "$99999999999\r\n", "*2\r\n_\r\n*9\r\n", ""} {
		f.Add([]byte(reply))
	}
	f.Fuzz(func(t *testing.T, reply []byte) {
		var scan resp.ReplyScanner
		if n, err := scan.Next(reply); err != nil || n != len(reply) {
			return // Do returns only complete replies
		}
		if _, bulks, err := Page(reply); err == nil {
			for _, bulk := range bulks {
				if bulk != nil && string(resp.AppendBulk(nil, Text(bulk))) != string(bulk) {
					t.Errorf("%q has the text %q", bulk, Text(bulk))
				}
			}
		}
		w := Walker{reply}
		if _, err := w.Integer(); err == nil && len(w.Rest) > 0 {
			t.Errorf("%q is left of a number", w.Rest)
		}
	})
}

func TestKeepAliveSparesAPartialRequest(t *testing.T) {
	t.Parallel()
	s := resptest.StartRedis(t)
	c := dial(t, s, resptest.Patience)
	c.Begin("ECHO", 2)
	c.Raw([]byte("$2\r\na"))
	if err := c.Send(t.Context()); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	c.KeepAlive(ctx)
	c.Raw([]byte("b\r\n"))
	if replies, err := c.Do(t.Context()); err != nil || string(replies[0]) != "$2\r\nab\r\n" {
		t.Errorf("got %q, %v", replies, err)
	}
}
