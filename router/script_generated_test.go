package router

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"

	"codis/raftstore/topology"
	"codis/router/internal/scripts"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

var (
	scriptSeed  = flag.Uint64("script-seed", 1, "the seed of TestGeneratedScriptsMatchRedisOrFail")
	scriptCount = flag.Int("scripts", 400, "the number of scripts in TestGeneratedScriptsMatchRedisOrFail")
)

// everyKind has a rule of each kind that places keys.
var everyKind = []topology.Rule{
	{Name: "exact", DB: new(0), Kind: topology.RuleExact, Prefixes: []string{topology.ExactKey([]byte("e1")), topology.ExactKey([]byte("user:1:x"))}, Slot: 3},
	jobsRule,
	{Name: "one", DB: new(1), Slot: 500},
	{Name: "users", DB: new(0), Kind: topology.RuleObject, Prefixes: []string{"user:", "tags:"}, Separator: ":", Base: "user:"},
}

// The keys of each family share a slot. The foreign keys only resemble them.
var (
	keyFamilies = [][]string{{"a", "{a}x", "x{a}"}, {"{a}x", "{a}1", "a"}, {"q:1", "q:2", "x{q:3}"}, {"user:1", "user:1:y", "{user:1}z", "tags:1"}, {"e1", "user:1:x"}, {"123456789012345"}}
	foreignKeys = []string{"b", "user:2", "user:10", "tags:10", "{e1}", "17", "{errors}:{a}x", "q:2{b}", "user:1:{b}", "{}a", "123456789012346"}
)

// scriptGenerator writes one script.
type scriptGenerator struct {
	*rand.Rand
	family []string
	// plain limits it to constructs that the analysis follows.
	plain bool
	args  []string
}

func (g *scriptGenerator) pick(choices ...string) string { return choices[g.IntN(len(choices))] }

// pickWith also picks from the obscure choices, unless the script is plain.
func (g *scriptGenerator) pickWith(choices []string, obscure ...string) string {
	if !g.plain {
		choices = append(choices, obscure...)
	}
	return g.pick(choices...)
}

// text returns an expression with the given value.
func (g *scriptGenerator) text(value string) string {
	cut := g.IntN(len(value) + 1)
	g.args = append(g.args, value[cut:])
	simple := g.pick("'"+value+"'", fmt.Sprintf("'%s' .. ARGV[%d]", value[:cut], len(g.args)))
	if strings.Trim(value, "0123456789") == "" {
		return g.pick(simple, value, value+" + 0")
	}
	return fmt.Sprintf(g.pickWith([]string{"%s", "%s", "same(%s)", "tostring(%s)"}, "(%s):sub(1)", "({%s})[1]", "(nil or %s)", "string.format('%%s', %s)"), simple)
}

func (g *scriptGenerator) key() string {
	switch g.IntN(12) {
	case 0:
		return g.text(g.pick(foreignKeys...))
	case 1:
		return g.pick("key .. ':' .. i", "'{errors}:' .. key", "key .. '{b}'", "'q:' .. i", "tostring(KEYS[2])")
	case 2, 3, 4, 5:
		return g.pick("KEYS[1]", "key", "keys[#keys]")
	}
	return g.text(g.pick(g.family...))
}

func (g *scriptGenerator) command() string {
	line, counts := strings.CutPrefix(g.pickWith([]string{"get K", "incr K", "append K 1", "del K K", "exists K K K", "mset K 1 K 2", "mget K K", "renamenx K K",
		"object encoding K", "bitop or K K K", "sintercard 2 K K", "xread streams K 0", "lpop K"},
		"copy K K replace", "copy K K db 2 replace", "move K 2", "#keys q:1*", "#keys q:*", "#keys {a}*", "#keys *", "dbsize", "select 2", "select 0", "select 99"), "#")
	args := strings.Fields(line)
	for at, arg := range args {
		switch {
		case arg == "K":
			args[at] = g.key()
		case g.plain || g.IntN(4) > 0:
			args[at] = "'" + arg + "'"
		default:
			args[at] = g.text(arg)
		}
	}
	call := fmt.Sprintf(g.pickWith([]string{"redis.call(%s)", "redis.pcall(%s)", "call(%s)", "select(2, pcall(call, %s))"},
		"redis['call'](unpack({%s}))", "_G.redis.pcall(%s)", "({call})[1](%s)", "loadstring('return redis.pcall(...)')(%s)"), strings.Join(args, ", "))
	if counts {
		call = "count(" + call + ")"
	}
	return call
}

func (g *scriptGenerator) script() string {
	body := "local r, i, keys, key, call = {}, 1, KEYS, KEYS[1], redis.call local function same(x) return x end " +
		"local function count(x) return type(x) == 'table' and #x end\n"
	for range 1 + g.IntN(3) {
		body += strings.NewReplacer("STEP", "r[#r + 1] = "+g.command()+";", "OTHER", g.key()).Replace(g.pick(
			"STEP", "STEP", "STEP -- load _G", "for i = 1, 2 do STEP end", "for i, key in ipairs(keys) do STEP end", "if r[1] == 101 then STEP end",
			"do local key = OTHER; STEP end", "do local function f(key) STEP end f(OTHER) end", "for _ = 1, 2 do STEP key = OTHER end",
			"for _ = 1, 2 do STEP same(keys)[1] = OTHER end", "do local t = {f = function(key) STEP end} t.f(OTHER) end")) + "\n"
	}
	return body + "return r"
}

