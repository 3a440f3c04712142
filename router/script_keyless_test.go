package router

import (
	"slices"
	"strings"
	"testing"

	"codis/router/resp"
	"codis/router/resp/resptest"
)

// keylessCommands returns the commands of a COMMAND reply that a script may call, and that have no keys.
func keylessCommands(all []resp.Reply) (found []resp.Reply) {
	for _, c := range all {
		switch name := c.Array[0].Text(); {
		case len(c.Array[9].Array) > 0:
			found = append(found, keylessCommands(c.Array[9].Array)...)
		case len(c.Array[8].Array) == 0 && !slices.Contains(c.Array[2].Strings(), "noscript") && !strings.HasSuffix(name, "|help"):
			found = append(found, c)
		}
	}
	return found
}

func TestKeylessCommandsInScriptsMatchRedisOrFail(t *testing.T) {
	resptest.EveryServer(t)
	c := newRelayed(t)
	resptest.Needs(t, 7, 0)
	// The replies of these vary between two plain servers too. INFO and PUBLISH are the documented exceptions.
	varies := []string{"time", "lolwut", "randomkey", "command|docs", "command|info", "command|list", "info", "publish", "pfselftest"}
	for _, addr := range []string{c.r.Addr(), c.r.Addr(), c.plain.conn.RemoteAddr().String(), c.plain.conn.RemoteAddr().String()} {
		dialAddr(t, addr).do("SUBSCRIBE", "0")
		dialAddr(t, addr).do("SSUBSCRIBE", "0")
		dialAddr(t, addr).do("PSUBSCRIBE", "p*")
	}
	c.plain.do("CONFIG", "SET", "slowlog-log-slower-than", "0")
	for _, command := range keylessCommands(resptest.Parse(t, c.plain.do("COMMAND")).Array) {
		name := command.Array[0].Text()
		args := strings.Split(name, "|")
		for arity := max(command.Array[1].Int, -command.Array[1].Int); len(args) < int(arity) || len(args) == 2 && strings.HasSuffix(name, "numsub"); {
			args = append(args, "0")
		}
		literal := "return redis.call('" + strings.Join(args, "','") + "')"
		for _, call := range [][]string{{"EVAL", literal, "1", "k"}, append([]string{"EVAL", "return redis.call(unpack(ARGV))", "1", "k"}, args...)} {
			c.same("MSET", resptest.Tag(0), "1", resptest.Tag(500), "1", resptest.Tag(1000), "1")
			got, want := c.routed.do(call...), c.plain.do(call...)
			if name == "scan" {
				got, want = got[:len("*2 $1 0 *3")+3], want[:len("*2 $1 0 *3")+3]
			}
			if got[0] != '-' && !slices.Contains(varies, name) && (got != want || name == "lastsave") {
				t.Errorf("%q: got %.100q, want %.100q or an error", call, got, want)
			}
		}
	}
	c.routed.wantPart("only one server", "EVAL", "return redis.call('lastsave')", "0")
	c.routed.wantPart(":", "EVAL", "return redis.call('memory', 'usage', KEYS[1])", "1", resptest.Tag(0))
	c.routed.do("FUNCTION", "LOAD", libraryOf("f", keepsState+"return redis.call('pubsub', 'numsub', '0')"))
	c.routed.wantPrefix("-", "FCALL", "f", "1", "k")
}

func TestScriptCannotCountSubscribersOfOneGroup(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 1, Config{Loops: 1})
	w := dialWire(t, r)
	for range 3 {
		w.wantPart("only one server", "EVAL", "return redis.call('pubsub', 'numsub', 'c')", "0")
		w.wantPrefix(":", "EVAL", "return redis.call('lastsave')", "0")
	}
}
