package migrate

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// largeValues are scripts that store about 5 MB under names that start with KEYS[1]. The data does not compress.
var largeValues = map[string]string{
	"hash":         `for i=1,5000 do redis.call('HSET',KEYS[1],i,random(1000)) end`,
	"list":         `for i=1,5000 do redis.call('RPUSH',KEYS[1],random(1000)) end`,
	"stream":       `for i=1,5000 do redis.call('XADD',KEYS[1],i..'-1','f',random(1000)) end`,
	"string":       `for i=1,5000 do redis.call('APPEND',KEYS[1],random(1000)) end`,
	"many strings": `for i=1,2500 do redis.call('SET',KEYS[1]..i,random(2000)) end`,
	"many lists":   `for i=1,5000 do redis.call('RPUSH',KEYS[1]..i%16,random(1000)) end`,
}

const randomText = `local pool={} for i=1,100000 do pool[i]=string.char(math.random(0,255)) end pool=table.concat(pool)
local function random(n) local at=math.random(1,#pool-n) return pool:sub(at,at+n-1) end `

// limitMemory sets the source's maxmemory so that its current usage is the given fraction of it.
func (c *cluster) limitMemory(policy string, share float64) {
	used := resp.ParseInfo(c.at(1, "INFO", "memory")).Int("used_memory")
	c.at(1, "CONFIG", "SET", "maxmemory-policy", policy)
	c.at(1, "CONFIG", "SET", "maxmemory", fmt.Sprint(int64(float64(used)/share)))
}

// repeat calls f in a loop until stop is called.
func repeat(f func()) (stop func()) {
	done := make(chan struct{})
	var running sync.WaitGroup
	running.Go(func() {
		for {
			select {
			case <-done:
				return
			case <-time.After(200 * time.Microsecond):
				f()
			}
		}
	})
	return sync.OnceFunc(func() { close(done); running.Wait() })
}

// TestReadsFitTheSourceMemory checks that a nearly full source neither evicts keys nor rejects writes, and that a full one is still
// drained (SAFETY M8).
func TestReadsFitTheSourceMemory(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	resptest.Needs(t, 7, 0)
	slot := topology.SlotOf([]byte("{large}"))
	for name, script := range largeValues {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t, layout{groups: 2, args: []string{"--repl-backlog-size", "64kb"}})
			c.assign(1)
			c.at(1, "EVAL", `for i=1,2000 do redis.call('SET','{small}'..i,i,'EX',9999) end`, "0")
			c.at(1, "EVAL", randomText+script, "1", "{large}")
			c.at(1, "SETRANGE", "{small}padding", "10000000", "x") // about 2 MB stay free, of which connections and statistics take half
			want := contents(t, c.master(1))
			c.lead()
			move := func(from, to int) {
				c.waitDone(c.migrate(topology.JobOptions{}, topology.SlotMove{Start: slot, End: slot, From: from, To: to}))
			}
			for _, m := range []struct {
				policy string
				share  float64
			}{{"volatile-lru", 0.9}, {"noeviction", 0.9}, {"noeviction", 1.2}} {
				c.limitMemory(m.policy, m.share)
				client := c.master(1).Client(t)
				stop := repeat(func() {
					if _, err := client.Do(t.Context(), "SETNX", "{small}1", "1"); err != nil && m.share < 1 {
						t.Errorf("%+v: %v", m, err)
					}
				})
				t.Cleanup(stop)
				move(1, 2)
				stop()
				c.at(1, "CONFIG", "SET", "maxmemory", "0")
				if n := resp.ParseInfo(c.at(1, "INFO", "stats")).Int("evicted_keys"); n > 0 {
					t.Fatalf("%+v: %d keys were evicted", m, n)
				}
				move(2, 1)
			}
			checkSame(t, "after three round trips", contents(t, c.master(1)), want)
		})
	}
}

func TestPreflightWarnsOfTheBacklog(t *testing.T) {
	t.Parallel()
	c := newCluster(t, layout{groups: 2, args: []string{"--maxmemory", "20mb", "--repl-backlog-size", "30mb"}})
	c.assign(1)
	for _, want := range []bool{true, false} {
		report, err := c.idle().Preflight(t.Context(), []topology.SlotMove{c.all(1, 2)})
		if got := strings.Contains(fmt.Sprint(report), "lower its repl-backlog-size"); got != want || err != nil {
			t.Errorf("got %v, %v", report, err)
		}
		c.at(1, "CONFIG", "SET", "repl-backlog-size", "1mb")
	}
}

// TestRepeatedFlushDBDoesNotStopAJob sends FLUSHDB to each master in turn, and checks that no stale copy remains (SAFETY M3).
func TestRepeatedFlushDBDoesNotStopAJob(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	slow := topology.JobOptions{KeysPerSecond: 500}
	for name, body := range map[string]topology.Body{
		"migration": topology.JobCreate{Kind: topology.JobMigrate, Moves: []topology.SlotMove{{End: 1022, From: 1, To: 2}}, Options: slow},
		"rule":      topology.RuleAdd{Rule: topology.Rule{Name: "all", Prefixes: []string{"key:"}, Slot: 1023}, Options: slow},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t, layout{groups: 2})
			c.store.Must(topology.SlotsAssign{Ranges: []topology.SlotRange{{End: 1022, Group: 1}, {Start: 1023, End: 1023, Group: 2}}})
			c.store.Must(topology.SettingSet{Name: "migrate-big-elements", Value: "100"})
			c.fill(1, 500)
			u := newUser(t, newNode(t, "n1", c.store), 1)
			defer u.close()
			round := 0
			stop := repeat(func() {
				if !u.flush(5, 1+round%2, 2-round%2) {
					return
				}
				round++
				key := fmt.Sprint("key:{7}", round)
				_, _ = u.do(5, key, "SET", key, "v")
				_, _ = u.do(5, "key:{7}", append([]string{"RPUSH", "key:{7}"}, strings.Fields(strings.Repeat(key+" ", 200))...)...)
				time.Sleep(time.Duration(u.rng.IntN(30)) * time.Millisecond) // varies whether the job copies the keys before the next flush
			})
			defer stop()
			c.lead()
			c.waitDone(c.store.Must(body))
			stop()
			if keys := c.placedKeys(); len(keys) != 502 || keys[fmt.Sprint("5/key:{7}", round)] == "" {
				t.Errorf("got %d keys after %d flushes, want 502", len(keys), round)
			}
			if r, err := u.do(5, "key:{7}", "LLEN", "key:{7}"); r.Int != 200 {
				t.Errorf("the list has %d elements: %v", r.Int, err)
			}
		})
	}
}

// flush sends FLUSHDB to some groups as a node does. It returns false while requests are paused.
func (u *user) flush(db int, groups ...int) bool {
	u.n.mu.RLock()
	defer u.n.mu.RUnlock()
	for slot := range topology.SlotCount {
		if u.n.state.HeldBy(slot) != 0 {
			return false
		}
	}
	for _, group := range groups {
		if _, err := u.conn(group, db).Do(u.tb.Context(), "FLUSHDB"); err != nil {
			u.tb.Error(err)
		}
	}
	return true
}
