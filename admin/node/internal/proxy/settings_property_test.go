package proxy_test

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"
	"time"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

var jobSeeds = flag.Int("job-seeds", 6, "number of seeds of TestJobsUnderRandomSettings")

// jobRun sends the same requests to a cluster that runs a job and to a plain server.
type jobRun struct {
	t      *testing.T
	random *rand.Rand
	// clients connect to the cluster and to the plain server.
	clients [2]*resp.Client
	flushes bool
}

// TestJobsUnderRandomSettings runs a random job under random values of the settings that affect it. Replies, data and keyspace
// events must equal those of a plain server, and the source must evict nothing.
func TestJobsUnderRandomSettings(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	resptest.Needs(t, 7, 0)
	for seed := range *jobSeeds {
		t.Run(strconv.Itoa(seed), func(t *testing.T) {
			t.Parallel()
			runJobUnderRandomSettings(t, rand.New(rand.NewPCG(uint64(seed), 33)))
		})
	}
}

func (r *jobRun) draw(what string, choices ...string) string {
	choice := choices[r.random.IntN(len(choices))]
	r.t.Logf("%s: %q", what, choice)
	return choice
}

func runJobUnderRandomSettings(t *testing.T, random *rand.Rand) {
	r := &jobRun{t: t, random: random}
	durability, _ := strconv.Atoi(r.draw("durability-replicas", "0", "1"))
	groups, plain := [][]*resptest.Server{nodetest.Replicated(t, durability), nodetest.Replicated(t, durability)}, resptest.StartRedis(t)
	c := nodetest.NewCluster(t, 2, nodetest.AddrsOf(groups[0]), nodetest.AddrsOf(groups[1]))
	source, addrs := groups[0][0], [2]string{c.Addr(0), plain.Addr}
	nodetest.Do(t, addrs[0], "CODIS.CONFIG", "SET", "durability-replicas", strconv.Itoa(durability), "durability-timeout", "30s", "backend-timeout", "40s",
		"hot-key-reads", "1", "hot-key-cache", r.draw("hot-key-cache", "0", "1mb"), "script-keys", r.draw("script-keys", "allow", "warn", "deny"),
		"transactions", r.draw("transactions", "one-slot", "split"))
	events, rules := r.draw("notify-keyspace-events", "", "Ex", "Kx", "KEA"), r.draw("user", "~* +@all", "~app:* +@all -@admin")
	r.flushes = r.draw("flush a scratch database", "no", "yes") == "yes"
	var subscribers [2]*resp.Client
	for i, addr := range addrs {
		nodetest.Do(t, addr, append([]string{"ACL", "SETUSER", "app", "on", ">secret"}, strings.Fields(rules)...)...)
		r.clients[i] = nodetest.Connect(t, resp.ClientOptions{Addr: addr, User: "app", Password: "secret", Timeout: nodetest.Timeout})
	}
	r.fill()
	for i, addr := range [2]string{c.Addr(1), plain.Addr} {
		nodetest.Do(t, addr, "CONFIG", "SET", "notify-keyspace-events", events)
		subscribers[i] = nodetest.Connect(t, resp.ClientOptions{Addr: addr, Timeout: nodetest.Timeout})
		resptest.Do(t, subscribers[i], "PSUBSCRIBE", "__key*")
	}
	if policy := r.draw("policy at 90% of maxmemory", "", "volatile-lru", "allkeys-lru", "noeviction"); policy != "" {
		used := resp.ParseInfo(source.Do(t, "INFO", "memory")).Int("used_memory")
		source.Do(t, "CONFIG", "SET", "maxmemory-policy", policy, "maxmemory", fmt.Sprint(used*10/9), "repl-backlog-size", "64kb")
	}
	expiring, last := r.setExpiring()
	job := nodetest.Do(t, addrs[0], strings.Fields(r.draw("job", "CODIS.MIGRATE 0 511 2", "CODIS.REBALANCE WEIGHT 1 0", "CODIS.COLOCATE ADD app PREFIX app: GROUP 2")+" KEYS 2000")...).Int
	for end := time.Now().Add(2 * nodetest.Timeout); !c.Nodes[0].Store().State().Jobs[uint64(job)].State.Finished(); r.step() {
		if time.Now().After(end) {
			t.Fatalf("the job does not finish: %s", nodetest.Flat(nodetest.Do(t, addrs[0], "CODIS.JOB", fmt.Sprint(job))))
		}
	}
	for time.Now().Before(last) {
		r.step()
	}
	r.same(append([]string{"EXISTS"}, expiring...))
	r.compareData()
	if n := resp.ParseInfo(source.Do(t, "INFO", "stats")).Int("evicted_keys"); n > 0 {
		t.Errorf("the source has evicted %d keys", n)
	}
	got, want := r.events(subscribers[0], groups[0][0], groups[1][0]), r.events(subscribers[1], plain)
	all := maps.Clone(want)
	maps.Copy(all, got)
	for event := range all {
		if got[event] != want[event] {
			t.Errorf("%s was announced %d times, want %d", event, got[event], want[event])
		}
	}
}

