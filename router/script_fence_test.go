package router

import (
	"fmt"
	"strings"
	"testing"

	"codis/raftstore/topology"
	"codis/router/internal/scripts"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

func TestStoppedScriptExplainsItself(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	resptest.Needs(t, 7, 0)
	r, _ := newCluster(t, 2, Config{Loops: 1}, "colocate", "suggest", "transactions", "one-slot")
	w := dialWire(t, r)
	const limiter = "if redis.call('incr', KEYS[1]) > 50 then redis.call('set', 'ban:' .. ARGV[1], 1) return 0 end return 1"
	for range 50 {
		w.wantReply(":1\r\n", "EVAL", limiter, "1", "rate:7", "7")
	}
	got := w.do("EVAL", limiter, "1", "rate:7", "7")
	for _, part := range []string{"-CROSSSLOT", `undeclared key "ban:7"`, "run CODIS.COLOCATE ADD ban PREFIX ban: PREFIX rate:", unwrittenText} {
		if !strings.Contains(got, part) {
			t.Errorf("%q lacks %q", got, part)
		}
	}
	w.wantReply(bulk("50"), "GET", "rate:7")
	w.wantPart("CROSSSLOT the script runs FLUSHALL", "EVAL", "redis.call('flushall')", "1", "k")
	w.wantPart("-CROSSSLOT the script uses the keys that start with \"page:\"", "EVAL", "return redis.call('scan', 0, 'match', 'page:*')", "0")

	// A script without keys runs where its first key is.
	for i := range 20 {
		w.wantPart("OK", fmt.Sprint("SET health", i, " fine"))
		w.wantReply(bulk("fine"), "EVAL", "return redis.call('get', ARGV[1])", "0", fmt.Sprint("health", i))
	}
	for _, server := range []string{"SCRIPT FLUSH", "PING"} { // the fence is loaded again
		w.do(strings.Fields(server)...)
		w.wantPart("$40", "SCRIPT LOAD", limiter)
		w.wantReply(":1\r\n", "EVALSHA", scripts.SHA([]byte(limiter)), "1", "rate:8", "8")
	}
}

func TestPcallHidesNoDenial(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 7, 0)
	r, _ := newCluster(t, 2, Config{Loops: 1}, "colocate", "suggest")
	w := dialWire(t, r)
	// No rehearsal reaches the branch, because it depends on the call's own write.
	const body = "if redis.call('append', KEYS[1], ARGV[1]) == #'far' then %s end redis.call('del', KEYS[1]) return 1"
	caught := fmt.Sprintf(body, "redis.pcall('set', 'ban', 1)")
	w.wantPart("plain", "FUNCTION LOAD", libraryOf("plain", caught))
	w.wantPart("stateful", "FUNCTION LOAD", libraryOf("stateful", keepsState+caught))
	key := "k"
	for _, protocol := range []string{"2", "3"} {
		w.do("HELLO", protocol)
		for _, call := range [][]string{{"FCALL", "plain"}, {"FCALL", "stateful"}, {"EVAL", fmt.Sprintf(body, "repeat until pcall(_G.redis.call, 'keys', 'b*')")}} {
			for range 3 {
				key += "k"
				w.wantReply(":1\r\n", call[0], call[1], "1", key, "near")
				if got := w.do(call[0], call[1], "1", key, "far"); !strings.HasPrefix(got, "-CROSSSLOT") || !strings.Contains(got, "writes remain") {
					t.Fatalf("%.20s: got %q", call[1], got)
				}
				w.do("DEL", key)
				w.wantPart("this call was not run", call[0], call[1], "1", key, "far")
				w.wantReply(":0\r\n", "EXISTS", key)
				key += "k"
				w.do("MULTI")
				w.do(call[0], call[1], "1", key, "far")
				w.do(call[0], call[1], "1", key, "near")
				if got := w.do("EXEC"); !strings.HasPrefix(got, "*2\r\n-CROSSSLOT") || !strings.HasSuffix(got, "\r\n:1\r\n") {
					t.Fatalf("%.20s in a transaction: got %q", call[1], got)
				}
			}
		}
	}
	w.wantPart("OK", "SET far:1 one")
	w.wantReply(bulk("one"), "EVAL", "local ok, r = pcall(_G.redis.call, 'get', ARGV[1]) return ok and r or 'miss'", "0", "far:1")
}

