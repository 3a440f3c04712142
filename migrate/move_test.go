package migrate

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"

	"codis/migrate/fence"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// mustPipeline sends commands in one pipeline, which is much faster on a busy machine.
func mustPipeline(tb testing.TB, c *resp.Client, commands [][]string) []resp.Reply {
	tb.Helper()
	replies, err := c.Pipeline(tb.Context(), commands...)
	if err != nil {
		tb.Fatal(err)
	}
	return replies
}

// contents returns the digest and expiry of every key on a server, indexed by "db/key".
func contents(tb testing.TB, s *resptest.Server) map[string]string {
	tb.Helper()
	all, c := map[string]string{}, s.Client(tb)
	info := resp.ParseInfo(resptest.Do(tb, c, "INFO", "keyspace").Text())
	for name := range info {
		db, ok := strings.CutPrefix(name, "db")
		if !ok {
			continue
		}
		resptest.Do(tb, c, "SELECT", db)
		for cursor := "0"; ; {
			r := resptest.Do(tb, c, "SCAN", cursor, "COUNT", "1000")
			var cmds [][]string
			for _, key := range r.Array[1].Strings() {
				cmds = append(cmds, []string{"DEBUG", "DIGEST-VALUE", key}, []string{"PEXPIRETIME", key})
			}
			results := mustPipeline(tb, c, cmds)
			for i, key := range r.Array[1].Strings() {
				replies := results[2*i:]
				value := replies[0].Array[0].Text() + " expires " + replies[1].Text()
				if strings.HasPrefix(key, "stream:") { // the digest omits consumer groups
					value += fmt.Sprint(resptest.Do(tb, c, "XINFO", "STREAM", key, "FULL"))
				}
				if replies[1].Int != -2 {
					all[db+"/"+key] = value
				}
			}
			if cursor = r.Array[0].Text(); cursor == "0" {
				break
			}
		}
	}
	return all
}

// checkSame reports every difference between got and want.
func checkSame(tb testing.TB, what string, got, want map[string]string) {
	tb.Helper()
	for _, key := range slices.Sorted(maps.Keys(want)) {
		if got[key] != want[key] {
			tb.Errorf("%s: %q is %q, want %q", what, key, got[key], want[key])
		}
	}
	for _, key := range slices.Sorted(maps.Keys(got)) {
		if _, ok := want[key]; !ok {
			tb.Errorf("%s: unexpected key %q (reserved: %v)", what, key, fence.IsReserved([]byte(key[strings.Index(key, "/")+1:])))
		}
	}
}

// fillTypes writes every Redis 7 data type to several databases.
func fillTypes(tb testing.TB, s *resptest.Server) {
	tb.Helper()
	c := s.Client(tb)
	for _, db := range []int{0, 3, 15} {
		resptest.Do(tb, c, "SELECT", strconv.Itoa(db))
		for i := range 40 {
			k := func(kind string) string { return fmt.Sprintf("%s:%d:%d", kind, db, i) }
			resptest.Do(tb, c, "SET", k("string"), strings.Repeat("v", i*50))
			resptest.Do(tb, c, "EVAL", setUntil, "1", k("ttl"), "v", strconv.Itoa(4_000_000_000_000+i))
			resptest.Do(tb, c, "RPUSH", k("list"), "a", "b", k("c"))
			resptest.Do(tb, c, "SADD", k("set"), "a", "b", k("c"))
			resptest.Do(tb, c, "SADD", k("intset"), "1", "2", strconv.Itoa(i))
			resptest.Do(tb, c, "ZADD", k("zset"), "1.5", "a", "-inf", k("b"))
			resptest.Do(tb, c, "HSET", k("hash"), "f", "v", "g", k("h"))
			resptest.Do(tb, c, "PFADD", k("hll"), "a", "b", k("c"))
			resptest.Do(tb, c, "GEOADD", k("geo"), "13.3", "38.1", "Palermo")
			resptest.Do(tb, c, "SETBIT", k("bits"), strconv.Itoa(i*100), "1")
			resptest.Do(tb, c, "EXPIREAT", k("hash"), "4000000000")
			resptest.Do(tb, c, "XADD", k("stream"), "1-1", "f", "v")
			resptest.Do(tb, c, "XADD", k("stream"), "2-1", "f", "w")
			resptest.Do(tb, c, "XADD", k("stream"), "2-2", "f", "x")
			resptest.Do(tb, c, "XGROUP", "CREATE", k("stream"), "g", "0")
			resptest.Do(tb, c, "XREADGROUP", "GROUP", "g", "me", "COUNT", "2", "STREAMS", k("stream"), ">")
			resptest.Do(tb, c, "XACK", k("stream"), "g", "1-1")
			resptest.Do(tb, c, "XDEL", k("stream"), "2-2")
		}
	}
	resptest.Do(tb, c, "SELECT", "0")
	resptest.Do(tb, c, "SET", "\x00odd\r\n{}", "binary \x00\xff")
	resptest.Do(tb, c, "SET", "large", strings.Repeat("large value ", 400_000))
	// Collections that are too large for any compact encoding.
	resptest.Do(tb, c, "EVAL", "for i=1,20000 do redis.call('HSET','bighash','f'..i,'v'..i) redis.call('ZADD','bigzset',i,'m'..i) redis.call('RPUSH','biglist','e'..i) end return 1", "0")
}

