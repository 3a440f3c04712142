package proxy_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
	"codis/testdata/lab/schemes"
)

func (a *auto) awaitRuleJobs() {
	a.t.Helper()
	a.await("the rule jobs", func(s *topology.State) bool { return len(s.RuleJobs()) == 0 })
}

func (a *auto) wantNoOrphans() {
	a.t.Helper()
	a.awaitRuleJobs()
	if left := a.do("CODIS.FSCK"); strings.Trim(left, "[]") != "" {
		a.t.Errorf("fsck reports %s", left)
	}
}

// The keys exist before their rules do, so the jobs must move them.
func TestObjectsOfAnySchemeKeepTheirData(t *testing.T) {
	resptest.Long(t)
	a := newAuto(t, 2, 3)
	all := schemes.Known()
	for seed := range uint64(4) {
		all = append(all, schemes.Generate(rand.New(rand.NewPCG(seed, 0))))
	}
	for db, s := range all {
		const ids = 1100
		c, want, fill := nodetest.DialNode(t, a.addr), map[string]int64{}, []string{"MSET"}
		nodetest.MustDo(t, c, "SELECT", fmt.Sprint(db))
		for i := range ids {
			for _, key := range s.Request(i) {
				want[key], fill = 100, append(fill, key, "100")
			}
		}
		nodetest.MustDo(t, c, fill...)
		before, groups := len(a.state().Rules), map[int]int{}
		for i := range ids {
			commands := [][]string{{"MULTI"}}
			for _, key := range s.Request(i) {
				commands = append(commands, []string{"INCR", key})
			}
			replies, err := c.Pipeline(t.Context(), append(commands, []string{"EXEC"})...)
			nodetest.Must(t, err)
			for n, key := range s.Request(i) {
				if exec := replies[len(replies)-1]; exec.Err() != nil || exec.Array[n].Int != want[key]+1 {
					t.Fatalf("%q: got %s, want %d", s.Request(i), nodetest.Flat(exec), want[key]+1)
				}
				want[key]++
			}
		}
		a.awaitRuleJobs()
		state := a.state()
		placement := state.Placement()
		for key := range want {
			groups[state.Slots[placement.Slot(db, []byte(key))].Group]++
		}
		if rules := len(state.Rules) - before; rules > 12 || min(groups[1], groups[2], groups[3]) < len(want)/5 {
			t.Errorf("%q: %d rules, and the groups have %v keys", s.Request(0), rules, groups)
		}
		if n := nodetest.MustDo(t, c, "DBSIZE").Int; n != int64(len(want)) {
			t.Errorf("%q: %d of %d keys are left", s.Request(0), n, len(want))
		}
	}
	a.wantNoOrphans()
	for _, r := range a.state().Rules { // deleting the rules moves the keys back
		if r.HasPatterns() && *r.DB < 2 {
			nodetest.WaitDone(t, a.addr, a.job("CODIS.COLOCATE DEL "+r.Name+" SEPARATE"))
		}
	}
	a.want("DBSIZE", "2200")
	a.wantNoOrphans()
}

func TestObjectsThatGrewOnOneGroupStaySharded(t *testing.T) {
	a := newAuto(t, 1, 1)
	a.want("CODIS.GROUP ADD 2 " + resptest.StartRedis(t).Addr)
	publish := func(from, to int) {
		c := nodetest.DialNode(t, a.addr)
		for i := from; i < to; i++ {
			for _, room := range []string{fmt.Sprint("room:", i), strings.Repeat("x", 1+i%7) + string(rune('a'+i/7%26))} {
				if got := try(t, c, fmt.Sprintf("MULTI; RPUSH rt.log.%[1]s m; INCR rt.log.head.%[1]s; SET rt.seen.%[1]s. 1; EXEC", room)); !strings.HasSuffix(got, "OK ]") {
					t.Fatalf("%s: %s", room, got)
				}
			}
		}
	}
	publish(0, 50)
	nodetest.WaitDone(t, a.addr, a.job("CODIS.REBALANCE"))
	publish(50, 100)
	if s := a.state(); len(s.Rules) > 8 || slices.ContainsFunc(s.Rules, func(r topology.Rule) bool { return r.Kind == topology.RulePin }) {
		t.Errorf("got rules %s", a.do("CODIS.COLOCATE LIST"))
	}
}

