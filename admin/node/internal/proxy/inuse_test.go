package proxy_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"codis/admin"
	"codis/admin/node/internal/nodetest"
	"codis/router/resp"
	"codis/router/resp/resptest"
	"codis/testdata/lab/inuse"
)

// inUse is a cluster in use with the default settings.
type inUse struct {
	auto
	*inuse.Cluster
}

func (u inUse) rules() (rules []admin.Rule) {
	nodetest.Must(u.t, json.Unmarshal([]byte(u.do("CODIS.JSON CODIS.COLOCATE LIST")), &rules))
	return rules
}

// step runs a subtest, and checks the kinds of the rules that it has added, and that the cluster's keys have stayed sharded.
func (u inUse) step(name, kinds string, test func(u inUse)) {
	u.t.Run(name, func(t *testing.T) {
		u.t = t
		before := u.rules()
		test(u)
		var added []string
		for _, r := range u.rules() {
			if !slices.ContainsFunc(before, func(old admin.Rule) bool { return old.Name == r.Name }) {
				added = append(added, r.Kind)
			}
		}
		if got := strings.Join(slices.Compact(slices.Sorted(slices.Values(added))), " "); got != kinds {
			t.Errorf("got rules of the kinds %q, want %q: %s", got, kinds, u.do("CODIS.COLOCATE LIST"))
		}
		for _, kind := range []inuse.Kind{inuse.Cache, inuse.Session, inuse.Entity} {
			u.wantSharded(func(i int) string { return inuse.Key(kind, 1000+i) })
		}
	})
}

func (u inUse) wantSharded(key func(i int) string) {
	u.t.Helper()
	lookup, groups := []string{"CODIS.SLOT"}, map[int64]bool{}
	for i := range 60 {
		lookup = append(lookup, key(i))
	}
	for _, row := range nodetest.Do(u.t, u.addr, lookup...).Array {
		groups[row.Array[1].Int] = true
	}
	if len(groups) != inuse.Groups {
		u.t.Errorf("keys like %s are only in the groups %v", key(0), groups)
	}
}

// wantAll runs a pipeline n times, and fails on any error. A # in it stands for the number of the run.
func (u inUse) wantAll(n int, format string) {
	u.t.Helper()
	client := nodetest.DialNode(u.t, u.addr)
	defer client.Close()
	for i := range n {
		lines := strings.ReplaceAll(format, "#", fmt.Sprint(i))
		if got := try(u.t, client, lines+"; ECHO fine"); got != "fine" {
			u.t.Errorf("%s: %s", lines, got)
			return
		}
	}
}

// remedies returns the commands that a text offers. They must need no quotes.
func remedies(text string) (commands [][]string) {
	for _, part := range strings.Split(text, "CODIS.COLOCATE ADD")[1:] {
		part, _, _ = strings.Cut(part, " to ")
		part, _, _ = strings.Cut(part, ";")
		commands = append(commands, strings.Fields("CODIS.COLOCATE ADD"+part))
	}
	return commands
}

func (u inUse) apply(command []string) {
	u.t.Helper()
	nodetest.WaitDone(u.t, u.addr, nodetest.Do(u.t, u.addr, command...).Int)
}