// keepsState starts the body of a function that cannot run as a script.
const keepsState = "calls = calls + 1 "

// libraryOf returns a library with one function of the same name.
func libraryOf(name, body string) string {
	return fmt.Sprintf("#!lua name=%s\nlocal calls = 0\nredis.register_function('%[1]s', function(KEYS, ARGV) %s\nend)", name, body)
}

// checked is a router that checks scripts, with a rule for the prefix q:, and a plain server.
type checked struct {
	pair
	r       *Router
	servers []*resptest.Server
}

func newChecked(t *testing.T) *checked {
	resptest.EveryServer(t)
	t.Parallel()
	resptest.Needs(t, 7, 0)
	r, servers := newCluster(t, 2, Config{Loops: 1})
	setRules(r, jobsRule)
	return &checked{pair{t, dialWire(t, r), dialAddr(t, resptest.StartRedis(t).Addr)}, r, servers}
}

// stat returns the sum of an INFO field over the servers, or that of a command's calls.
func (c *checked) stat(t *testing.T, field string) (sum int) {
	for _, server := range c.servers {
		var n int
		_, _ = fmt.Sscanf(strings.TrimPrefix(resp.ParseInfo(server.Do(t, "INFO", "everything"))[field], "calls="), "%d", &n)
		sum += n
	}
	return sum
}

func TestProvenCallsAreForwardedUnchanged(t *testing.T) {
	c := newChecked(t)
	for i, body := range []string{
		"local key = KEYS[1] if redis.call('incr', key) == 1 then redis.call('expire', key, 100) end -- load the workers",
		"for i = 1, 30 do redis.call('hset', KEYS[1] .. ':' .. i, 'f', ARGV[1]) end",
		"while true do local ok, job = pcall(redis.call, 'lpop', KEYS[1] .. 'list') if not job then return end end",
	} {
		name := fmt.Sprint("f", i)
		c.same("FUNCTION", "LOAD", libraryOf(name, keepsState+body))
		c.same("RPUSH", "{k}list", "a", "b")
		c.same("EVAL", body, "1", "{k}", "v")
		c.same("FCALL", name, "1", "{k}", "v")
	}
	for field, want := range map[string]int{"cmdstat_eval": 3, "cmdstat_fcall": 3, "cmdstat_eval_ro": 0, "cmdstat_auth": 0, "number_of_cached_scripts": 3} {
		if got := c.stat(t, field); got != want {
			t.Errorf("%s is %d, want %d", field, got, want)
		}
	}
}

func TestRehearsalsAreBoundedAndStop(t *testing.T) {
	c := newChecked(t)
	const move = "local due = redis.call('zrangebyscore', KEYS[1], 0, 9) if #due == 0 then return true end redis.call('zrem', KEYS[1], due[1]) redis.call('rpush', 'q:' .. due[1], 1)"
	for _, loop := range []string{"repeat until step()", "repeat until select(2, pcall(step)) == true", "repeat until select(2, xpcall(step, type)) == true",
		"repeat until select(2, coroutine.resume(coroutine.create(step))) == true", "repeat until select(2, _G.pcall(step)) == true"} {
		before := c.stat(t, "cmdstat_eval_ro") + c.stat(t, "cmdstat_evalsha_ro")
		for range 20 {
			c.same("ZADD", "q:due", "1", "a", "2", "b")
			c.same("EVAL", "local function step() "+move+" end "+loop, "1", "q:due")
		}
		c.same("LLEN", "q:a")
		if n := c.stat(t, "cmdstat_eval_ro") + c.stat(t, "cmdstat_evalsha_ro") - before; n != firstRehearsals/costlyRehearsal {
			t.Errorf("%s: %d rehearsals", loop, n)
		}
	}
}