func TestExactRuleTakesHashTagsAlong(t *testing.T) {
	a := newAuto(t, 1, 3)
	names := []string{resptest.Tag(0), resptest.Tag(500), resptest.Tag(1000)}
	for _, name := range names {
		a.want(fmt.Sprintf("MSET %[1]s 1 released:{%[1]s}:1 7", name))
	}
	a.want("MULTI; INCR "+strings.Join(names, "; INCR ")+"; EXEC", "2 2 2")
	for _, name := range names {
		a.want(fmt.Sprintf("MULTI; INCR %[1]s; INCR released:{%[1]s}:1; EXEC", name), "3 8")
	}
	if a.wantNoOrphans(); len(a.state().Jobs) != 1 {
		t.Errorf("got jobs %s", a.do("CODIS.JOBS"))
	}
}

func TestScriptGetsAPatternForItsUndeclaredKeys(t *testing.T) {
	resptest.Needs(t, 7, 0)
	a := newAuto(t, 1, 3)
	a.fill("user:tags:", 50, "10")
	for i := range 50 {
		a.want(fmt.Sprintf("EVAL return(redis.call('incr',KEYS[1])+redis.call('incr','user:tags:'..ARGV[1])) 1 user:%d %[1]d", i), "12")
	}
	if rules := a.state().Rules; len(rules) != 1 || !rules[0].HasPatterns() {
		t.Errorf("got rules %s", a.do("CODIS.COLOCATE LIST"))
	}
}

// These are the calls of django-cacheops without a key prefix.
func TestEmptyEntryOfKeysNeedsNoDatabase(t *testing.T) {
	resptest.Needs(t, 7, 0)
	a := newAuto(t, 1, 3)
	a.fill("other:", 3000, "v")
	const cache = "redis.call('set', KEYS[2], 1) redis.call('sadd', KEYS[1] .. 'conj:' .. ARGV[1] .. ':id=' .. ARGV[2], KEYS[2])"
	const invalidate = "return redis.call('del', unpack(redis.call('smembers', KEYS[1] .. 'conj:' .. ARGV[1] .. ':id=' .. ARGV[2])))"
	c := nodetest.DialNode(t, a.addr)
	for i := range 200 {
		table, id := []string{"user", "shop_item", "order", "page"}[i/50], fmt.Sprint(i)
		nodetest.MustDo(t, c, "EVAL", cache, "2", "", fmt.Sprintf("q:%032x", uint64(i+1)*0x9e3779b97f4a7c15), table, id)
		if n := nodetest.MustDo(t, c, "EVAL", invalidate, "1", "", table, id).Int; n != 1 {
			t.Fatalf("%s %s: invalidated %d queries", table, id, n)
		}
	}
	if rules := a.state().Rules; len(rules) > 2 || len(rules[0].Prefixes) == 0 {
		t.Errorf("got rules %s", a.do("CODIS.COLOCATE LIST"))
	}
}