// TestAllTypesMigrate migrates all slots and back again, and checks the masters and their replicas.
func TestAllTypesMigrate(t *testing.T) {
	resptest.Race(t)
	resptest.CheckLeaks(t)
	c := newCluster(t, layout{groups: 2, replicas: 1})
	c.assign(1)
	c.lead()
	fillTypes(t, c.master(1))
	want := contents(t, c.master(1))
	first := c.migrate(topology.JobOptions{}, topology.SlotMove{Start: 0, End: 1023, From: 1, To: 2})
	c.waitDone(first)
	checkSame(t, "source", contents(t, c.master(1)), nil)
	checkSame(t, "target", contents(t, c.master(2)), want)
	if p := c.job(first).Progress; p.SlotsDone != 1024 || p.Keys != int64(len(want)) || c.job(first).Reason != "" {
		t.Errorf("progress %+v", p)
	}
	back := c.migrate(topology.JobOptions{}, topology.SlotMove{Start: 0, End: 1023, From: 2, To: 1})
	c.waitDone(back)
	checkSame(t, "target", contents(t, c.master(2)), nil)
	checkSame(t, "source", contents(t, c.master(1)), want)
	for group, rest := range map[int]map[string]string{1: want, 2: nil} {
		resptest.WaitFor(t, "replica in sync", func() bool {
			r, err := c.master(group).Client(t).Do(t.Context(), "INFO", "replication")
			return err == nil && strings.Contains(r.Text(), "offset="+resp.ParseInfo(r.Text())["master_repl_offset"])
		})
		checkSame(t, "replica", contents(t, c.servers[group][1]), rest)
	}
}

func TestOnlySelectedSlotsMigrate(t *testing.T) {
	c := newCluster(t, layout{groups: 3})
	c.store.Must(topology.SettingSet{Name: "migrate-parallel", Value: "2"})
	c.store.Must(topology.SettingSet{Name: "migrate-batch-slots", Value: "3"})
	c.assign(1)
	client := c.master(1).Client(t)
	slots := map[string]int{}
	for i := range 3000 {
		key := fmt.Sprintf("key:%d", i)
		slots["0/"+key] = topology.SlotOf([]byte(key))
		resptest.Do(t, client, "SET", key, key)
	}
	all := contents(t, c.master(1))
	c.lead()
	job := c.migrate(topology.JobOptions{},
		topology.SlotMove{Start: 10, End: 30, From: 1, To: 2}, topology.SlotMove{Start: 200, End: 215, From: 1, To: 3}, topology.SlotMove{Start: 40, End: 40, From: 1, To: 2})
	c.waitDone(job)
	want := map[int]map[string]string{1: {}, 2: {}, 3: {}}
	for key, slot := range slots {
		group := 1
		if slot >= 10 && slot <= 30 || slot == 40 {
			group = 2
		} else if slot >= 200 && slot <= 215 {
			group = 3
		}
		want[group][key] = all[key]
	}
	for group := range want {
		checkSame(t, fmt.Sprintf("group %d", group), contents(t, c.master(group)), want[group])
	}
}

// TestWaitsForRepairs checks that nothing is copied before every node knows of the job. Until then, a repair could delete the
// copies as misplaced keys.
func TestWaitsForRepairs(t *testing.T) {
	t.Parallel()
	c := newCluster(t, layout{groups: 2})
	c.assign(1)
	resptest.Do(t, c.master(1).Client(t), "SET", "key", "v")
	slot := topology.SlotOf([]byte("key"))
	job := c.migrate(topology.JobOptions{}, topology.SlotMove{Start: slot, End: slot, From: 1, To: 2})
	target, waited := c.master(2).Client(t), false
	c.store.barrier = func(epoch uint64) []topology.Node {
		if r, err := target.Do(t.Context(), "DBSIZE"); !waited && (err != nil || epoch < job || r.Int > 0) {
			t.Errorf("a barrier of epoch %d, when the target has %d keys; %v", epoch, r.Int, err)
		}
		waited = true
		return nil
	}
	c.lead()
	c.waitDone(job)
}
