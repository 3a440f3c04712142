package router

import (
	"strings"
	"testing"

	"codis/raftstore/topology"
	"codis/router/acl"
	"codis/router/internal/scripts"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// relay runs its arguments as a command.
const (
	relay        = "return redis.call(unpack(ARGV))"
	relayLibrary = "#!lua name=lib\nredis.register_function('relay', function(keys, args) return redis.call(unpack(args)) end)"
)

// wantScript checks whether a call of relay is allowed: as a script, as a function and in a transaction.
func (w *wire) wantScript(allowed bool, line string) {
	w.tb.Helper()
	for _, call := range [][]string{{"EVAL", relay}, {"FCALL", "relay"}} {
		call = append(call, strings.Split(line, ",")...)
		got := w.do(call...)
		if (got[0] != '-') != allowed {
			w.tb.Fatalf("%q: got %q", call, got)
		}
		w.wantPart("OK", "MULTI")
		w.wantReply(queuedText, call...)
		w.wantPart("QUEUED", "ECHO e")
		if all := w.do("EXEC"); !strings.HasPrefix(all, "*2\r\n"+got[:1]) || !strings.HasSuffix(all, "\r\ne\r\n") {
			w.tb.Fatalf("%q in a transaction: got %q", call, all)
		}
	}
}

func TestScriptsObeyUserAndSettings(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 7, 0)
	r, servers := newCluster(t, 1, Config{Loops: 1}, "flush-commands", "no")
	changeState(r, func(s *topology.State) {
		s.Users = map[string]string{"app": "on nopass ~app:* %R~ro:* &news +@all -@dangerous -slotsinfo"}
	})
	w, app := dialWire(t, r), dialWire(t, r)
	w.wantPart("lib", "FUNCTION LOAD", relayLibrary)
	app.wantPart("OK", "AUTH app x")
	w.wantScript(true, "1,k,set,k,kept")
	w.wantScript(false, "0,flushall")
	for line, allowed := range map[string]bool{"set,app:1,v": true, "get,ro:1": true, "publish,news,m": true,
		"get,k": false, "set,ro:1,v": false, "publish,other,m": false, "keys,*": false} {
		app.wantScript(allowed, "0,"+line)
		w.wantPart("kept", "GET k") // on the same server connection
	}

	users := resptest.Do(t, servers[0].Client(t), "ACL", "USERS")
	for _, user := range users.Array {
		if strings.HasPrefix(user.Text(), acl.ScriptUserPrefix) {
			servers[0].Do(t, "ACL", "DELUSER", user.Text())
		}
	}
	app.wantScript(false, "0,get,k")

	servers[0].Do(t, "ACL", "SETUSER", "default", "-acl")
	setRules(r, jobsRule) // a new table redefines the users
	app.wantPart("the script was not run", "EVAL", relay, "0", "get", "k")
	w.wantScript(true, "1,k,get,k")
}

func TestScriptKeysDeny(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 7, 0)
	r, _ := newCluster(t, 2, Config{}, "script-keys", "deny")
	setRules(r, jobsRule, topology.Rule{Name: "one", DB: new(1)})
	changeState(r, func(s *topology.State) { s.Users = map[string]string{"app": "on nopass ~q:app* ~app* +@all"} })
	w := dialWire(t, r)
	w.wantPart("lib", "FUNCTION LOAD", relayLibrary)
	for line, allowed := range map[string]bool{"0,time": true, "0,get,a": false, "1,a,get,a": true, "1,a,get,b": false, "1,*,get,b": false,
		"1,x{a},get,{a}y": true, "1,a b\x00[,get,a b\x00[": true, "1,,get,": true, "1,q:a,mget,q:b,{q:c}": true, "1,q:a,mget,q:b,c": false} {
		w.wantScript(allowed, line)
	}
	w.wantPart("script-keys deny", "EVAL", relay, "0", "get", "a")
	w.wantPart("OK", "SELECT 1")
	w.wantScript(true, "0,get,a")
	w.wantPart("OK", "SELECT 0")
	w.wantPart("OK", "AUTH app x")
	for line, allowed := range map[string]bool{"1,q:app1,get,q:app2": true, "1,q:app1,get,q:x": false, "1,q:app1,get,app": false,
		"1,app{t},get,app:{t}": true, "1,app{t},get,{t}": false} {
		w.wantScript(allowed, line)
	}
}

func TestScriptKeysWarn(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 7, 0)
	r, _ := newCluster(t, 2, Config{}, "script-keys", "warn", "colocate", "suggest")
	w := dialWire(t, r)
	w.wantPart("lib", "FUNCTION LOAD", relayLibrary)
	w.wantScript(true, "1,{fine}a,get,{fine}b")
	detected := func(want string, calls ...[]string) {
		t.Helper()
		resptest.WaitFor(t, want, func() bool {
			for _, call := range calls {
				w.do(call...)
			}
			return strings.Contains(suggested(t, r), want)
		})
	}
	detected("ADD dramatiq PREFIX dramatiq", []string{"EVAL", relay, "1", "dramatiq", "llen", "dramatiq:default"})
	detected("script relay accesses undeclared keys f:*", []string{"FCALL", "relay", "1", "f:a", "get", "f:b"})
	detected("ADD db2 DB 2", []string{"MULTI"}, []string{"SELECT", "2"}, []string{"EVAL", relay, "0", "get", "u1"}, []string{"EXEC"})
	if got := suggested(t, r); strings.Contains(got, "fine") || !strings.Contains(got, scripts.SHA([]byte(relay))) {
		t.Errorf("suggested %s", got)
	}
}

// From Redis 7.2, a failed AUTH in a pipeline gets no reply. The later replies must not reach the wrong requests.
func TestFailedLogoutMixesNoReplies(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 7, 0)
	script := string(resp.AppendCommandStrings(nil, "EVAL", "return 'script'", "1", "a"))
	for name, start := range map[string]func(testing.TB, ...string) *resptest.Server{"7.0": resptest.StartRedis, "8.0": resptest.StartNewer} {
		for form, c := range map[string]struct {
			frames  string
			replies []string
		}{
			"script":      {script, []string{"$6\r\nscript\r\n"}},
			"transaction": {"MULTI\r\n" + script + script + "EXEC\r\n", []string{okText, queuedText, queuedText, "*2\r\n$6\r\nscript\r\n$6\r\nscript\r\n"}},
		} {
			t.Run(name+" "+form, func(t *testing.T) {
				t.Parallel()
				server := start(t)
				w := dialWire(t, newRouter(t, Config{Loops: 1}, withSettings(t, newState(t, server.Addr), "flush-commands", "no")))
				w.wantPart("OK", "MSET a a b b")
				w.wantPart("script", "EVAL", "return 'script'", "1", "a")
				server.Do(t, "CONFIG", "SET", "requirepass", "changed")
				w.send(c.frames + "SET a a\r\nGET a\r\nGET b\r\nSTRLEN a\r\n")
				for i, want := range append(c.replies, okText, "$1\r\na\r\n", "$1\r\nb\r\n", ":1\r\n") {
					if got := w.read(); got != want && got[0] != '-' {
						t.Fatalf("reply %d: got %q, want %q or an error", i, got, want)
					}
				}
			})
		}
	}
}
