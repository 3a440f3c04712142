package router

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"codis/raftstore/topology"
	"codis/router/affinity"
	"codis/router/internal/scripts"
	"codis/router/resp/resptest"
)

// unprovable starts a script that must run in a wrapper.
const unprovable = "if false then redis.call('get', ('k'):upper()) end "

func TestSampledScriptRepliesLikeRedis(t *testing.T) { testWrappedScripts(t, 1) }

func TestCheckedScriptRepliesLikeRedis(t *testing.T) {
	resptest.Long(t)
	testWrappedScripts(t, 2)
}

func testWrappedScripts(t *testing.T, groups int) {
	t.Parallel()
	resptest.Needs(t, 7, 0)
	r, _ := newCluster(t, groups, Config{})
	routed, plain := dialWire(t, r), dialAddr(t, resptest.StartRedis(t).Addr)
	same := func(args ...string) {
		t.Helper()
		if got, want := routed.do(args...), plain.do(args...); got != want {
			t.Errorf("%.200q: got %.300q, want %.300q", args, got, want)
		}
	}
	same("SET", "k", "text")
	for _, protocol := range []string{"2", "3"} {
		routed.do("HELLO", protocol)
		plain.do("HELLO", protocol)
		for _, script := range []string{
			"", "return nil", "return false", "return true", "return 3.7", "return {1, {2, 'x'}, nil, 4}", "return {ok='fine'}", "return {err='MY error'}",
			"return {#KEYS, #ARGV, ...}", "return ARGV -- comment", "return 1, 2", "redis.setresp(3) return {map={a=false}}", "return string.rep('x', 5e6)",
			"return redis.call('incr', KEYS[1])", "local a = 1\nredis.call('incr', KEYS[1])\nreturn a", "\n\nreturn redis.call('incr', KEYS[1])\n",
			"local function f()\nredis.call('nosuch')\nend\nf()", "return redis.pcall('incr', KEYS[1])", "return {pcall(redis.call, 'incr', KEYS[1])}",
			"redis.call()", "redis.call('get', {})", "redis.call('get', KEYS[1]) redis.call('get')", "redis.call('mset', 1, nil, 2)", "redis.call('sort', nil, 1)",
			"\nerror('mine')", "error({err='MY error'})", "\nreturn missing", "x = 1", "return script", "\nlocal t\nreturn t.x", "return (", "end x = function()",
			"return redis.sha1hex('')", "return server.call('get', KEYS[1])", "#!lua flags=no-writes\nredis.call('set', KEYS[1], 1)", "#!lua\nreturn 1",
		} {
			if shebang, body, ok := strings.Cut(script, "\n"); ok && strings.HasPrefix(script, "#!") {
				script = shebang + "\n" + unprovable + body
			} else if script != "" {
				script = unprovable + script
			}
			if protocol == "3" { // a long script soon gets a cached wrapper
				script += " -- " + strings.Repeat("x", minCachedBytes)
			}
			sha := scripts.SHA([]byte(script))
			same("EVAL", script, "1", "k", "a")
			same("SCRIPT", "EXISTS", sha)
			same("EVALSHA", sha, "1", "k")
			same("MULTI")
			same("EVAL_RO", script, "1", "k", "a", "b")
			same("EXEC")
		}
	}
	if got := suggested(t, r); strings.Contains(got, "could not be checked") {
		t.Errorf("suggested %s", got)
	}
}

func TestOneScriptCallIsEnoughToDetect(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 1, Config{}, "script-keys", "warn")
	setRules(r, jobsRule)
	w := dialWire(t, r)
	for _, c := range []struct{ key, script, arg, want string }{
		{"big:a", "redis.call('set', 'big:b', ARGV[1])", strings.Repeat("x", 400<<10), "PREFIX big:"},
		{"huge:a", "redis.call('mset', 'huge:b', ARGV[1])", strings.Repeat("x", 3<<20), "PREFIX huge:"},
		{"late:a", "for i = 1, 2e4 do redis.call('incr', KEYS[1]) end redis.pcall('GET', 'late:b')", "", "PREFIX late:"},
		{"fails:a", "local call = redis.call call('del', KEYS[1], 'fails:b') error('x')", "", "PREFIX fails:"},
		{"many:a", "for i = 1, 5000 do redis.call('get', 'many:' .. i) end", "", "PREFIX many:"},
		{"alias:a", "redis['ca' .. 'll']('del', KEYS[1], 'alias:b')", "", "PREFIX alias:"},
		{"arg:a", "redis.call('get', KEYS[1]) redis.call(ARGV[1], KEYS[1], 'arg:b')", "del", "PREFIX arg:"},
		{"z:a", "redis.call('zunionstore', KEYS[1], 1, 'z:b')", "", "PREFIX z:"},
		{"list:a", "redis.call('keys', 'list:*')", "", "PREFIX list:"},
		{"db:a", "redis.call('select', 3) redis.call('get', 'db:b')", "", "PREFIX db:"},
		{"{t}a", "for i = 1, 5000 do redis.call('get', '{t}' .. i) end", "", "[]"},
		{"q:a", "for i = 1, 5000 do redis.call('get', 'q:' .. i) end", "", "[]"},
		{"long:" + strings.Repeat("k", 2000), "redis.call('get', KEYS[1]) redis.call('publish', 'c', 'm')", "", "[]"},
		{"s", "for i = 1, 2000 do redis.call('xread', 'count', i, 'streams', KEYS[1]:lower(), 0) end", "", "[]"},
		{"s", unprovable, strings.Repeat("x", maxWrappedBytes), "could not be checked"},
	} {
		r.ForgetAffinities(t.Context())
		w.do("EVAL", c.script, "1", c.key, c.arg)
		got := fmt.Sprint(affinity.Suggest(&topology.State{Rules: []topology.Rule{jobsRule}}, r.Affinities(t.Context())))
		if !strings.Contains(got, c.want) {
			t.Errorf("%s: suggested %s, want %s", c.script, got, c.want)
		}
	}
}

