package router

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// spread is a router with three groups that can add no rule, and a plain server.
type spread struct {
	pair
	r       *Router
	servers []*resptest.Server
	// names replaces $1 to $3 with a key of that group.
	names *strings.Replacer
}

func newSpread(t *testing.T) *spread {
	resptest.EveryServer(t)
	t.Parallel()
	resptest.Needs(t, 7, 0)
	r, servers := newCluster(t, 3, Config{Loops: 1}, "transactions", "batch")
	changeState(r, func(s *topology.State) {
		for _, g := range s.Groups {
			g.Servers[0].Version = resp.ParseInfo(servers[0].Do(t, "INFO"))["redis_version"]
		}
		s.Rules = []topology.Rule{{Name: "s", Kind: topology.RuleSplit, Prefixes: []string{"s:"}}}
	})
	names := strings.NewReplacer("$1", keysOf(r, 1, 1, "s:")[0], "$2", keysOf(r, 2, 1, "s:")[0], "$3", keysOf(r, 3, 1, "s:")[0])
	return &spread{pair{t, dialWire(t, r), dialAddr(t, resptest.StartRedis(t).Addr)}, r, servers, names}
}

func (c *spread) args(line string) []string { return strings.Fields(c.names.Replace(line)) }

// run compares the replies to commands that are separated by semicolons. It ignores the order of sets, and a score's last digit if that
// does not change its value.
func (c *spread) run(lines string) {
	c.tb.Helper()
	for line := range strings.SplitSeq(lines, ";") {
		args := c.args(line)
		canonical := func(w *wire) []string {
			parts := strings.Split(w.do(args...), "\r\n")
			for i, part := range parts {
				if f, err := strconv.ParseFloat(strings.TrimPrefix(part, ","), 64); err == nil && len(part) > 15 && i > 0 {
					parts[i-1], parts[i] = "", fmt.Sprint(f)
				}
			}
			if args[0][0] == 'S' {
				slices.Sort(parts)
			}
			return parts
		}
		if got, want := canonical(c.routed), canonical(c.plain); !slices.Equal(got, want) {
			c.tb.Fatalf("%.200s:\nrouted %.600s\nplain  %.600s", line, fmt.Sprint(got), fmt.Sprint(want))
		}
	}
}

func TestSetOperationsAcrossGroupsMatchRedis(t *testing.T) {
	c, random := newSpread(t), rand.New(rand.NewPCG(1, 2))
	pick := func(choices string) string { all := strings.Split(choices, "|"); return all[random.IntN(len(all))] }
	number := func() string {
		return pick(fmt.Sprint("1|2|-3|0|0.1|inf|-inf|", random.Float64(), "|", float64(random.IntN(999))*math.Pow10(random.IntN(30)-12)))
	}
	repeat := func(n int, one func() string) (text string) {
		for range n {
			text += " " + one()
		}
		return text
	}
	c.run("SET text 1")
	for round := range 1500 {
		if round%150 == 0 {
			c.routed.do("HELLO", fmt.Sprint(2+round/150%2))
			c.plain.do("HELLO", fmt.Sprint(2+round/150%2))
			for i, size := range []int{1, 4, 9, 20, 1500} {
				member := func() string { return fmt.Sprint(pick("|m"), random.IntN(size+3)) }
				c.run(fmt.Sprintf("DEL S%d Z%[1]d; SADD S%[1]d %s; ZADD Z%[1]d %s", i, repeat(size, member), repeat(size, func() string { return number() + " " + member() })))
			}
		}
		kind, name, n := pick("S|Z|Z"), pick("INTER|UNION|DIFF|INTERCARD|INTERSTORE out|UNIONSTORE out|DIFFSTORE out"), 2+random.IntN(3)
		line := repeat(n, func() string {
			return pick(strings.Repeat(fmt.Sprint(kind, random.IntN(9)/2, "|"), 20) + "S2|S4|none|text")
		})
		if name == "INTERCARD" {
			line = fmt.Sprint(" ", n, line, pick("| LIMIT 2| limit 0| LIMIT -1"))
		} else if kind == "Z" {
			line = fmt.Sprint(" ", n, line, pick("|| WEIGHTS"+repeat(n, number)), pick("|||| AGGREGATE MIN| aggregate max| AGGREGATE COUNT| WEIGHTS x"), pick("| WITHSCORES"))
		}
		if c.run(kind + name + line); strings.HasSuffix(name, "out") {
			c.run("TTL out; SMEMBERS out; ZRANGE out 0 -1 WITHSCORES; SETEX out 100 old; PERSIST out")
		}
	}
	c.run("SETEX $1 100 old; ZADD $2 1 a 2 b 3 c; ZRANGESTORE $1 $2 5 2 BYSCORE REV; TTL $1; ZRANGE $1 0 -1 WITHSCORES; ZRANGESTORE $1 $3 0 x; DBSIZE")
	c.routed.wantPrefix("-CROSSSLOT", c.args("ZUNIONSTORE $1 2 $1 $2")...)
}

