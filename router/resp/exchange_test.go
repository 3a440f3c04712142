package resp_test

import (
	"errors"
	"strings"
	"testing"

	"codis/router/resp"
	"codis/router/resp/resptest"
)

// TestExchange checks partial requests, that later reads leave earlier replies intact, and that a surplus reply is fatal.
func TestExchange(t *testing.T) {
	t.Parallel()
	c := resptest.StartRedis(t).Client(t)
	var got [][]byte
	var want []string
	for i, size := range []int{0, 505, 512, 70_000, 3, 5 << 20, 1} {
		value := strings.Repeat(string(rune('a'+i)), size)
		request := resp.AppendCommandStrings(nil, "ECHO", value)
		half := len(request) / 2
		if _, err := c.Exchange(t.Context(), request[:half], 0); err != nil {
			t.Fatal(err)
		}
		replies, err := c.Exchange(t.Context(), append(request[half:], request...), 2)
		if err != nil {
			t.Fatal(err)
		}
		reply := string(resp.AppendBulkString(nil, value))
		got, want = append(got, replies...), append(want, reply, reply)
	}
	for i := range want {
		if string(got[i]) != want[i] {
			t.Errorf("reply %d: got %.30q, want %.30q", i, got[i], want[i])
		}
	}
	if _, err := c.Exchange(t.Context(), resp.AppendCommandStrings(nil, "SUBSCRIBE", "a", "b"), 1); !errors.Is(err, resp.ErrUnread) {
		t.Errorf("surplus reply: got %v", err)
	}
	if _, err := c.Do(t.Context(), "PING"); !errors.Is(err, resp.ErrClosed) {
		t.Errorf("after a surplus reply: got %v", err)
	}
}
