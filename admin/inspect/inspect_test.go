package inspect

import (
	"fmt"
	"strings"
	"testing"

	"codis/migrate/fence"
	"codis/raftstore/topology"
	"codis/router/acl"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// newState starts a server, runs the commands on it, and returns a topology in which it owns all slots.
func newState(t *testing.T, commands ...string) func() *topology.State {
	t.Helper()
	addr := resptest.StartRedis(t).Addr
	client := resptest.Connect(t, resp.ClientOptions{Addr: addr})
	defer client.Close()
	for _, line := range commands {
		resptest.Do(t, client, strings.Split(line, " ")...)
	}
	s := &topology.State{Groups: map[int]topology.Group{1: {ID: 1, Master: addr}}}
	for slot := range s.Slots {
		s.Slots[slot].Group = 1
	}
	return func() *topology.State { return s }
}

func TestRead(t *testing.T) {
	t.Parallel()
	state := newState(t, "SET s é", "SET empty ", "SET \xff \x00", "RPUSH l a  b", "SADD set a", "HSET h f v", "ZADD z 2 a", "XADD x 1-1 f v", "SELECT 1", "SET s one")
	for _, tc := range []struct {
		request     Request
		rules, want string
	}{
		{Request{Key: "s"}, "", "string [[é]] []"},
		{Request{Key: "s", DB: 1}, "", "string [[one]] []"},
		{Request{Key: "empty"}, "", "string [[]] []"},
		{Request{Key: `\xff`, Escaped: true}, "", `string [["\x00"]] []`},
		{Request{Key: `\xff`}, "", "none [] []"},
		{Request{Key: "l"}, "", "list [[a] [] [b]] []"},
		{Request{Key: "set"}, "", "set [[a]] []"},
		{Request{Key: "h"}, "", "hash [[f v]] []"},
		{Request{Key: "z"}, "", "zset [[a 2]] []"},
		{Request{Key: "x"}, "", "stream [[1-1 f v]] []"},
		{Request{Key: `\x`, Escaped: true}, "", "BADARG"},
		{Request{Key: "s", DB: -1}, "", "BADARG"},
		{Request{Key: fence.Prefix + "s"}, "", "reserved"},
		{Request{Key: "s"}, "resetkeys ~other role:admin", "NOPERM"},
		{Request{Key: "s"}, "-@all", "NOPERM"},
		{Request{Key: "s", DB: 1}, "-select +select|0", "NOPERM"},
		{Request{Key: "s"}, "resetkeys %R~s", "string [[é]] []"},
		{Request{Key: "s"}, "-memory", "string [[é]] [user ann may not run MEMORY USAGE]"},
		{Request{Key: "h"}, "resetkeys %W~h", "hash [] [user ann may not"},
		{Request{Key: "h"}, "-hscan", "hash [] [user ann may not run HSCAN]"},
	} {
		user, err := acl.Change("ann", "on ~* +@all", strings.Fields(tc.rules))
		if err != nil {
			t.Fatal(err)
		}
		key, err := Read(t.Context(), state, user, tc.request)
		if got := fmt.Sprintln(key.Type, key.Preview, key.Notes, err); !strings.Contains(got, tc.want) || key.Truncated {
			t.Errorf("%+v with %q: got %s (truncated %v), want %s", tc.request, tc.rules, got, key.Truncated, tc.want)
		}
	}
}

func TestPreviewIsBounded(t *testing.T) {
	t.Parallel()
	huge, many := strings.Repeat("€", 1<<20), ""
	for i := range 2000 {
		many += fmt.Sprint(" €", i)
	}
	commands := []string{"SET a " + huge, "RPUSH b " + huge + many, "HSET c f " + huge, "SADD d " + huge, "ZADD e 1 " + huge, "XADD f * f " + huge,
		"RPUSH g" + many, "HSET h" + many, "SADD i" + many, "XADD j *" + strings.Repeat(many, 10)}
	state := newState(t, commands...)
	for _, name := range "abcdefghij" {
		key, err := Read(t.Context(), state, nil, Request{Key: string(name)})
		text := fmt.Sprint(key.Preview)
		if err != nil || !key.Truncated || len(key.Preview) > maxRows || len(text) > maxReply || !strings.Contains(text, "€") || strings.Contains(text, `\x`) {
			t.Errorf("key %c: %d rows, %d bytes, truncated %v, error %v: %.60s", name, len(key.Preview), len(text), key.Truncated, err, text)
		}
	}
}