func TestPFCOUNTAcrossGroupsMatchesRedis(t *testing.T) {
	c := newSpread(t)
	c.run("PFCOUNT $1 $2; PFADD $1; PFCOUNT $1 $2")
	for i := range 17 {
		c.same("EVAL", "for i = 1, 2 ^ ARGV[1] do redis.call('pfadd', KEYS[1], i * ARGV[1]) end", "1", c.args("$1 $2 $3")[i%3], fmt.Sprint(i))
		c.run("PFCOUNT $1 $2; PFCOUNT $3 none $2 $1")
	}
	c.run("DEL $1; PFADD $1 a; APPEND $1 junk; PFCOUNT $2 $1; SET $1 text; PFCOUNT $2 $1; DEL $1; SADD $1 a; PFCOUNT $2 $1")
}

func TestReadsAcrossGroupsWriteNothing(t *testing.T) {
	c := newSpread(t)
	c.run("SADD $1 a b; SADD $2 b c; SADD $3 old; MULTI; SINTER $1 $2; SCARD $3; SDIFF $2 $1; EXEC; MULTI; SINTER $2 $1; EXEC; MULTI; DEL $1")
	c.routed.do(c.args("SINTER $1 $2")...)
	c.routed.wantPrefix("-EXECABORT", "EXEC")
	c.plain.do("DISCARD")
	changes := func() (all string) {
		for _, server := range c.servers {
			server.Do(t, "CONFIG", "SET", "maxmemory", "1")
			all += resp.ParseInfo(server.Do(t, "INFO"))["rdb_changes_since_last_save"] + " "
		}
		return all
	}
	before := changes()
	c.run("SINTER $1 $2; ZUNION 2 $1 $2 WITHSCORES")
	c.routed.wantPrefix("-OOM", c.args("SUNIONSTORE $3 $1 $2")...)
	c.routed.wantPrefix("-OOM", c.args("RENAME $1 $3")...)
	if after := changes(); after != before {
		t.Errorf("the servers' writes went from %s to %s", before, after)
	}
}

func TestUnconfirmedStoreIsApplied(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 2, Config{}, "durability-replicas", "1", "durability-timeout", "10ms")
	w, from, to := dialWire(t, r), keysOf(r, 1, 1, "a")[0], keysOf(r, 2, 1, "b")[0]
	w.do("SADD", from, "m")
	w.wantPrefix(unconfirmedPrefix, "SUNIONSTORE", to, from)
	w.wantReply(":1\r\n", "SCARD", to)
}

func TestLargeOperandsNeedARule(t *testing.T) {
	c := newSpread(t)
	c.same("EVAL", "for i = 1, 100 do redis.call('sadd', KEYS[1], i .. string.rep('x', 100000)) end", "1", c.args("$1")[0])
	c.run("SADD $1 a; SADD $2 a b; SINTER $1 $2; SDIFF $2 $1; SREM $1 a")
	c.routed.send(c.names.Replace("SUNION $1 $2\r\nSUNIONSTORE $3 $2 none\r\n"))
	c.routed.wantNextPrefix("-CROSSSLOT")
	c.routed.wantNext(":2\r\n")
	c.run("MULTI; SUNION $1 $2")
	c.routed.wantPart("CROSSSLOT", "EXEC")
	c.routed.do(c.args("SPOP $1 70")...)
	c.routed.wantReply(":32\r\n", c.args("SUNIONSTORE $3 $1 $2")...)
	c.r.budget.used.Add(c.r.MemoryBudget() / 4 * 3)
	c.routed.wantPrefix("-OOM the command's operands", c.args("SUNION $1 $2")...)
}

