package router

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"codis/raftstore/topology"
	"codis/router/affinity"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// invalidateTag deletes the keys of a cache tag. Lua can unpack fewer than 8,000 values.
const invalidateTag = "local all, n = redis.call('smembers', KEYS[1]), 0 " +
	"for i = 1, #all, 5000 do n = n + redis.call('del', unpack(all, i, math.min(i + 4999, #all))) end return n"

// growing is a request whose size is a parameter. In its lines, a field with # is repeated n times, and a line that starts with * too.
type growing struct {
	name string
	// options lists one-group, user, tracked, refused, and plain for no node.
	options, setup, request string
}

var growingRequests = []growing{
	{"tag/plain", "plain", "SADD q:tag q:#; *SET q:# v", "EVAL TAG 1 q:tag"},
	{"tag/rule", "", "SADD q:tag q:#; *SET q:# v", "EVAL TAG 1 q:tag"},
	{"tag/one-group", "one-group", "SADD tag k:#; *SET k:# v", "EVAL TAG 1 tag"},
	{"tag/refused", "refused", "SADD tag k:#; *SET k:# v", "EVAL TAG 1 tag"},
	{"tag/user", "user", "SADD q:tag q:#; *SET q:# v", "EVAL TAG 1 q:tag"},
	{"script/declared", "", "", "EVAL for(_,k)in(ipairs(KEYS))do(redis.call)('incr',k:lower())end N {t}#"},
	{"script/objects", "", "", "EVAL for(_,k)in(ipairs(KEYS))do(redis.call)('incr',k:lower())end N user:1:#"},
	{"script/one-group", "one-group", "", "EVAL for(_,k)in(ipairs(KEYS))do(redis.call)('incr',k..':n')end N user:#"},
	{"script/arguments", "", "", "EVAL for(_,k)in(ipairs(ARGV))do(redis.call)('incr',k)end 1 q:0 q:#"},
	{"script/tracked", "tracked", "", "EVAL for(_,k)in(ipairs(ARGV))do(redis.call)('get',k)end 1 q:0 q:#"},
	{"script/stateful", "", "", "FCALL stateful N {t}#"},
	{"script/relayed", "", "", "EVAL for(_,k)in(ipairs(KEYS))do(redis.call)('expire',k,100)end N k:#"},
	{"script/relayed-sum", "", "*SET k:# 1", "EVAL for(_,k)in(ipairs(KEYS))do(redis.call)('exists',k..redis.call('get',k):sub(2))end N k:#"},
	{"script/relayed-objects", "", "", "EVAL for(_,k)in(ipairs(KEYS))do(redis.call)('get',k..':n')end N user:#"},
	{"script/refused", "refused", "", "EVAL for(_,k)in(ipairs(KEYS))do(redis.call)('incr',k)end N k:#"},
	{"markers/pipeline", "", "", "*EVAL return(1) 1 {t}#"},
	{"markers/transaction", "user", "", "MULTI; *EVAL return(redis.call('get',KEYS[1]:lower())) 1 q:#; EXEC"},
	{"composed/sunion", "", "*SADD k:# m#", "SUNION k:#"},
	{"composed/zinter", "", "*ZADD k:# 1 m", "ZINTER N k:#"},
	{"composed/xread", "", "*XADD k:# * f v", "XREAD STREAMS k:# 0-#"},
	{"composed/transaction", "", "", "MULTI; *SINTER k:# j:#; EXEC"},
	{"split/commands", "", "", "MULTI; *SETEX k:# 100 v; *DEL j:#; EXEC"},
	{"split/keys", "", "", "MULTI; DEL k:#; MGET j:#; EXEC"},
	{"split/tracked", "tracked", "", "MULTI; *GET k:#; EXEC"},
	{"tracking/mget", "tracked", "", "MGET k:#"},
	{"acl/mget", "user", "", "MGET k:#"},
	{"watch", "", "", "WATCH {t}#; MULTI; *INCR {t}#; EXEC"},
	{"watch/each", "", "", "*WATCH {t}#; UNWATCH"},
	{"planning/command", "refused", "", "SDIFFSTORE k:0 k:#"},
	{"planning/transaction", "refused", "", "MULTI; *INCR word#x:doc; EXEC"},
	{"planning/one-group", "one-group", "", "MULTI; *INCR word#x:doc; EXEC"},
}

// frames returns the lines of a growing request as RESP, and their number.
func (growing) frames(lines string, n int) (frames []byte, count int) {
	for line := range strings.SplitSeq(lines, "; ") {
		line, repeats := strings.CutPrefix(line, "*")
		for i := 0; line != "" && (i == 0 || repeats && i < n); i++ {
			var args []string
			for _, field := range strings.Fields(line) {
				switch {
				case field == "TAG":
					args = append(args, invalidateTag)
				case field == "N":
					args = append(args, fmt.Sprint(n))
				case strings.HasPrefix(field, "for("):
					args = append(args, strings.NewReplacer("for(_,k)in(ipairs(", "for _,k in ipairs(", "))do(redis.call)", ") do redis.call").Replace(field))
				case repeats || !strings.Contains(field, "#"):
					args = append(args, strings.ReplaceAll(field, "#", fmt.Sprint(i)))
				default:
					for j := range n {
						args = append(args, strings.ReplaceAll(field, "#", fmt.Sprint(j)))
					}
				}
			}
			frames, count = resp.AppendCommandStrings(frames, args...), count+1
		}
	}
	return frames, count
}