func TestRehearsalHasTheCallersPermissions(t *testing.T) {
	c := newChecked(t)
	changeState(c.r, func(s *topology.State) { s.Users = map[string]string{"shop": "on nopass ~shop:* +get +eval +fcall"} })
	const body = "return redis.call('get', 'shop:' .. redis.call('get', 'billing:current'))"
	c.same("FUNCTION", "LOAD", libraryOf("f", body))
	c.same("SET", "billing:current", "secret")
	c.routed.wantPart("OK", "AUTH shop x")
	for _, call := range [][]string{{"EVAL", body, "0"}, {"EVAL", body, "1", "shop:1"}, {"FCALL", "f", "0"}, {"FCALL", "f", "1", "shop:1"}} {
		if got := c.routed.do(call...); !isKeyDenial([]byte(got)) || strings.Contains(got, "secret") {
			t.Errorf("%q: got %q", call, got)
		}
	}
	if got := c.r.Affinities(t.Context()); len(got) > 0 {
		t.Errorf("recorded %v", got)
	}
}

func TestScriptListsAllKeysOrFails(t *testing.T) {
	c := newChecked(t)
	// Otherwise these reads would run across groups.
	changeState(c.r, func(s *topology.State) { s.Settings = withSettings(t, s, "transactions", "one-slot").Settings })
	const keys, scan = "return #redis.call('keys', ARGV[1])", "return #redis.call('scan', 0, 'count', 1000, 'match', ARGV[1])[2]"
	c.same("FUNCTION", "LOAD", libraryOf("f", keepsState+keys))
	c.same("MSET", "q:1:a", "1", "q:2:a", "1")
	for _, call := range [][]string{{"EVAL", keys, "1", "q:"}, {"EVAL", scan, "0"}, {"FCALL", "f", "1", "q:"}} {
		for range 2 * firstRehearsals {
			c.same(append(call, "q:*")...)
		}
		c.routed.send("SET q:{x}:b 1\r\n" + frameOf(append(call, "q:*")...))
		c.routed.wantNext(okText)
		c.routed.wantNextPart("CODIS.COLOCATE ADD db0 DB 0")
		c.same(append(call, "q:*:a")...)
		c.routed.wantPart(":1", "DEL q:{x}:b")
	}
	const sort = "-- load the workers\n--[== by weight\nreturn redis.pcall('sort', KEYS[1], 'by', 'q:*:a', 'get', 'q:*:a')"
	c.same("RPUSH", "q:ids", "1", "2")
	c.same("EVAL", sort, "1", "q:ids")
	c.same("RPUSH", "q:ids", "{x}")
	c.routed.wantPrefix("-CROSSSLOT", "EVAL", sort, "1", "q:ids")
}

func TestScriptReadsAreTracked(t *testing.T) {
	c := newChecked(t)
	resptest.Needs(t, 8, 1)
	const body = "return redis.call('get', KEYS[1] .. ':price')"
	c.same("FUNCTION", "LOAD", libraryOf("f", body))
	w := dialKind(t, c.r, "tracked")
	for _, mode := range []string{"check", "warn", "deny", "allow"} {
		c.r.SetState(withSettings(t, c.r.state, "script-keys", mode))
		for _, frames := range []string{frameOf("EVAL", body, "1", "{a}"), "FCALL f 1 {a}\r\n", "MULTI\r\nFCALL f 1 {a}\r\nEXEC\r\n"} {
			for w.send(frames + "PING\r\n"); w.read() != "+PONG\r\n"; {
			}
			c.same("SET", "{a}:price", mode)
			w.wantNext(string(invalidation([]string{"{a}:price"})))
		}
	}
}

func TestOneOffScriptsLeaveNoWrappers(t *testing.T) {
	c := newChecked(t)
	for i := range 100 {
		c.same("EVAL", fmt.Sprintf("%s return redis.call('incrby', KEYS[1], %d)", unprovable, i), "1", "k")
	}
	if n := c.stat(t, "number_of_cached_scripts"); n > 2 {
		t.Errorf("the servers keep %d scripts", n)
	}
}

