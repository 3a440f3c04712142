package router

import (
	"context"
	"fmt"
	"iter"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"codis/raftstore/topology"
	"codis/router/internal/scripts"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

const renewLocks = `local out = {}
for n, k in ipairs(KEYS) do
  out[n] = redis.call('hexists', k, ARGV[n + 1])
  if out[n] == 1 then redis.call('pexpire', k, ARGV[1]) end
end
return out`

// relayed is a cluster of three groups that adds no rules, and a plain server.
type relayed struct {
	pair
	r       *Router
	servers []*resptest.Server
}

func newRelayed(t *testing.T, settings ...string) *relayed {
	t.Parallel()
	r, servers := newCluster(t, 3, Config{Loops: 1}, append(settings, "colocate", "suggest")...)
	return &relayed{pair{t, dialWire(t, r), dialAddr(t, resptest.StartRedis(t).Addr)}, r, servers}
}

// holdLocks creates n locks, of which every tenth has another owner, and returns the call that renews them.
func (c *relayed) holdLocks(n int) []string {
	call, owners := []string{"EVAL", renewLocks, fmt.Sprint(n)}, []string{"900000"}
	for i := range n {
		key := fmt.Sprintf("user:%d:lock", i)
		call, owners = append(call, key), append(owners, "me")
		c.same("EVAL", "redis.call('hset', KEYS[1], ARGV[1], 1) redis.call('expire', KEYS[1], 100)", "1", key, []string{"rival", "me"}[min(i%10, 1)])
	}
	return append(call, owners...)
}

// sameData compares all keys, their values and their TTLs in units of 100 s.
func (c *relayed) sameData(after any) {
	c.tb.Helper()
	dump := func(w *wire) (text string) {
		for _, key := range slices.Sorted(slices.Values(resptest.Parse(c.tb, w.do("KEYS", "*")).Strings())) {
			text += fmt.Sprintf("%s %q %d\n", key, w.do("DUMP", key), (resptest.Parse(c.tb, w.do("TTL", key)).Int+50)/100)
		}
		return text
	}
	if got, want := dump(c.routed), dump(c.plain); got != want {
		c.tb.Fatalf("after %.300q, the data is\n%s\nwant\n%s", after, got, want)
	}
}

// scriptCalls returns how many scripts the servers have run.
func (c *relayed) scriptCalls() (n int) {
	for _, server := range c.servers {
		for name, stats := range resp.ParseInfo(server.Do(c.tb, "INFO", "commandstats")) {
			if calls, _, _ := strings.Cut(strings.TrimPrefix(stats, "calls="), ","); strings.HasPrefix(name, "cmdstat_eval") {
				count, _ := strconv.Atoi(calls)
				n += count
			}
		}
	}
	return n
}

func TestLocksAreRenewedAcrossGroups(t *testing.T) {
	resptest.EveryServer(t)
	c := newRelayed(t)
	call := c.holdLocks(1000)
	before := c.scriptCalls()
	if c.same(call...); c.scriptCalls()-before > 2*len(c.servers) {
		t.Errorf("the renewal took %d passes", c.scriptCalls()-before)
	}
	c.sameData(call)
	call[0], call[1] = "EVALSHA", strings.Repeat("0", 40)
	c.routed.wantPrefix("-", call...)
	call[1] = resptest.Parse(t, c.same("SCRIPT", "LOAD", renewLocks)).Text()
	for _, protocol := range []string{"3", "2"} {
		c.routed.do("HELLO", protocol)
		c.plain.do("HELLO", protocol)
		c.same(call...)
	}
	if got := c.r.Affinities(t.Context()); len(got) > 1 { // the unknown script
		t.Errorf("recorded %v", got)
	}
}

func TestScriptThatNeedsEveryValueTakesFewPasses(t *testing.T) {
	c := newRelayed(t)
	var keys []string
	for i := range 600 {
		keys = append(keys, fmt.Sprint("k:", i))
		c.same("SET", keys[i], fmt.Sprint(i))
	}
	c.same(append([]string{"SADD", "all"}, keys...)...)
	const sum = "local n = 0 for _, k in ipairs(%s) do n = n + redis.call('get', k) end return n"
	for _, call := range [][]string{
		append([]string{"EVAL", fmt.Sprintf(sum, "KEYS"), "600"}, keys...),
		append([]string{"EVAL", "for _, k in ipairs(KEYS) do if redis.call('expire', k, 500) == 0 then return k end end", "600"}, keys...),
		{"EVAL", fmt.Sprintf(sum, "redis.call('smembers', KEYS[1])"), "1", "all"},
		{"EVAL", fmt.Sprintf(sum, "redis.call('keys', 'k:*')"), "0"},
		{"EVAL", "local i = 597 while redis.call('get', 'k:' .. i) do i = i + 1 end return i", "0"},
	} {
		before := c.scriptCalls()
		if c.same(call...); c.scriptCalls()-before > 4*len(c.servers) {
			t.Errorf("%s took %d passes", call[1], c.scriptCalls()-before)
		}
	}
	c.same("DEL", "all") // its DUMP has a random order
	c.sameData("the scripts")
}

// Redisson sends EVALSHA before it loads the script.
func TestRenewalDoesNotKeepOneGroupFromGrowing(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 1, Config{Loops: 1, AskNodes: func(context.Context, ...string) iter.Seq[[]byte] { return slices.Values([][]byte{}) }})
	w := dialWire(t, r)
	call := []string{"EVALSHA", scripts.SHA([]byte(renewLocks)), "2", "lock:1", "other:2", "1000", "me", "me"}
	w.wantPrefix("-NOSCRIPT", call...)
	w.do("SCRIPT", "LOAD", renewLocks)
	w.wantReply("*2\r\n:0\r\n:0\r\n", call...)
	if got := r.Affinities(t.Context()); len(got) > 0 {
		t.Errorf("recorded %v", got)
	}
}

