package habits_test

import (
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"codis/admin/cli"
	"codis/admin/node/internal/nodetest"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

const saveUser = "MULTI; HINCRBY user:# saves 1; SADD user:#:tags a; EXEC"

// ruleless lists the habits that need no rule.
var ruleless = []string{
	"MULTI; GET session:#; SETEX session:@ 900 v#; EXPIRE user:# 9000; DEL session:#; EXEC",
	"MULTI; MSET :1:a:# 1 :1:b:# 2; EXPIRE :1:a:# 900; EXPIRE :1:b:# 900; EXEC; DEL :1:a:# :1:b:#",
	"MULTI; SETEX app:1:page:# 900 a; SETEX app:1:page:@ 900 b; EXEC; DEL app:1:page:# app:1:page:@",
	"MULTI; SETEX app:v2:home 900 #; SETEX app:v2:about 900 #; EXEC",
	"MULTI; EXISTS user:#; TTL likes:#; EXEC",
	"SADD follows:# 1 2; SADD follows:@ 2 3; SINTER follows:# follows:@; SUNIONSTORE both:# follows:# follows:@; DEL both:# follows:@",
	"ZADD day:# 1 a; ZADD day:@ 2 a; ZUNION 2 day:# day:@ WITHSCORES; ZINTERSTORE week:# 2 day:# day:@; DEL day:# day:@ week:#",
	"PFADD seen:# a b; PFADD seen:@ b c; PFCOUNT seen:# seen:@; DEL seen:# seen:@",
	"XADD room:# 1 m #; XREAD BLOCK 1000 STREAMS room:@ room:# 0 0; DEL room:#",
	"HSET login:# user #; RENAME login:# login:@; COPY login:@ login:#; RENAMENX login:# login:@; HGETALL login:@; DEL login:# login:@",
}

// newer holds further such habits, by the command that only some servers have.
var newer = map[string]string{
	"MSETEX":    "MSETEX 2 token:# a token:@ b EX 900; DEL token:# token:@",
	"JSON.MGET": "JSON.SET item:# $ #; JSON.MGET item:# item:@ $; DEL item:#",
}

// objects lists the habits that need a rule for objects.
var objects = []string{
	saveUser,
	"MULTI; HINCRBY user:# saves 1; SADD tags:# a; EXEC",
	"SET lock:page:# me; EVAL redis.call('set',KEYS[1],1)return(redis.call('del',KEYS[2])) 2 page:# lock:page:#",
	"EVAL return(redis.call('scard','tags:'..ARGV[1])) 1 user:# #",
	"MULTI; SETEX doc:#:body 900 #; SETEX doc:#:etag 900 #; EXEC; MGET doc:#:body doc:#:etag",
	"SET draft:# v#; RENAME draft:# post:#; GETDEL post:#",
}

func TestHabitsNeedNoAdminCommand(t *testing.T) {
	t.Parallel()
	for _, start := range []string{"empty", "half full"} {
		t.Run(start, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t, 3, maxMemory)
			ruleless := slices.Clip(ruleless)
			for name, habit := range newer {
				if len(nodetest.MustDo(t, c.plain, "COMMAND", "INFO", name).Array[0].Array) > 0 {
					ruleless = append(ruleless, habit)
				}
			}
			if start == "half full" {
				c.fill()
			}
			for _, habit := range ruleless {
				if c.compare(habit, 0, firstCalls); len(c.state().Rules) > 0 {
					t.Fatalf("%s: got the rules %+v", habit, c.state().Rules)
				}
			}
			for _, habit := range objects {
				c.compare(habit, 0, firstCalls)
			}
			if start == "empty" {
				c.fill()
			}
			rules := c.state().Rules
			for _, habit := range slices.Concat(ruleless, objects) {
				c.compare(habit, firstCalls, calls)
			}
			for _, r := range c.state().Rules {
				if r.Kind == topology.RulePin || !slices.ContainsFunc(rules, func(early topology.Rule) bool { return early.Name == r.Name }) {
					t.Errorf("got the rule %+v", r)
				}
			}
			c.wantBalanced()
			c.compare("DBSIZE", 0, 1)
			c.awaitHealthy()
		})
	}
}

// TestUnshardableHabits checks that such a habit either keeps working, or is reported early with a remedy that works.
func TestUnshardableHabits(t *testing.T) {
	t.Parallel()
	const (
		index = "MULTI; HINCRBY user:# saves 1; ZADD users # #; EXEC"
		watch = "WATCH user:# user:@; MULTI; HINCRBY user:# coins -1; HINCRBY user:@ coins 1; EXEC"
	)
	for _, h := range []struct {
		name, habit, memory string
		// commands is part of the problem, or empty for a cluster that starts empty.
		commands string
		split    bool
	}{
		{"an index", index, maxMemory, "sends MULTI HINCRBY ZADD EXEC", true},
		{"WATCH", watch, "26mb", "sends WATCH", false},
		{"a cluster that starts empty", index + "; " + watch + "; RENAME user:# user:@", "40mb", "", false},
	} {
		t.Run(h.name, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t, 3, h.memory)
			if h.commands == "" {
				c.compare(h.habit, 0, firstCalls)
				c.fill()
			} else {
				c.fill().compare(h.habit, 0, firstCalls)
				remedies := c.awaitDegraded("cross-slot", h.commands)
				if len(remedies) != 1 || slices.Contains(remedies[0], "SPLIT") != h.split {
					t.Fatalf("got the remedies %q", remedies)
				}
				c.apply(remedies[0])
			}
			c.compare(h.habit, firstCalls, calls)
			c.awaitHealthy()
		})
	}
}