func TestCheckedFunctionRepliesLikeRedis(t *testing.T) {
	c := newChecked(t)
	c.same("SET", "k", "text")
	for _, body := range []string{"return {#KEYS, ARGV}", "\nredis.call('incr', KEYS[1])", "error('mine')", "return {pcall(function() error('mine') end)}",
		"return redis.call('incr', KEYS[1])", keepsState + "return calls", "return redis.error_reply('MY error')"} {
		c.same("FUNCTION", "LOAD", "REPLACE", libraryOf("Fn", unprovable+body)+" -- "+strings.Repeat("x", minCachedBytes))
		for range minCachedCalls + 1 {
			c.same("FCALL", "fN", "1", "k", "a")
		}
		for _, server := range c.servers {
			server.Do(t, "SCRIPT", "FLUSH")
		}
		c.same("FCALL", "Fn", "1", "k")
		c.same("FCALL_RO", "Fn", "1", "k")
	}
	c.same("FUNCTION", "DELETE", "Fn")
	c.same("FCALL", "Fn", "1", "k")
}

func TestCheckedFunctionCanBeKilled(t *testing.T) {
	c := newChecked(t)
	for _, server := range c.servers {
		server.Do(t, "CONFIG", "SET", "busy-reply-threshold", "10")
	}
	c.routed.wantPart("f", "FUNCTION LOAD", libraryOf("f", unprovable+"while true do end"))
	c.routed.send("FCALL f 1 k\r\n")
	operator := dialWire(t, c.r)
	resptest.WaitFor(t, "the kill", func() bool { return operator.do("FUNCTION", "KILL") == okText })
	c.routed.wantNextPart("killed by user")
}

func TestDryRunFollowsTheScriptsOwnWrites(t *testing.T) {
	c := newChecked(t)
	for i, one := range []struct{ setup, condition string }{
		{"RPUSH K a", "r('lmpop', 1, K, 'left')[2][1] == 'a'"},
		{"ZADD K 1 a 2 b", "r('zmpop', 1, K, 'max', 'count', 2)[2][1][1] == 'b'"},
		{"XGROUP CREATE K g $ MKSTREAM;XADD K 5-1 f v", "r('xreadgroup', 'group', 'g', 'c', 'streams', K, '>')[1][2][1][1] == '5-1'"},
		{"SET K 9", "r('incrbyfloat', K, 1.5) == '10.5'"},
		{"ZADD K 9 a", "tonumber(r('zincrby', K, 1, 'a')) == 10"},
		{"RPUSH K a", "r('rpush', K, 'b', 'c') == 3 and r('lpop', K) and r('llen', K) == 2"},
		{"SADD K a", "r('srem', K, 'a') and r('scard', K) == 0"},
		{"ZADD K 1 a", "r('zadd', K, 2, 'b') and r('zcard', K) == 2"},
		{"DEL K", "r('hset', K, 'f', 1) and r('exists', K) == 1"},
	} {
		const script = "local r, K = redis.call, KEYS[1] if %s (%s) then r('incr', 'far') end return 1"
		key := fmt.Sprint("k", i)
		for line := range strings.SplitSeq(one.setup, ";") {
			c.same(strings.Fields(strings.Replace(line, " K", " "+key, 1))...)
		}
		c.routed.wantPart("-CROSSSLOT", "EVAL", fmt.Sprintf(script, "", one.condition), "1", key)
		c.same("EVAL", fmt.Sprintf(script, "not", one.condition), "1", key) // it would get further if the first call had written
	}
}

func TestStatefulFunctionListsItsOwnTag(t *testing.T) {
	c := newChecked(t)
	c.same("FUNCTION", "LOAD", libraryOf("f", keepsState+"redis.call('set', KEYS[1] .. ARGV[1], 1) return #redis.call('keys', KEYS[1] .. '*')"))
	for i := range 3 * firstRehearsals {
		c.same("FCALL", "f", "1", "{k}", fmt.Sprint(i))
	}
}