func TestOnlyHarmlessScriptsAreRelayed(t *testing.T) {
	c := newRelayed(t)
	keys := []string{"3", resptest.Tag(0), resptest.Tag(500), resptest.Tag(1000)}
	const check = "for _, k in ipairs(KEYS) do if redis.call('exists', k) == 1 then return 0 end end "
	for _, script := range []string{check + "for _, k in ipairs(KEYS) do redis.call('set', k, 1) end", check + "redis.call(ARGV[1], KEYS[1])",
		check + "redis.call('publish', 'c', 1)", check + "_G.redis.call('del', KEYS[1])", "return redis.call('sunion', unpack(KEYS))"} {
		c.routed.wantPrefix("-CROSSSLOT", slices.Concat([]string{"EVAL", script}, keys, []string{"get"})...)
	}
	call := slices.Concat([]string{"EVAL", check + "return 1"}, keys)
	c.same(call...)
	changeState(c.r, func(s *topology.State) { s.Settings = withSettings(t, s, "transactions", "one-slot").Settings })
	c.routed.wantPrefix("-CROSSSLOT", call...)
	c.sameData(call)
}

func TestRelayedScriptObeysItsUser(t *testing.T) {
	c := newRelayed(t)
	resptest.Needs(t, 7, 0)
	call := c.holdLocks(30)
	for user, rules := range map[string]string{"reader": "~* +@all -pexpire", "few": "~user:1* +@all -keys"} {
		changeState(c.r, func(s *topology.State) { s.Users = map[string]string{user: "on nopass " + rules} })
		w := dialWire(t, c.r)
		w.wantPart("OK", "AUTH "+user+" x")
		for _, denied := range [][]string{call, {"EVAL", "for i = 10, 29 do redis.call('expire', 'user:' .. i .. ':lock', 100) end", "0"}} {
			if got := w.do(denied...); got[0] != '-' || strings.Contains(got, "CROSSSLOT") {
				if user != "reader" || denied[2] != "0" {
					t.Errorf("%s: %s got %q", user, denied[1], got)
				}
			}
		}
		if got := w.do("EVAL", "return #redis.call('keys', '*')", "0"); (got == ":30\r\n") != (user == "reader") {
			t.Errorf("%s: KEYS got %q", user, got)
		}
	}
	c.sameData(call)
}

func TestDivergingScriptFails(t *testing.T) {
	c := newRelayed(t)
	setRules(c.r, topology.Rule{Name: "all", DB: new(0), Kind: topology.RuleSplit})
	// The address of a table differs between the servers.
	const script = "redis.call('incr', KEYS[1]) redis.call('set', KEYS[1] .. ':r', tostring({})) redis.call('incr', KEYS[2])"
	first, second := "{"+resptest.Tag(0)+"}", "{"+resptest.Tag(1000)+"}"
	c.routed.wantPart("different path", "EVAL", script, "2", first, second)
	c.routed.wantReply("*2\r\n$1\r\n1\r\n$-1\r\n", "MGET", first, second)
}

