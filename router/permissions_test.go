package router

import (
	"strings"
	"testing"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

const unrestricted = "on nopass ~* &* +@all"

// newUserNode returns a node with two groups, and a function that replaces the rules of the user u.
func newUserNode(t *testing.T) (r *Router, setUser func(rules string)) {
	t.Helper()
	state := withSettings(t, newState(t, resptest.StartRedis(t).Addr, resptest.StartRedis(t).Addr), "transactions", "split")
	r = newRouterFor(t, Config{}, state, infoAdmin{})
	return r, func(rules string) {
		state = apply(t, state, topology.UserSet{Name: "u", Rules: rules, Was: state.Users["u"]})
		r.SetState(state)
		if err := r.eachLoop(t.Context(), func(*loop) {}); err != nil {
			t.Fatal(err)
		}
	}
}

// TestExecRechecksPermissions covers COMMANDS A2.
func TestExecRechecksPermissions(t *testing.T) {
	resptest.Reference(t) // Redis 8.8 does not recheck keys at EXEC
	t.Parallel()
	r, setUser := newUserNode(t)
	server := resptest.StartRedis(t)
	split := "INCR " + keysOf(r, 1, 1, "a")[0] + ";INCR " + keysOf(r, 2, 1, "b")[0]
	for _, tt := range []struct{ queued, change, then string }{
		{"SET a 1;INCR a", "-set", "EXEC;GET a"},
		{"INCR a;GET a", "resetkeys %R~a", "EXEC"},
		{"PUBLISH c x;PING", "resetchannels", "EXEC"},
		{"SELECT 1;INCR a;SELECT 2;INCR a", "-select +select|1", "EXEC;GET a"},
		{split, "resetkeys ~a*", "EXEC"},
		{split, "-get", "EXEC"},
		{"INCR a", "-exec", "EXEC;GET a"},
		{"INCR a", "-discard", "DISCARD;EXEC;GET a"},
	} {
		node, plain := dialWire(t, r), dialAddr(t, server.Addr)
		run := func(rules, lines string) {
			setUser(rules)
			server.Do(t, strings.Fields("ACL SETUSER u reset "+rules)...)
			for line := range strings.SplitSeq(lines, ";") {
				args := strings.Fields(line)
				node.wantReply(strings.ReplaceAll(plain.do(args...), "this user", "User u"), args...)
			}
		}
		run(unrestricted, "AUTH u x;MULTI;"+tt.queued)
		run(unrestricted+" "+tt.change, tt.then)
	}
}

// TestBlockedClientLosesPermission covers COMMANDS A3.
func TestBlockedClientLosesPermission(t *testing.T) {
	t.Parallel()
	r, setUser := newUserNode(t)
	setUser(unrestricted)
	revoked, kept, other := dialWire(t, r), dialWire(t, r), dialWire(t, r)
	for key, w := range map[string]*wire{"a": revoked, "b": kept} {
		w.wantReply(okText, "AUTH", "u", "x")
		w.send("BLPOP " + key + " 0\r\nLPOP " + key + "\r\n")
	}
	resptest.WaitFor(t, "both block", func() bool { return strings.Contains(other.do("INFO", "clients"), "blocked_clients:2") })
	setUser("on nopass ~b +@all")
	for range 2 {
		if got := revoked.read(); !strings.HasPrefix(got, "-NOPERM") {
			t.Errorf("the revoked client got %q", got)
		}
	}
	other.wantReply(":1\r\n", "RPUSH", "b", "x")
	if got := kept.read(); got != "*2\r\n$1\r\nb\r\n$1\r\nx\r\n" {
		t.Errorf("the other client got %q", got)
	}
	revoked.wantReply("$0\r\n\r\n", "INFO", "codis") // a restricted user without a role sees no topology
}
