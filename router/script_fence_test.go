package router

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"codis/raftstore/topology"
	"codis/router/internal/scripts"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// everyKind has a rule of each kind that places keys.
var everyKind = []topology.Rule{
	{Name: "exact", DB: new(0), Kind: topology.RuleExact, Prefixes: []string{topology.ExactKey([]byte("e1")), topology.ExactKey([]byte("user:1:x"))}, Slot: 3},
	jobsRule,
	{Name: "one", DB: new(1), Slot: 500},
	{Name: "users", DB: new(0), Kind: topology.RuleObject, Prefixes: []string{"user:"}, Separator: ":"},
}

// scriptForms are the ways in which a generated script runs its commands. Each takes their Lua arguments.
var scriptForms = map[string]string{
	"call":           "redis.call(%s)",
	"function":       "redis.call(%s)",
	"function pcall": "redis.pcall(%s)",
	"pcall":          "redis.pcall(%s)",
	"caught":         "select(2, pcall(redis.call, %s))",
	"indirect":       "redis['call'](unpack({%s}))",
	"global":         "_G.redis.call(%s)",
}

// A generated script either gets the reply and the effect that it has on Redis, or an error. It never writes a key on the wrong server.
func TestCheckedScriptsMatchRedisOrFail(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	resptest.Needs(t, 7, 0)
	r, servers := newCluster(t, 3, Config{Loops: 1})
	setRules(r, everyKind...)
	p := &pair{t, dialWire(t, r), dialAddr(t, resptest.StartRedis(t).Addr)}
	families := [][]string{{"a", "{a}x", "x{a}"}, {"q:1", "q:2", "x{q:3}"}, {"user:1", "user:1:y", "{user:1}z"}, {"e1", "user:1:x"}, {"b", "user:2", "user:10", "{e1}", "17"}}
	all := slices.Concat(families...)
	templates := []string{"get K", "incr K", "del K K", "exists K K K", "mset K 1 K 2", "mget K K", "copy K K replace", "renamenx K K", "object refcount K",
		"bitop or K K K", "sintercard 2 K K", "copy K K db 2 replace", "#keys q:*", "#keys {a}*", "#keys *", "dbsize", "select 2", "select 0"}
	random, outcomes := rand.New(rand.NewPCG(1, 1)), map[string]int{}
	for i := range 500 {
		fill := []string{"MSET"}
		for n, key := range all {
			fill = append(fill, key, fmt.Sprint(100+n))
		}
		for _, line := range [][]string{{"SELECT", "2"}, append([]string{"DEL"}, all...), {"SELECT", "0"}, fill} {
			p.routed.do(line...)
			p.plain.do(line...)
		}
		family, form := families[random.IntN(len(families)-1)], slices.Sorted(maps.Keys(scriptForms))[i%len(scriptForms)]
		var body strings.Builder
		for n := range 1 + random.IntN(3) {
			text, counts := strings.CutPrefix(templates[random.IntN(len(templates))], "#")
			args := strings.Fields(text)
			for at, arg := range args {
				if arg == "K" && random.IntN(8) == 0 {
					arg = all[random.IntN(len(all))]
				} else if arg == "K" {
					arg = family[random.IntN(len(family))]
				}
				args[at] = "'" + arg + "'"
			}
			call := fmt.Sprintf(scriptForms[form], strings.Join(args, ","))
			if counts {
				call = "#" + call
			}
			fmt.Fprintf(&body, "r[%d] = %s ", n+1, call)
		}
		script := "local r = {} " + body.String() + "return r"
		call := []string{"EVAL", script, "1", family[0]}
		switch {
		case strings.HasPrefix(form, "function"):
			p.same("FUNCTION", "LOAD", "REPLACE", fmt.Sprintf("#!lua name=lib\nredis.register_function('f%d', function() %s end)", i, script))
			call[0], call[1] = "FCALL", fmt.Sprint("f", i)
		case i%4 == 1:
			p.same("SCRIPT", "LOAD", script)
			call[0], call[1] = "EVALSHA", scripts.SHA([]byte(script))
		}
		_ = r.eachLoop(t.Context(), func(l *loop) { l.scriptSampler.paidUntil = int64(i%5) << 60 }) // rehearsals would hide the fence
		for _, w := range []*wire{p.routed, p.plain} {
			_ = w.conn.SetDeadline(time.Now().Add(testTimeout)) // the timeout applies to each script
		}
		got := p.routed.do(call...)
		if got[0] == '-' && (strings.Contains(got, "CROSSSLOT") || strings.Contains(got, "script-keys check")) {
			outcomes[form+" failed"]++
		} else if outcomes[form+" ran"]++; got != p.plain.do(call...) && got[0] != '-' {
			t.Fatalf("%q: got %q, which is not Redis's reply", script, got)
		} else {
			for _, db := range []string{"2", "0"} {
				p.same("SELECT", db)
				p.same(append([]string{"MGET"}, all...)...)
			}
		}
		for _, db := range []string{"2", "0"} {
			p.routed.do("SELECT", db)
			if stored, visible := storedKeys(t, servers, db), p.routed.do(append([]string{"EXISTS"}, all...)...); visible != fmt.Sprintf(":%d\r\n", stored) {
				t.Fatalf("%q on %q: database %s has %d keys, but clients see %q", script, family[0], db, stored, visible)
			}
		}
	}
	for outcome, n := range outcomes {
		if n < 10 || len(outcomes) != 2*len(scriptForms) {
			t.Fatalf("%s is too rare: %v", outcome, outcomes)
		}
	}
}