// The group scripts of redis_exporter scan each database.
func TestReadingScriptNeedsNoRule(t *testing.T) {
	resptest.EveryServer(t)
	c := newRelayed(t)
	const measure = `local page, total = redis.call("SCAN", ARGV[1], "COUNT", ARGV[2]), 0
for _, key in ipairs(page[2]) do total = total + redis.call("EXISTS", key) end
return {page[1], #page[2], total, redis.call('dbsize'), #redis.call('keys', 'k1*'),
  #redis.call('scan', 0, 'match', 'k2*', 'count', 10000, 'type', 'set')[2], redis.call('randomkey') and 1}`
	for _, n := range []int{0, 3000} {
		mset := []string{"MSET", "k", "v"}
		for i := range n {
			mset = append(mset, fmt.Sprint("k", i), fmt.Sprint(i))
		}
		c.same("EVAL", measure, "0", "0", "10000")
		c.same(mset...)
		c.same("SADD", "k2set", "1")
		c.same("EVAL", measure, "0", "0", "10000")
	}
	if got := c.r.Affinities(t.Context()); len(got) > 0 {
		t.Errorf("recorded %v", got)
	}
}

func TestSplitScriptGetsRandomNumbersOnce(t *testing.T) {
	resptest.EveryServer(t)
	c := newRelayed(t)
	setRules(c.r, topology.Rule{Name: "all", DB: new(0), Kind: topology.RuleSplit})
	keys := []string{resptest.Tag(0), resptest.Tag(500), resptest.Tag(1000)}
	const script = "local r = {} for i, k in ipairs(KEYS) do r[i] = '' .. math.random(1e9) redis.call('set', k, r[i]) end return r"
	for range 3 {
		c.routed.wantReply(c.routed.do(append([]string{"EVAL", script, "3"}, keys...)...), append([]string{"MGET"}, keys...)...)
	}
}

func TestScriptFailsHalfwayOnlyOnce(t *testing.T) {
	c := newRelayed(t)
	setRules(c.r, topology.Rule{Name: "all", DB: new(0), Kind: topology.RuleSplit})
	call := []string{"EVAL", "redis.call('incr', KEYS[1]) redis.call('rename', KEYS[1], KEYS[2])", "2", resptest.Tag(0), resptest.Tag(1000)}
	c.routed.wantPart("earlier writes remain", call[0], call[1:]...)
	c.routed.wantPrefix("-CROSSSLOT", call...)
	c.routed.wantReply(bulk("1"), "GET", call[3])
}

func TestSplitScriptHasALimit(t *testing.T) {
	c := newRelayed(t)
	setRules(c.r, topology.Rule{Name: "users", Kind: topology.RuleSplit, Prefixes: []string{"user:"}})
	for n, want := range map[int]string{scripts.MaxOrderedKeys: ":1", scripts.MaxOrderedKeys + 1: "-CROSSSLOT"} {
		call := []string{"EVAL", "for _, k in ipairs(KEYS) do redis.call('incr', k) end return 1", fmt.Sprint(n)}
		for i := range n {
			call = append(call, fmt.Sprint("user:", i))
		}
		c.routed.wantPrefix(want, call...)
	}
	c.routed.wantReply(bulk("1"), "GET", "user:0")
	c.routed.wantPrefix("-CROSSSLOT", "EVAL", "redis.call('incr', KEYS[1]) redis.call('incr', KEYS[2])", "2", "user:1", "other:1")
}