// same sends a pipeline to the cluster and the plain server, and compares the replies.
func (r *jobRun) same(commands ...[]string) {
	r.t.Helper()
	var replies [2][]resp.Reply
	for i, c := range r.clients {
		var err error
		if replies[i], err = c.Pipeline(r.t.Context(), commands...); err != nil {
			r.t.Fatal(err)
		}
	}
	for i, command := range commands {
		got, want := nodetest.Flat(replies[0][i]), nodetest.Flat(replies[1][i])
		if denied := strings.HasPrefix(got, "NOPERM ") && strings.HasPrefix(want, "NOPERM "); got != want && !denied { // the NOPERM text depends on the version
			r.t.Fatalf("%.80q: got %.200q, want %.200q", command, got, want)
		}
	}
}

const (
	lastingKeys = 3000
	activeKeys  = 40
)

// fill stores a large hash and a padding string in group 1. It also stores many keys with long TTLs, which slow down a server's
// active expiry of other keys.
func (r *jobRun) fill() {
	inSource := func(prefix string) string {
		return resptest.Keys(1, prefix, func(slot int) bool { return slot < 512 })[0]
	}
	commands := [][]string{{"SETRANGE", inSource("app:padding"), "15000000", "x"}}
	for i := range lastingKeys {
		commands = append(commands, []string{"SET", fmt.Sprint("app:lasting:", i), "v", "PXAT", "4000000000000"})
	}
	hash, value := inSource("app:large"), make([]byte, 2000)
	for i := range 2500 {
		for j := range value {
			value[j] = byte(r.random.Uint32())
		}
		commands = append(commands, []string{"HSET", hash, fmt.Sprint(i), string(value)})
	}
	r.same(commands...)
}

// setExpiring stores keys that expire during the job. It returns them and the time by which all have expired.
func (r *jobRun) setExpiring() (keys []string, last time.Time) {
	var commands [][]string
	for i := range 600 {
		keys = append(keys, fmt.Sprint("app:expiring:", i))
		commands = append(commands, []string{"SET", keys[i], "v", "PX", fmt.Sprint(1 + 5*i)})
	}
	r.same(commands...)
	return keys, time.Now().Add(3100 * time.Millisecond)
}

// step sends one random pipeline. $ is a key, and @ a key with a hash tag.
func (r *jobRun) step() {
	pipelines := []string{"INCR $n", "GET $n; GET $n", "DEL $n", "RPUSH $l a b", "LPOP $l", "PEXPIREAT $n 4000000000000", "MGET $n app:0:n",
		"MULTI; INCR @n; RPUSH @l x; EXEC", "MULTI; LPOP @l; GET @n; EXEC", "GET @n; EVAL return(redis.call('INCR',KEYS[1])) 1 @n; GET @n", "SET other v"}
	if r.flushes {
		pipelines = append(pipelines, "SELECT 5; FLUSHDB; SET $n 1; SELECT 0", "SELECT 5; INCR $n; DBSIZE; SELECT 0")
	}
	i := r.random.IntN(activeKeys)
	expand := strings.NewReplacer("$", fmt.Sprintf("app:%d:", i), "@", fmt.Sprintf("app:{%d}:", i))
	var commands [][]string
	for command := range strings.SplitSeq(pipelines[r.random.IntN(len(pipelines))], "; ") {
		commands = append(commands, strings.Fields(expand.Replace(command)))
	}
	r.same(commands...)
	time.Sleep(5 * time.Millisecond) // stays below the job's rate limit
}

func (r *jobRun) compareData() {
	for _, db := range []string{"5", "0"} {
		commands := [][]string{{"SELECT", db}, {"DBSIZE"}}
		for i := range activeKeys {
			for _, key := range []string{fmt.Sprintf("app:%d:", i), fmt.Sprintf("app:{%d}:", i)} {
				commands = append(commands, []string{"GET", key + "n"}, []string{"PEXPIRETIME", key + "n"}, []string{"LRANGE", key + "l", "0", "-1"})
			}
		}
		r.same(commands...)
	}
}

// events counts a subscriber's messages until it has received an end marker from each master.
func (r *jobRun) events(subscriber *resp.Client, masters ...*resptest.Server) map[string]int {
	for _, s := range masters {
		s.Do(r.t, "PUBLISH", "__keyend", "")
	}
	counts := map[string]int{}
	for left := len(masters); left > 0; {
		m, err := subscriber.Receive(r.t.Context())
		nodetest.Must(r.t, err)
		if channel := m.Array[2].Text(); channel == "__keyend" {
			left--
		} else {
			counts[channel+" "+m.Array[3].Text()]++
		}
	}
	return counts
}