func storedKeys(t *testing.T, servers []*resptest.Server, db string) (n int) {
	for _, server := range servers {
		var keys int
		_, _ = fmt.Sscanf(resp.ParseInfo(server.Do(t, "INFO", "keyspace"))["db"+db], "keys=%d", &keys)
		n += keys
	}
	return n
}

func TestStoppedScriptExplainsItself(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	resptest.Needs(t, 7, 0)
	r, _ := newCluster(t, 2, Config{Loops: 1}, "colocate", "suggest")
	w := dialWire(t, r)
	const limiter = "if redis.call('incr', KEYS[1]) > 50 then redis.call('set', 'ban:' .. ARGV[1], 1) return 0 end return 1"
	for range 50 {
		w.wantReply(":1\r\n", "EVAL", limiter, "1", "rate:7", "7")
	}
	got := w.do("EVAL", limiter, "1", "rate:7", "7")
	for _, part := range []string{"-CROSSSLOT", `undeclared key "ban:7"`, "run CODIS.COLOCATE ADD ban PREFIX ban: PREFIX rate:", stoppedText} {
		if !strings.Contains(got, part) {
			t.Errorf("%q lacks %q", got, part)
		}
	}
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
	const body = "redis.call('set', KEYS[1], ARGV[1]) if redis.call('get', KEYS[1]) == 'far' then %s end redis.call('del', KEYS[1]) return 1"
	w.wantPart("lib", "FUNCTION LOAD", "#!lua name=lib\nredis.register_function('f', function(KEYS, ARGV) "+fmt.Sprintf(body, "redis.pcall('set', 'ban', 1)")+" end)")
	for _, protocol := range []string{"2", "3"} {
		w.do("HELLO", protocol)
		for _, call := range [][]string{{"FCALL", "f"}, {"EVAL", fmt.Sprintf(body, "pcall(_G.redis.call, 'keys', 'b*')")}} {
			for range 3 {
				w.wantReply(":1\r\n", call[0], call[1], "1", "k", "near")
				if got := w.do(call[0], call[1], "1", "k", "far"); !strings.HasPrefix(got, ignoredDenialText) {
					t.Fatalf("%s: got %q", call[0], got)
				}
				w.do("MULTI")
				w.do(call[0], call[1], "1", "k", "far")
				w.do(call[0], call[1], "1", "k", "near")
				if got := w.do("EXEC"); !strings.HasPrefix(got, "*2\r\n"+ignoredDenialText) || !strings.HasSuffix(got, "\r\n:1\r\n") {
					t.Fatalf("%s in a transaction: got %q", call[0], got)
				}
			}
		}
	}
	w.wantPart("OK", "SET far:1 one")
	w.wantReply(bulk("one"), "EVAL", "local ok, r = pcall(_G.redis.call, 'get', ARGV[1]) return ok and r or 'miss'", "0", "far:1")
}