// contentOf returns the keys and values of databases 0 and 2.
func contentOf(t *testing.T, w *wire) (content string, keys int) {
	for _, db := range []string{"2", "0"} {
		w.do("SELECT", db)
		names := slices.Sorted(slices.Values(resptest.Parse(t, w.do("KEYS", "*")).Strings()))
		content, keys = content+fmt.Sprint(names)+w.do(append([]string{"MGET", "none"}, names...)...), keys+len(names)
	}
	return content, keys
}

// userName matches the user in an ACL error, which is a script user on the cluster.
var userName = regexp.MustCompile(`(\$\d+\r\n)?[^\r\n]*User \S+ has`)

// A generated script either gets the reply and the effect that it has on Redis, or an error. It never writes a key on the wrong server.
func TestGeneratedScriptsMatchRedisOrFail(t *testing.T) {
	resptest.EveryServer(t)
	resptest.Long(t)
	t.Parallel()
	resptest.Needs(t, 7, 0)
	const rules = "on nopass ~a ~{a}* ~q:* ~user:1* %R~b ~e1 ~1* +@all -bitop"
	r, servers := newCluster(t, 3, Config{Loops: 1})
	setRules(r, everyKind...)
	changeState(r, func(s *topology.State) { s.Users = map[string]string{"app": rules} })
	plain := resptest.StartRedis(t)
	admin, app := &pair{t, dialWire(t, r), dialAddr(t, plain.Addr)}, &pair{t, dialWire(t, r), dialAddr(t, plain.Addr)}
	admin.plain.wantPart("OK", "ACL SETUSER app "+rules)
	app.same("AUTH", "app", "x")
	fill := []string{"MSET"}
	for n, key := range append(slices.Concat(keyFamilies...), foreignKeys...) {
		fill = append(fill, key, fmt.Sprint(100+n%7))
	}
	forms := []string{"EVAL", "EVALSHA", "function", "stateful"}
	random, outcomes := rand.New(rand.NewPCG(*scriptSeed, 1)), map[string]int{}
	for i := range *scriptCount {
		admin.same("FLUSHALL")
		admin.same(fill...)
		g := &scriptGenerator{Rand: random, family: keyFamilies[random.IntN(len(keyFamilies))], plain: random.IntN(2) == 0}
		script, form, p := g.script(), forms[i%len(forms)], []*pair{admin, admin, app}[i%3]
		call := append([]string{form, script, "1", g.family[0]}, g.args...)
		if random.IntN(8) == 0 {
			script = fmt.Sprintf("local KEYS = {'%s'} %s", g.family[0], script)
			call = append([]string{form, script, "0"}, g.args...)
		}
		switch form {
		case "stateful":
			script = keepsState + script
			fallthrough
		case "function":
			admin.same("FUNCTION", "LOAD", "REPLACE", libraryOf("f", script))
			call[0], call[1] = "FCALL", "f"
		case "EVALSHA":
			admin.same("SCRIPT", "LOAD", script)
			call[1] = scripts.SHA([]byte(script))
		}
		_ = r.eachLoop(t.Context(), func(l *loop) { // rehearsals and dry runs would hide the fence
			if l.keySampler.paidUntil = int64(i%5/2) << 60; i%5 == 4 && form == "EVAL" {
				l.scriptGuard.known.get([]byte(script), []byte(script), scripts.NewScript).history(historyKey{}).slow = true
			}
		})
		got := p.routed.do(call...)
		if got[0] == '-' && (strings.Contains(got, "CROSSSLOT") || strings.Contains(got, "script-keys check")) {
			outcomes[form+" failed"]++
		} else if want := p.plain.do(call...); userName.ReplaceAllString(got, "") != userName.ReplaceAllString(want, "") {
			t.Fatalf("%d: %s %s\n%q: got %q, want %q", i, form, script, call[2:], got, want)
		} else {
			outcomes[form+" ran"]++
		}
		content, visible := contentOf(t, admin.routed)
		if want, _ := contentOf(t, admin.plain); content != want && !strings.Contains(got, "writes remain") && !strings.Contains(got, "the next one") {
			t.Fatalf("%d: %s %s\n%q: after %q, the data is\n%q, want\n%q", i, form, script, call[2:], got, content, want)
		}
		if stored := storedKeys(t, servers); stored != visible {
			t.Fatalf("%d: %s %s\n%q: the servers have %d keys, but clients see %d", i, form, script, call[2:], stored, visible)
		}
	}
	for _, form := range forms {
		if each := *scriptCount / len(forms); outcomes[form+" ran"] < each/3 || outcomes[form+" failed"] < each/10 {
			t.Errorf("an outcome of %s is too rare: %v", form, outcomes)
		}
	}
}

// storedKeys counts the clients' keys on the servers.
func storedKeys(t *testing.T, servers []*resptest.Server) (n int) {
	for _, server := range servers {
		for _, db := range resp.ParseInfo(server.Do(t, "INFO", "keyspace")) {
			var keys int
			_, _ = fmt.Sscanf(db, "keys=%d", &keys)
			n += keys
		}
	}
	return n
}