func TestStreamsAndStringsAcrossGroupsMatchRedis(t *testing.T) {
	c := newSpread(t)
	for _, protocol := range []string{"2", "3"} {
		c.routed.do("HELLO", protocol)
		c.plain.do("HELLO", protocol)
		c.run("DEL $1 $2 $3; XADD $1 1 a b; XADD $1 2 c d; XADD $3 5 e f")
		for _, options := range []string{"", "COUNT 1", "BLOCK 10", "BLOCK 10 COUNT 1", "COUNT x"} {
			for _, ids := range []string{"0 0 0", "9 9 1", "9 9 9", "$ $ 0", "$ $ $", "0 0 x", "+ + +"} {
				c.run("XREAD " + options + " STREAMS $3 $2 $1 " + ids)
			}
		}
		reader := dialWire(t, c.r)
		reader.send(c.names.Replace("XREAD BLOCK 0 STREAMS $1 $2 $3 $ $ $\r\n"))
		waitBlocked(t, c.r, 1)
		c.run("XADD $3 6 new entry")
		reader.wantNextPart("6-0")
	}
	if !strings.HasPrefix(c.plain.do("XREAD", "STREAMS", "s", "+"), "-") {
		reader := dialWire(t, c.r)
		reader.send("XREAD BLOCK 0 STREAMS s +\r\n")
		waitBlocked(t, c.r, 1)
		dialWire(t, c.r).send("XADD s 1 a b\r\nXADD s 2 a b\r\nXADD s 3 a b\r\n")
		reader.wantNextPart("s\r\n*1\r\n*2\r\n$3\r\n1-0")
	}
	if !strings.HasPrefix(c.plain.do("MSETEX", "1", "k", "v"), "-") {
		c.run("MSETEX 3 $1 a $2 b $1 c EXAT 9999999999; MSETEX 2 $2 d $3 e KEEPTTL; MSETEX 2 $1 x $2 x EX -1; MGET $1 $2 $3; EXPIRETIME $2; TTL $3")
		c.routed.wantPrefix("-CROSSSLOT", c.args("MSETEX 2 $1 a $2 b NX")...)
	}
}

func TestSplitRuleCoversRenameAndCopy(t *testing.T) {
	c := newSpread(t)
	c.run("RENAME $1 $2; COPY $1 $2; HSET $1 f v; EXPIRE $1 999; SET $2 old; RENAMENX $1 $2; COPY $1 $2; GET $2; COPY $1 $2 REPLACE; PERSIST $2")
	c.run("RENAMENX $1 $3; PERSIST $3; RENAME $3 $2; TTL $2; HGETALL $2; EXISTS $1 $3")
	c.run("COPY $2 $1 bogus; XREAD STREAMS $1 $2 0 0 0; XREAD bogus STREAMS $1 $2 0 0")
	c.run("SET s:new v; RENAME s:new s:live; COPY s:live s:old; MGET s:new s:live s:old")
	c.routed.wantPrefix("-CROSSSLOT", "RENAME", "s:live", "other")

	// Each increment is either renamed or still in the source.
	var writer sync.WaitGroup
	w, total := dialWire(t, c.r), 0
	writer.Go(func() {
		for range 500 {
			w.do(c.args("INCR $1")...)
		}
	})
	collect := func() {
		if c.routed.do(c.args("RENAME $1 $2")...) == okText {
			total += int(resptest.Parse(t, c.routed.do(c.args("INCRBY $2 0")...)).Int)
		}
	}
	for range 100 {
		collect()
	}
	writer.Wait()
	if collect(); total != 500 {
		t.Errorf("got %d of 500 increments", total)
	}
}

func TestFullGroupLeavesTheOldOrTheNewKey(t *testing.T) {
	c := newSpread(t)
	w := c.routed
	for i := range 120 {
		w.wantPart("OK", fmt.Sprintf("SET old%d v", i))
	}
	c.servers[0].Do(t, "CONFIG", "SET", "maxmemory", "1")
	for i, size := 0, 1; i < 120; i, size = i+size, size%3+1 {
		w.do("MULTI")
		for k := i; k < i+size; k++ {
			w.do("DEL", fmt.Sprint("old", k))
			w.do("SETEX", fmt.Sprint("new", k), "999", "v")
		}
		failed := strings.Contains(w.do("EXEC"), "OOM")
		for k := i; k < i+size; k++ {
			if got := w.do("EXISTS", fmt.Sprint("old", k), fmt.Sprint("new", k)); got == ":0\r\n" || !failed && got != ":1\r\n" {
				t.Errorf("session %d has %q keys", k, got)
			}
		}
	}
}
