package analysis

import (
	"bytes"
	"strings"
	"testing"

	"codis/raftstore/topology"
)

var (
	testCall  = Call{Keys: bytes.Fields([]byte("q:a {t}b")), Args: bytes.Fields([]byte("7 {x} q:"))}
	testScope = topology.Scope{{Kind: topology.SelectPrefix, Text: "q:"}, {Kind: topology.SelectTag, Text: "t"}}
)

var reachCases = map[Reach][]string{
	Declared: {
		"", "-- load _G, redis.call('get', 'x')\nreturn 'KEYS'",
		"local key, call = KEYS[1], redis.call call('INCR', key) server.pcall('publish', 'c', key)",
		"for i = 1, #KEYS do redis.call('get', KEYS[i]) end for _, k in ipairs(KEYS) do pcall(redis.call, 'lpop', k) end",
		"redis.call('del', unpack(KEYS)) redis.call('hset', KEYS[1], unpack(ARGV)) redis.call('mset', KEYS[1], 'x', KEYS[9], 'y')",
		"local function bump(k) redis.call('incr', k) end bump(KEYS[1]) bump(KEYS[2])",
		"redis.call('zunionstore', KEYS[1], 1, KEYS[2], 'weights', ARGV[1]) redis.call('xread', 'count', ARGV[1], 'streams', KEYS[1], '0')",
		"local k = KEYS[1] do local k = 'x' k = 'y' end table.remove(ARGV) redis.call('get', k)",
	},
	Inside: {
		"redis.call('get', KEYS[1] .. ARGV[1]) redis.call('get', ARGV[3] .. math.floor(ARGV[1] / 60) .. ':n')",
		"redis.call('get', KEYS[2] .. redis.call('get', 'q:1'))",
		"local function key(id) return '{t}' .. id end for _, id in ipairs(ARGV) do redis.call('get', key(id)) end",
	},
	Unknown: {
		"return (", "redis.call('get', 'x')", "redis.call('get', KEYS[1] .. ARGV[2])", "redis.call('get', '{errors}' .. KEYS[2])",
		"redis.call('get', 'q:' .. redis.call('lpop', KEYS[1]))", "for _, id in ipairs(ARGV) do redis.call('get', 'q:' .. id) end",
		"redis.call('get', 'q:' .. #ARGV .. '{x}')", "redis.call('get', tostring(KEYS[3]))", "redis.call('get', KEYS[3] or 'x')",
		"redis.call('del', KEYS[1], 'x')", "redis.call('mset', KEYS[1], unpack(ARGV))", "redis.call('del', KEYS[1], ...)", "redis.call(ARGV[1], KEYS[1])",
		"redis.call('move', KEYS[1], 2)", "redis.call('sort', KEYS[1], 'by', 'w*')", "redis.call('cms.merge', KEYS[1], 1, 'x')",
		"redis.call('georadius', KEYS[1], 0, 0, 1, 'km', ARGV[1], 'x')", "redis.call('zunion', ARGV[1], KEYS[1], 'x')",
		"KEYS[1] = 'x' redis.call('get', KEYS[1])", "table.insert(KEYS, 1, 'x') redis.call('get', KEYS[1])",
		"local t = {KEYS} t[1][1] = 'x' redis.call('get', KEYS[1])", "local _, t = ipairs(KEYS) t[1] = 'x' redis.call('get', KEYS[1])",
		"local function f(...) arg[1][1] = 'x' end f(KEYS) redis.call('get', KEYS[1])",
		"local k = KEYS[1] while true do redis.call('get', k) k = 'x' end", "local KEYS = {'x'} redis.call('get', KEYS[1])",
		"local function f(k) redis.call('get', k) f('x') end f(KEYS[1])", "string.gsub('x', '.', function(k) redis.call('get', k) end)",
		"local redis = function() redis.call('get', 'x') end redis()", "local self, t = KEYS[1], {} function t:f() redis.call('get', self) end",
		"_G['red' .. 'is'].call('get', 'x')", "redis['ca' .. 'll']('get', 'x')", "local t = {redis.call} t[1]('get', 'x')",
		"redis.call('get', '{t}' .. setmetatable({}, {__concat = function() return 'x' end}))",
		"return " + strings.Repeat(" -", 5000) + "1", strings.Repeat("local a = b ", 5000),
	},
	Outside: {
		"redis.call('hset', 'job:' .. redis.call('lpop', KEYS[1]), 'f', 1)",
		"for i = 1, 2 do if i == 2 then redis.call('get', 'ban:' .. ARGV[1]) end redis.call('incr', KEYS[1]) end",
	},
}

func TestReach(t *testing.T) {
	for want, bodies := range reachCases {
		for _, body := range bodies {
			library := "#!lua name=l\nredis.register_function('other', function() redis.call('get', 'x') end)\n" +
				"redis.register_function{function_name = 'F', flags = {}, callback = function(KEYS, ARGV, ...) " + body + "\nend}"
			for _, e := range []*Entry{Script([]byte(body), nil).Entry(""), Library([]byte(library), nil).Entry("f")} {
				if got := e.Reach(testCall, testScope); got != want || e.UsesOnlyDeclared() != (want == Declared) {
					t.Errorf("%.200s: got reach %d, want %d", body, got, want)
				}
			}
		}
	}
}

func TestStateful(t *testing.T) {
	for code, want := range map[string]bool{
		"local limits = {a = 1} local function f() local r = {} r[1] = limits.a table.insert(r, 2) return r end": false,
		"local M = {} function M.g() local n = 0 n = n + 1 end local f = M.g":                                    false,
		"local n = 0 local function f() n = n + 1 end":                                                           true,
		"local t = {{}} local function f() local inner = t[1] inner.x = 1 end":                                   true,
		"local t = {} local function f() pcall(table.insert, t, 1) end":                                          true,
		"local function make() local n = 0 return function() n = n + 1 end end local f = make()":                 true,
		"local M = {make = function() local n = 0 return function() n = n + 1 end end} local f = M.make()":       true,
	} {
		if got := Library([]byte(code+" redis.register_function('f', f)"), nil).Stateful; got != want {
			t.Errorf("%s: got %t", code, got)
		}
	}
}

// FuzzComments checks that no code causes a panic, and that a comment changes nothing.
func FuzzComments(f *testing.F) {
	for _, bodies := range reachCases {
		for _, body := range bodies {
			f.Add(body[:min(len(body), 200)])
		}
	}
	f.Add("redis.register_function() redis.register_function{1} redis.call() pcall(redis.call) local a")
	f.Fuzz(func(t *testing.T, body string) {
		Library([]byte(body), nil).Entry("f").FirstKey(testCall)
		plain, commented := Script([]byte("\n"+body), nil), Script([]byte("-- load redis.call\n"+body), nil)
		if plain.Entry("").Reach(testCall, testScope) != commented.Entry("").Reach(testCall, testScope) {
			t.Error("a comment has changed the reach")
		}
	})
}