// start returns functions that send the setup and the request, and one that returns the CPU time of this process and of the servers.
func (g growing) start(tb testing.TB, n int) (setUp, run func(), cpu func() (node, servers time.Duration)) {
	has := func(option string) bool { return slices.Contains(strings.Fields(g.options), option) }
	groups := 3
	if has("one-group") || has("plain") {
		groups = 1
	}
	refuse := func(context.Context, affinity.Demand) error { return errors.New("no room") }
	r, servers := newCluster(tb, groups, Config{Loops: 1, Colocate: refuse}, "transaction-max-commands", "100000", "backend-timeout", "10m")
	setRules(r, jobsRule, topology.Rule{Name: "users", DB: new(0), Kind: topology.RuleObject, Prefixes: []string{"user:"}, Separator: ":"})
	addr := r.Addr()
	if has("plain") {
		addr = servers[0].Addr
	}
	c := dialAddr(tb, addr)
	send := func(lines string) func() {
		frames, count := g.frames(lines, n)
		return func() {
			var last string
			c.send(string(frames))
			_ = c.conn.SetDeadline(time.Now().Add(10 * time.Minute))
			for range count {
				for last = c.read(); last[0] == '>'; {
					last = c.read()
				}
			}
			if lines == g.request && (last[0] == '-') != has("refused") {
				tb.Fatalf("%s: got %.200s", lines, last)
			}
		}
	}
	if strings.Contains(g.request, "stateful") {
		c.do("FUNCTION", "LOAD", libraryOf("stateful", keepsState+"for _, k in ipairs(KEYS) do redis.call('incr', k:lower()) end"))
	}
	if has("tracked") {
		send("HELLO 3; CLIENT TRACKING ON")()
	}
	if has("user") {
		changeState(r, func(s *topology.State) { s.Users = map[string]string{"app": "on nopass ~a* ~k:* ~q:* +@all -keys"} })
		send("AUTH app x")()
	}
	return send(g.setup), send(g.request), func() (node, all time.Duration) {
		var own syscall.Rusage
		_ = syscall.Getrusage(syscall.RUSAGE_SELF, &own)
		for _, server := range servers {
			info := resp.ParseInfo(server.Do(tb, "INFO", "cpu"))
			for _, field := range []string{"used_cpu_user", "used_cpu_sys"} {
				seconds, _ := strconv.ParseFloat(info[field], 64)
				all += time.Duration(seconds * 1e9)
			}
		}
		return time.Duration(own.Utime.Nano() + own.Stime.Nano()), all
	}
}

// BenchmarkLinearCost reports the CPU time per key or command, which must not grow with their number. Run it with -benchtime 10x for the
// first calls of a script, and with more for the steady state.
func BenchmarkLinearCost(b *testing.B) {
	for _, g := range growingRequests {
		for _, n := range []int{100, 1000, 10_000} {
			b.Run(fmt.Sprint(g.name, "/", n), func(b *testing.B) {
				setUp, run, cpu := g.start(b, n)
				var node, servers time.Duration
				for b.Loop() {
					setUp()
					nodeBefore, serversBefore := cpu()
					run()
					nodeAfter, serversAfter := cpu()
					node, servers = node+nodeAfter-nodeBefore, servers+serversAfter-serversBefore
				}
				b.ReportMetric(float64(node)/float64(b.N*n), "node-ns/key")
				b.ReportMetric(float64(servers)/float64(b.N*n), "server-ns/key")
			})
		}
	}
}

// The test compares the servers' CPU times within one run, which other load hardly changes.
func TestServerWorkIsLinear(t *testing.T) {
	resptest.Long(t)
	for _, g := range growingRequests {
		if !slices.Contains([]string{"tag/one-group", "tag/refused", "tag/user", "script/one-group"}, g.name) {
			continue
		}
		t.Run(g.name, func(t *testing.T) {
			t.Parallel()
			resptest.Needs(t, 7, 0)
			perKey := func(n int) time.Duration {
				setUp, run, cpu := g.start(t, n)
				setUp()
				_, before := cpu()
				run()
				_, after := cpu()
				return (after - before) / time.Duration(n)
			}
			// The fixed cost of a call favors the larger one. Quadratic work makes the ratio 30.
			if small, large := perKey(200), perKey(6000); large > 5*small {
				t.Errorf("a key costs %v of CPU among 200, and %v among 6,000", small, large)
			}
		})
	}
}