func TestRefusedScriptIsNamedAndCanBeSplit(t *testing.T) {
	resptest.Long(t)
	resptest.Needs(t, 7, 0)
	a := newAuto(t, 1, 2)
	a.want("CODIS.CONFIG SET colocate-max-rules 1")
	a.want("EVAL return(redis.call('del',unpack(redis.call('keys','x:*')),'x:1')) 1 x:1")
	const pay = "EVAL return(redis.call('decr',KEYS[1])+redis.call('incr',KEYS[2])) 2 acct:%d bank:%d"
	var refusal string
	for i := 0; !strings.Contains(refusal, "CROSSSLOT") && i < 20; i++ {
		refusal = a.do(fmt.Sprintf(pay, i, 100+i))
	}
	sha := nodetest.Do(t, a.addr, "SCRIPT", "LOAD", strings.Fields(pay)[1]).Text()
	nodetest.AwaitWarning(t, a.addr, "cross-slot", "script "+sha, `with the keys "acct:`)
	offered := remedies(refusal)
	if len(offered) != 2 || !slices.Contains(offered[1], "SPLIT") {
		t.Fatalf("the error is %q", refusal)
	}
	nodetest.WaitDone(t, a.addr, nodetest.Do(t, a.addr, offered[1]...).Int)
	for i := 1000; i < 1200; i++ {
		a.want(fmt.Sprintf(pay, i, 2*i), "0")
	}
}

func TestRenewalSurvivesMigrationAndFailover(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	pair := nodetest.Replicated(t, 1)
	a := &auto{t: t, Cluster: nodetest.NewCluster(t, 1, []string{resptest.StartRedis(t).Addr}, nodetest.AddrsOf(pair), []string{resptest.StartRedis(t).Addr})}
	a.addr = a.Addr(0)
	a.want("CODIS.CONFIG SET hold-deadline 10s down-after 500ms")
	const locks, renew = 100, `local out = {} for n, k in ipairs(KEYS) do out[n] = redis.call('hexists', k, 'me')
		if out[n] == 1 then redis.call('pexpire', k, ARGV[1]) end end return out`
	call := []string{"EVAL", renew, fmt.Sprint(locks)}
	for i := range locks {
		call = append(call, fmt.Sprintf("user:%d:lock", i))
		a.want("HSET " + call[3+i] + " me 1")
	}
	var renewals atomic.Int64
	var watchdog sync.WaitGroup
	var stop atomic.Bool
	c := nodetest.DialNode(t, a.addr)
	watchdog.Go(func() {
		for !stop.Load() {
			reply, err := c.Do(t.Context(), append(call, fmt.Sprint(1_000_000*(1+renewals.Load())))...)
			if err != nil || strings.Count(nodetest.Flat(reply), "1") != locks {
				t.Errorf("got %s, %v", nodetest.Flat(reply), err)
				stop.Store(true)
			}
			renewals.Add(1)
		}
	})
	defer watchdog.Wait()
	defer stop.Store(true)
	for _, move := range []string{"0 200 2", "400 600 3", "900 1023 1"} {
		nodetest.WaitDone(t, a.addr, a.job("CODIS.MIGRATE "+move))
	}
	nodetest.WaitText(t, a.addr, "CODIS.GROUPS", "failover yes")
	pair[0].Kill()
	after := renewals.Load() + 3
	resptest.WaitFor(t, "renewals after the failover", func() bool { return renewals.Load() > after || stop.Load() })
	stop.Store(true)
	watchdog.Wait()
	for _, key := range call[3:] {
		if ttl := nodetest.Do(t, a.addr, "TTL", key).Int; (ttl+999)/1000 != renewals.Load() {
			t.Fatalf("%s has the TTL %d after %d renewals", key, ttl, renewals.Load())
		}
	}
	a.wantRules("")
}

func TestRenamesBetweenWordsPinNothing(t *testing.T) {
	a := newAuto(t, 1, 3)
	word := func(i int) string { return "user:" + string([]byte{'g' + byte(i%20), 'g' + byte(i/20%20), 'o'}) }
	for i := 0; i < 400; i += 2 {
		a.want(fmt.Sprintf("SET %[1]s %[3]d; RENAME %[1]s %[2]s; GET %[2]s", word(i), word(i+1), i), fmt.Sprint(i))
	}
	if rules := a.state().Rules; len(rules) > 8 || slices.ContainsFunc(rules, func(r topology.Rule) bool { return r.Kind != topology.RuleExact }) {
		t.Errorf("got rules %s", a.do("CODIS.COLOCATE LIST"))
	}
}