// A script that reads and changes TTLs, or any script under a split rule, has the reply and the effect that it has on Redis.
func TestGeneratedRelayedScriptsMatchRedis(t *testing.T) {
	resptest.EveryServer(t)
	resptest.Long(t)
	c := newRelayed(t)
	resptest.Needs(t, 7, 0)
	random := rand.New(rand.NewPCG(*scriptSeed, 2))
	pick := func(choices ...string) string { return choices[random.IntN(len(choices))] }
	key := func() string {
		return pick("KEYS[1]", "KEYS[2]", "KEYS[3]", "k", "k", "k", "'k:' .. #r % 8", "'{' .. k .. '}x'", "(redis.call('get', 'k:next') or 'k:0')")
	}
	commands := []string{"'get', K", "'exists', K, K, K", "'mget', K, K", "'strlen', K", "'type', K", "'hget', K, 'f'", "'hgetall', K", "'expire', K, 500",
		"'pexpire', K, 700000", "'expire', K, 900, 'nx'", "'expire', K, 0", "'persist', K", "'expire', K, 300 + 100 * math.floor(redis.call('ttl', K) / 1000)"}
	for i := range *scriptCount {
		if i == *scriptCount/2 {
			setRules(c.r, topology.Rule{Name: "k", Kind: topology.RuleSplit, Prefixes: []string{"k:"}})
			commands = append(commands, "'incr', K", "'del', K, K", "'mset', K, 1, K, 2", "'hset', K, 'g', #r", "'append', K, 'x'", "'getdel', K")
		}
		c.same("FLUSHALL")
		c.same("MSET", "k:0", "1", "k:1", "2", "k:2", "x", "k:3", "4", "{k:1}x", "5", "k:next", "k:2")
		c.same("HSET", "k:4", "f", "1")
		c.same("EXPIRE", "k:1", "1500")
		script := "local r, k = {}, KEYS[1]\n"
		for range 1 + random.IntN(4) {
			command := commands[random.IntN(len(commands))]
			for strings.Contains(command, " K,") || strings.HasSuffix(command, " K") || strings.Contains(command, " K)") {
				command = strings.Replace(strings.Replace(command+",", " K)", " "+key()+")", 1), " K,", " "+key()+",", 1)
				command = command[:len(command)-1]
			}
			step := "r[#r + 1] = " + fmt.Sprintf(pick("redis.call(%s)", "redis.pcall(%s)", "(pcall(redis.call, %s))"), command)
			script += strings.ReplaceAll(pick("STEP", "for _, k in ipairs(KEYS) do STEP end", "if r[1] then STEP end",
				"for _, k in ipairs(KEYS) do if redis.call('exists', k) == 0 then break end STEP end"), "STEP", step) + "\n"
		}
		call := []string{"EVAL", script + "return r", "3"}
		for _, n := range random.Perm(6)[:3] {
			call = append(call, fmt.Sprint("k:", n))
		}
		if i%4 == 0 {
			c.same("FUNCTION", "LOAD", "REPLACE", libraryOf("f", call[1]))
			call[0], call[1] = "FCALL", "f"
		}
		if c.same(call...); t.Failed() {
			t.Fatal(script)
		}
		c.sameData(script)
	}
}

func TestUnusedEntriesOfKeysNeedNoRule(t *testing.T) {
	c := newRelayed(t)
	resptest.Needs(t, 7, 0)
	for _, row := range [][]string{
		{"redis.call('hset',KEYS[1],'at',KEYS[2]) return redis.call('hincrby',KEYS[1],'n',KEYS[3])", "bucket:#", "17900000001#", "1"},
		{"local key, name = unpack(KEYS) return redis.call('append', key, name)", "name:#", "ann#"},
		{"for i = 1, #KEYS, 2 do redis.call('incrby', KEYS[i], KEYS[i + 1]) end", "sum:#", "1#"},
		{"return redis.call('incr', 'user:' .. KEYS[1])", "#"},
		{"redis.call('incr', KEYS[1] .. KEYS[2]) return redis.call('expire', KEYS[1] .. KEYS[2], 500)", "views:", "#"},
		{"if KEYS[3] ~= KEYS[1] and redis.call('exists', KEYS[3]) == 0 then return end return redis.call('incr', KEYS[2])", "", "q:#", ""},
		{"return redis.call('incr', KEYS[1] .. 'conj:' .. ARGV[1])", ""},
	} {
		for i := range 30 {
			call := []string{"EVAL", row[0], fmt.Sprint(len(row) - 1)}
			for _, entry := range row[1:] {
				call = append(call, strings.ReplaceAll(entry, "#", fmt.Sprint(i)))
			}
			call = append(call, fmt.Sprint(i))
			c.same(call...)
			c.same("MULTI")
			c.same(call...)
			c.same("EXEC")
		}
		c.sameData(row[0])
	}
	if got := c.r.Affinities(t.Context()); len(got) > 0 {
		t.Errorf("recorded %v", got)
	}
	// A number that is a key after all stops the call before its first write.
	for i := range 3 * firstRehearsals {
		c.same("EVAL", "for _, k in ipairs(KEYS) do redis.call('incr', k) end", "2", "{a}1", fmt.Sprint("{a}", i))
	}
	c.routed.wantPrefix("-CROSSSLOT", "EVAL", "for _, k in ipairs(KEYS) do redis.call('incr', k) end", "2", "{a}1", "7")
	c.sameData("a numeric key")
}