func TestBatchOfOneObjectIsAtomic(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3, maxMemory)
	const docs = 200
	other := nodetest.DialNode(t, c.Addr(0))
	for i := range docs {
		var writer sync.WaitGroup
		writer.Go(func() { c.send(other, expand("MULTI; SETEX doc:#:etag 900 a; SETEX doc:#:body 900 a; EXEC", i, i+1)) })
		c.send(c.node, expand("MULTI; SETEX doc:#:body 900 b; SETEX doc:#:etag 900 b; EXEC", i, i+1))
		writer.Wait()
	}
	for i, pair := range c.send(c.node, expand("MGET doc:#:body doc:#:etag", 0, docs)) {
		if v := pair.Strings(); v[0] != v[1] || v[0] == "" {
			t.Errorf("document %d is %q", i, v)
		}
	}
	// A cache's version looks like an ID.
	for _, page := range strings.Fields("home about help news jobs") {
		c.compare("MULTI; SETEX site:#:"+page+" 900 a; SETEX site:#:menu 900 b; EXEC", 1, 3)
	}
	if c.count(topology.RuleObject) != 1 || len(c.state().Rules) > 5 {
		t.Errorf("got the rules %+v", c.state().Rules)
	}
}

func TestRuleDoesNotSeparateObjects(t *testing.T) {
	t.Parallel()
	for _, first := range []string{"objects", "pairs"} {
		t.Run(first+" first", func(t *testing.T) {
			t.Parallel()
			c := newCluster(t, 3, maxMemory).fill()
			nodetest.Do(t, c.addr, "CODIS.CONFIG", "SET", "colocate-max-rules", "10")
			if first == "objects" {
				c.compare(saveUser, 0, 1)
			}
			nodetest.WantText(t, c.refusal("SMOVE user:#:tags user:@:tags none", 0, 150), "CROSSSLOT")
			if remedies := c.awaitDegraded("cross-slot", "sends SMOVE, which is refused", "hash tag"); remedies != nil {
				t.Errorf("got the remedies %q", remedies)
			}
			c.compare(saveUser, 0, 150)
			c.compare(saveUser, calls, calls+150)
			if first == "objects" {
				if n := c.count(topology.RuleExact); n > 0 {
					t.Errorf("%d rules have taken keys out of their objects", n)
				}
				time.Sleep(20 * time.Second) // part of the time for which stopped traffic is still reported
				c.awaitHealthy()
			}
		})
	}
}

func TestOneHabitLeavesExactKeysForOthers(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3, maxMemory).fill()
	bulk := "MULTI"
	for i := range 20 {
		bulk += fmt.Sprintf("; HSET user:#%02d name x", i)
	}
	bulk += "; EXEC"
	nodetest.WantText(t, c.refusal(bulk, 1, 111), "CROSSSLOT")
	c.compare("MULTI; SADD processes web:812:dea69c59c6a4; HSET web:812:dea69c59c6a4 beat 1; EXEC", 0, 1)
	if n := c.count(topology.RuleExact); n*20 > topology.MaxExactKeys/4 {
		t.Errorf("got %d rules for exact keys", n)
	}
	c.apply(c.awaitDegraded("cross-slot", "MULTI HSET EXEC, which is refused")[0])
	c.compare(bulk, 1, 111)
	resptest.WaitFor(t, "the remedy to free the rules", func() bool { return c.count(topology.RuleExact) == 1 })
}

// TestTagsWithAZeroByte invalidates a tag as Symfony's tag-aware cache does without a namespace.
func TestTagsWithAZeroByte(t *testing.T) {
	t.Parallel()
	const invalidate = "SET item.@ v; SADD \x00tags\x00tag# item.@; " +
		"EVAL table.foreach(redis.call('smembers',KEYS[1]),function(_,k)pcall(redis.call,'del',k)end)" +
		"return(redis.call('sunionstore','{'..KEYS[1]..'}'..KEYS[1],KEYS[1])+redis.call('del',KEYS[1])) 1 \x00tags\x00tag#; EXISTS item.@"
	newCluster(t, 3, maxMemory).fill().compare(invalidate, 0, 200)

	c := newCluster(t, 3, "26mb").fill()
	large := strings.ReplaceAll(invalidate, "item.", "user:") // these items are too many for an automatic rule
	c.compare(large, 0, firstCalls)
	line := cli.CommandLine(c.awaitDegraded("cross-slot", "sends EVAL")[0])
	if out, err := exec.Command("sh", "-c", nodetest.Binary(t)+strings.TrimPrefix(line, "codis")+" --addr "+c.addr).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", line, err, out)
	}
	c.awaitJobs()
	c.compare(large, firstCalls, 200)
}

// TestFirstTransactionWaitsOnlyForItsKeys counts cutovers, because times depend on the machine's load.
func TestFirstTransactionWaitsOnlyForItsKeys(t *testing.T) {
	t.Parallel()
	const groups = 6
	c := newCluster(t, groups, maxMemory)
	c.compare("SADD user:#:tags old", 0, 1000)
	owner := func(format string, id int) int {
		return c.state().Slots[topology.SlotOf(fmt.Appendf(nil, format, id))].Group
	}
	id := 0
	for id < 1000 && owner("user:%d:tags", id) != owner("user:%d", id)+1 { // this pair is in the job's last round
		id++
	}
	c.compare(saveUser, id, id+1)
	if j, running := c.state().RuleJob(); !running || j.Progress.SlotsDone > j.Progress.SlotsTotal/2 {
		t.Errorf("the transaction has waited for most of its job: %+v", j.Progress)
	}
	c.compare(saveUser+"; SCARD user:#:tags", 0, 1000)
}
