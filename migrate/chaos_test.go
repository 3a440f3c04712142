package migrate

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// audit checks that every key is stored only in the group that owns its slot, that it has the value its writer last set, and that
// no other keys exist.
func (c *cluster) audit(users []*user) {
	c.tb.Helper()
	s := c.store.State()
	want := map[int]map[string]string{}
	for id := range c.servers {
		want[id] = map[string]string{}
	}
	for _, u := range users {
		for id, value := range u.model {
			want[s.Slots[topology.SlotOf([]byte(id[strings.Index(id, "/")+1:]))].Group][id] = value
		}
	}
	for id, servers := range c.servers {
		keys := slices.Collect(maps.Keys(contents(c.tb, servers[0])))
		cmds := [][]string{{"PING"}}
		for _, key := range keys {
			at := strings.Index(key, "/")
			cmds = append(cmds, []string{"SELECT", key[:at]}, []string{"GET", key[at+1:]})
		}
		results, got := mustPipeline(c.tb, servers[0].Client(c.tb), cmds), map[string]string{}
		for i, key := range keys {
			r := results[2*i+2]
			if err := r.Err(); err != nil {
				c.tb.Errorf("group %d: %q: %v", id, key, err)
			}
			got[key] = r.Text()
		}
		checkSame(c.tb, fmt.Sprintf("group %d", id), got, want[id])
	}
}

// load runs count clients on two nodes until stop is called.
func (c *cluster) load(seed uint64, count, keys int) (users []*user, stop func()) {
	c.tb.Helper()
	nodes := []*node{newNode(c.tb, "n1", c.store), newNode(c.tb, "n2", c.store)}
	var ended atomic.Bool
	var all sync.WaitGroup
	for i := range count {
		u := newUser(c.tb, nodes[i%len(nodes)], seed+uint64(i))
		users = append(users, u)
		all.Go(func() {
			defer u.close()
			for !ended.Load() && !c.tb.Failed() {
				u.step("user"+strconv.Itoa(i), keys)
			}
		})
	}
	return users, sync.OnceFunc(func() { ended.Store(true); all.Wait() })
}

// TestJobsSurviveLeaderChanges migrates slots back and forth under client writes (SAFETY M6). It kills leaders at random, briefly
// runs two at once, drops proposal replies, and pauses and cancels jobs.
func TestJobsSurviveLeaderChanges(t *testing.T) {
	resptest.Long(t)
	resptest.CheckLeaks(t)
	limit := 12 * time.Second
	seed := uint64(time.Now().UnixNano())
	t.Logf("seed %d", seed)
	rng := rand.New(rand.NewPCG(seed, 2))
	c := newCluster(t, layout{groups: 2, replicas: 1})
	c.store.Must(topology.SettingSet{Name: "migrate-batch-slots", Value: "100"})
	c.store.Must(topology.SettingSet{Name: "migrate-batch-keys", Value: "20"})
	c.assign(1)
	lossy := rand.New(rand.NewPCG(seed, 3))
	c.store.lost = func() bool { return lossy.IntN(20) == 0 }
	users, stop := c.load(seed, 4, 400)
	defer stop()
	ids := func() (running []uint64) {
		for id, j := range c.store.State().Jobs {
			if !j.State.Finished() {
				running = append(running, id)
			}
		}
		return running
	}
	propose := func(body topology.Body) {
		_, _ = c.store.Propose(context.Background(), topology.Command{Body: body}) // rejections are expected
	}
	old, leaders, jobs := c.lead(), 1, 0
	for began := time.Now(); time.Since(began) < limit && !t.Failed(); {
		if unfinished := ids(); len(unfinished) == 0 {
			s, start := c.store.State(), rng.IntN(900)
			from := s.Slots[start].Group
			end := start
			for end < 1023 && s.Slots[end+1].Group == from {
				end++
			}
			propose(topology.JobCreate{Kind: topology.JobMigrate, Moves: []topology.SlotMove{{Start: start, End: end, From: from, To: 3 - from}}})
			jobs++
		} else if id := unfinished[0]; true {
			switch rng.IntN(12) {
			case 0:
				propose(topology.JobSetState{ID: id, State: topology.JobPaused})
			case 1:
				propose(topology.JobSetState{ID: id, State: topology.JobCancelling})
			default:
				propose(topology.JobSetState{ID: id, State: topology.JobRunning})
			}
		}
		time.Sleep(time.Duration(rng.IntN(120)) * time.Millisecond) // the leader's term
		if rng.IntN(3) > 0 {
			next := c.lead()                                           // elected before the old leader notices
			time.Sleep(time.Duration(rng.IntN(30)) * time.Millisecond) // both act as the leader
			old.stop()
			old = next
		} else {
			old.stop()
			old = c.lead()
		}
		leaders++
		if rng.IntN(3) == 0 {
			time.Sleep(400 * time.Millisecond) // occasionally let a leader finish some work
		}
	}
	t.Logf("%d leaders, %d jobs", leaders, jobs)
	old.stop()
	old = c.lead()
	resptest.WaitFor(t, "all jobs to finish", func() bool {
		for _, id := range ids() {
			propose(topology.JobSetState{ID: id, State: topology.JobRunning})
		}
		return len(ids()) == 0 || t.Failed()
	})
	stop()
	old.stop()
	held := time.Duration(0)
	for _, u := range users {
		held = max(held, u.held)
	}
	t.Logf("longest wait of a client: %v", held)
	c.audit(users)
}