func TestIDInBracesIsDetected(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 1, Config{})
	setRules(r, jobsRule)
	w := dialWire(t, r)
	for _, id := range append(slices.Repeat([]string{"17"}, 2*firstSamples), "{3f2a}") {
		w.wantPart(":", "EVAL", "return redis.call('incr', 'q:mail:' .. ARGV[1])", "1", "q:mail:wait", id)
	}
	if got := suggested(t, r); !strings.Contains(got, "ADD db0 DB 0") {
		t.Errorf("suggested %s", got)
	}
}

func TestSampleNeedsNoOtherPermission(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 7, 0)
	r, _ := newCluster(t, 1, Config{}, "script-keys", "warn")
	changeState(r, func(s *topology.State) { s.Users = map[string]string{"app": "on nopass ~app:* +evalsha +incr"} })
	w, sha := dialWire(t, r), scripts.SHA([]byte(relay))
	w.wantPart(sha, "SCRIPT LOAD", relay)
	w.wantPart("OK", "AUTH app x")
	w.wantReply(":1\r\n", "EVALSHA", sha, "1", "app:a", "incr", "app:b")
	if got := suggested(t, r); !strings.Contains(got, "PREFIX app:") {
		t.Errorf("suggested %s", got)
	}
}

// A function cannot be wrapped, so it is rehearsed, which ends early for a heavy one.
func TestFunctionIsReportedUnlessItIsChecked(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 7, 0)
	r, _ := newCluster(t, 1, Config{}, "script-keys", "warn")
	w := dialWire(t, r)
	w.wantPart("lib", "FUNCTION LOAD", "#!lua name=lib\nredis.register_function('f', function(keys, args) for i = 1, args[1] do redis.call('incr', keys[1]:lower()) end end)")
	w.wantPart("not found", "FCALL missing 1 k")
	w.wantPart("$-1", "FCALL f 1 k 5000")
	if got := suggested(t, r); !strings.HasPrefix(got, "[script f has run") {
		t.Errorf("suggested %s", got)
	}
	w.wantPart("$-1", "FCALL f 1 k 2")
	w.wantReply(bulk("5002"), "GET", "k")
	if got := r.Affinities(t.Context()); len(got) > 0 {
		t.Errorf("recorded %v", got)
	}
}

func TestScriptWriteInvalidatesHotKeys(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 7, 0)
	r, _ := newCluster(t, 1, Config{}, hotSettings...)
	w := dialWire(t, r)
	w.wantPart("lib", "FUNCTION LOAD", relayLibrary)
	w.wantPart("OK", "SET app:hot 0")
	for i, call := range []string{`EVAL "` + relay + `" 1 app:other %s`, `EVAL "` + relay + `" 0 %s`, "FCALL relay 1 app:other %s", "MULTI\r\nFCALL relay 0 %s\r\nEXEC"} {
		untilCached(t, r, w, "GET", "app:hot")
		lines := fmt.Sprintf(call, fmt.Sprint("SET app:hot ", i+1)) + "\r\n"
		w.send(lines + "GET app:hot\r\n")
		for range strings.Count(lines, "\n") {
			w.read()
		}
		if got := w.read(); got != bulk(strconv.Itoa(i+1)) {
			t.Errorf("after %q: got %q", lines, got)
		}
	}
}

func TestConfinedScriptIsSentUnchanged(t *testing.T) {
	t.Parallel()
	r, servers := newCluster(t, 1, Config{})
	dialWire(t, r).wantPart(":0", "EVAL", `if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call("del", KEYS[1]) end return 0`, "1", "lock", "me")
	if stats := servers[0].Do(t, "INFO", "commandstats"); !strings.Contains(stats, "cmdstat_eval:calls=1,") {
		t.Errorf("the script was sampled:\n%s", stats)
	}
}

func TestSelectOutOfADatabaseRuleIsDetected(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 1, Config{}, "script-keys", "warn")
	rule := topology.Rule{Name: "six", DB: new(6), Slot: 5}
	setRules(r, rule)
	w := dialWire(t, r)
	w.do("SELECT", "6")
	for _, c := range []struct{ script, want string }{
		{"return redis.call('set', 'other', 1)", "[]"},
		{"redis.call('SELECT', 7) return redis.call('set', KEYS[1], 1)", "across databases"},
	} {
		w.do("EVAL", c.script, "1", "k:0")
		if got := fmt.Sprint(affinity.Suggest(&topology.State{Rules: []topology.Rule{rule}}, r.Affinities(t.Context()))); !strings.Contains(got, c.want) {
			t.Errorf("%s: suggested %s, want %s", c.script, got, c.want)
		}
	}
}