func TestOrdinaryTrafficKeepsAFullClusterSharded(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	c := nodetest.StartInUse(t, inuse.Options{})
	u := inUse{auto{t: t, addr: c.Addr}, c.Cluster}
	u.step("a pipeline of TTL over a SCAN page", "", func(u inUse) {
		lines := "MULTI"
		for _, key := range nodetest.Do(u.t, u.addr, "SCAN", "0", "MATCH", "[cs]*", "COUNT", "200").Array[1].Strings() {
			lines += "; TTL " + key
		}
		u.wantAll(3, lines+"; TTL user:1; EXEC")
	})
	u.step("set_many", "", func(u inUse) {
		u.wantAll(30, "MULTI; MSET :1:a# 1 :1:b# 2 cache:page:# 3; EXPIRE :1:a# 300; EXPIRE :1:b# 300; EXPIRE cache:page:# 300; EXEC")
		u.want("MULTI; GET :1:a7; TTL :1:b7; MGET :1:b8 cache:page:9; EXEC", "1 ", "[2 3 ]")
	})
	u.step("a reader's DBSIZE", "", func(u inUse) {
		u.want("ACL SETUSER reader on >pw ~* +@read +@transaction +@connection; AUTH reader pw; MULTI; DBSIZE; EXEC")
		u.want("AUTH reader pw; SELECT 3; WATCH k; MULTI; DBSIZE; EXEC", "may only read")
	})
	u.step("restarts of Celery and Sidekiq", "exact pin", func(u inUse) {
		for pid, id := range []string{"dea69c59c6a4", "91134881bef7", "cd3a5c0c230f", "57f30f1601f4", "c263e3372d7d"} {
			u.wantAll(2, strings.NewReplacer("ID", id, "812", fmt.Sprint(812+pid)).Replace("MULTI; LLEN ID.reply.celery.pidbox; LLEN ID.reply.celery.pidbox\x06\x163; EXEC; "+
				"MULTI; ZADD unacked_index 1 ID; HSET unacked ID message; EXEC; "+
				"MULTI; SADD processes web:812:ID; EXISTS web:812:ID; HSET web:812:ID beat #; EXPIRE web:812:ID 60; RPOP web:812:ID-signals; EXEC"))
		}
	})
	u.step("a script without keys", "", func(u inUse) {
		u.wantAll(10, "SET health# fine")
		for i := range 10 {
			u.want(fmt.Sprintf("EVAL return(redis.call('get','health%d')) 0", i), "fine")
		}
	})
	u.step("30 models", "object", func(u inUse) {
		var clients sync.WaitGroup
		for _, model := range append([]string{"user"}, strings.Split("abcdefghijklmnopqrstuvwxyzABC", "")...) {
			clients.Go(func() {
				u.wantAll(8, strings.ReplaceAll("MULTI; HSET M:# plan free; SADD M:#:tags new; EXEC", "M:", model+":"))
				u.wantSharded(func(i int) string { return fmt.Sprintf("%s:%d:tags", model, i) })
			})
		}
		clients.Wait()
		u.want("HGET user:7 name", "uuu")
		u.wantAll(20, "WATCH user:1#; MULTI; SADD user:1#:tags a; SUNIONSTORE user:1#:copy user:1#:tags; EXEC")
	})
	u.step("a script that deletes by pattern", "pin", func(u inUse) {
		const purge = "local keys = redis.call('keys', ARGV[1]) for _, k in ipairs(keys) do redis.call('del', k) end return #keys"
		u.fill("view:", 300, "v")
		if got := nodetest.Do(u.t, u.addr, "EVAL", purge, "0", "view:*").Int; got != 300 {
			u.t.Errorf("it has deleted %d of 300 keys", got)
		}
		nodetest.WantError(u.t, u.addr, "CODIS.COLOCATE ADD cache-page PREFIX cache:page:", "EVAL", purge, "0", "cache:page:*")
		u.want("EXISTS cache:page:1000 cache:page:1001 cache:page:1002 cache:page:1003", "4")
	})
	u.step("a rate limiter's rare branch", "object", func(u inUse) {
		const limiter = "if redis.call('incr', KEYS[1]) > 25 then redis.call('set', 'ban:' .. ARGV[1], 1) return 0 end return 1"
		client, failures := nodetest.DialNode(u.t, u.addr), 0
		for id := range 30 {
			for reply := (resp.Reply{Int: 1}); reply.Int == 1; {
				var err error
				if reply, err = client.Do(u.t.Context(), "EVAL", limiter, "1", fmt.Sprint("rate:", id), fmt.Sprint(id)); err != nil {
					if reply.Int, failures = 1, failures+1; failures > 1 {
						u.t.Fatal(err)
					}
				}
			}
			u.want(fmt.Sprint("GET ban:", id), "1")
		}
	})
	u.step("too large for a rule", "exact split", func(u inUse) {
		const touch = "MULTI; APPEND cache:page:# x; INCR hits:1#; EXEC"
		u.wantAll(1, touch)
		problem := nodetest.AwaitWarning(u.t, u.addr, "script-keys", "hits:", "further ones fail") // the refused script has the same keys
		u.want("CODIS.CONFIG SET colocate-max-rules 1")
		defer u.want("CODIS.CONFIG RESET colocate-max-rules")
		refusal := u.do(strings.ReplaceAll(touch, "#", "500"))
		offered := remedies(refusal)
		if len(offered) != 2 || !slices.Equal(offered[1], remedies(problem.Text)[1]) {
			u.t.Fatalf("the error is %q, and the problem %q", refusal, problem.Text)
		}
		u.want(strings.Join(offered[0], " ")+" DRYRUN", "keys")
		u.apply(offered[1])
		u.wantAll(200, touch)
		u.want("MULTI; APPEND cache:page:1 x; INCR session:11; EXEC; MULTI; APPEND cache:page:2 x; INCR session:12; EXEC", "CROSSSLOT")
	})
	memory, err := u.Memory(t.Context())
	if nodetest.Must(t, err); slices.Max(memory)*100 > (memory[0]+memory[1]+memory[2])/3*125 {
		t.Errorf("the groups use %v bytes", memory)
	}
	if left := u.do("CODIS.FSCK"); strings.Trim(left, "[]") != "" {
		t.Errorf("fsck reports %s", left)
	}
}

func TestRulesInAFullCache(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	c := nodetest.StartInUse(t, inuse.Options{Evict: "volatile-lru", MaxMemory: 16 << 20})
	u := inUse{auto{t: t, addr: c.Addr}, c.Cluster}
	u.step("RENAME", "", func(u inUse) { u.wantAll(20, "SET new:# 1; RENAME new:# old:1#") })
	u.step("SMOVE", "exact pin", func(u inUse) { u.wantAll(20, "SADD tmp:# 1; SMOVE tmp:# done:1# 1") })
	u.step("an object", "object", func(u inUse) { u.wantAll(20, "MULTI; HSET order:# f v; SADD order:#:tags a; EXEC") })
}
