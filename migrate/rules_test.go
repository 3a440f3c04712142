package migrate

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"codis/migrate/fence"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// sharded returns a cluster of three groups and its contents: n keys named "q:N" and n named "other:N".
func sharded(t *testing.T, n int) (*cluster, map[string]string) {
	c := newCluster(t, layout{groups: 3})
	c.store.Must(topology.SlotsAssign{Ranges: []topology.SlotRange{{End: 299, Group: 1}, {Start: 300, End: 699, Group: 2}, {Start: 700, End: 1023, Group: 3}}})
	commands := map[int][][]string{}
	for i := range n {
		for _, key := range []string{fmt.Sprint("q:", i), fmt.Sprint("other:", i)} {
			group := c.serving(topology.SlotOf([]byte(key)))
			commands[group] = append(commands[group], []string{"SET", key, key})
		}
	}
	for group, list := range commands {
		mustPipeline(t, c.master(group).Client(t), list)
	}
	return c, c.placedKeys()
}

// queueRule co-locates all keys with the prefix "q:" in group 1.
var queueRule = topology.Rule{Name: "q", Prefixes: []string{"q:"}, Slot: 5}

// placedKeys returns the keys of all groups, and fails if one is not in the group that serves it.
func (c *cluster) placedKeys() map[string]string {
	c.tb.Helper()
	all, placement := map[string]string{}, c.store.State().Placement()
	for group := range c.servers {
		for id, value := range contents(c.tb, c.master(group)) {
			number, key, _ := strings.Cut(id, "/")
			db, _ := strconv.Atoi(number)
			if key == fence.ProbeKey {
				continue
			}
			if owner := c.serving(placement.Slot(db, []byte(key))); owner != group || fence.IsReserved([]byte(key)) {
				c.tb.Fatalf("%q is in group %d; its slot is in group %d", id, group, owner)
			}
			all[id] = value
		}
	}
	return all
}

// hashedTo returns a key name with the given prefix that hashes to a slot of the group.
func (c *cluster) hashedTo(group int, prefix string) string {
	for i := 0; ; i++ {
		if key := fmt.Sprint(prefix, i); c.serving(topology.SlotOf([]byte(key))) == group {
			return key
		}
	}
}

func (c *cluster) at(group int, args ...string) string {
	c.tb.Helper()
	return resptest.Do(c.tb, c.master(group).Client(c.tb), args...).Text()
}

func TestRulesChangeUnderLoad(t *testing.T) {
	t.Parallel()
	c, want := sharded(t, 500)
	users, stop := c.load(1, 2, 150)
	defer stop()
	leader, seven := c.lead(), 7
	for i, change := range []topology.Body{
		topology.RuleAdd{Rule: topology.Rule{Name: "users", Prefixes: []string{"user0", "q:"}, Slot: 5}},
		topology.RuleAdd{Rule: topology.Rule{Name: "seven", DB: &seven, Slot: 400}},
		topology.JobCreate{Kind: topology.JobMigrate, Moves: []topology.SlotMove{{End: 99, From: 1, To: 3}}},
		topology.RuleDel{Name: "seven"},
		topology.RuleDel{Name: "users"},
		topology.RuleAdd{Rule: queueRule},
	} {
		job := c.store.Must(change)
		if i%2 == 1 {
			resptest.WaitFor(t, "progress", func() bool { p, _ := leader.Live(job); return p.Keys > 0 || c.job(job).State.Finished() })
			leader.stop()
			leader = c.lead()
		}
		c.waitDone(job)
	}
	stop()
	got := c.placedKeys()
	for _, u := range users {
		for id := range u.model {
			if got[id] == "" {
				t.Errorf("%s is lost", id)
			}
			delete(got, id)
		}
	}
	checkSame(t, "the cluster", got, want)
}

func TestRuleGathersStrandedKeysAndReportsConflicts(t *testing.T) {
	t.Parallel()
	c, want := sharded(t, 100)
	var stranded []string
	for _, pair := range [][2]int{{1, 2}, {2, 1}, {2, 3}, {3, 2}} {
		key := c.hashedTo(pair[0], fmt.Sprint("q:on", pair[1], ":"))
		c.at(pair[1], "SET", key, "stranded")
		stranded = append(stranded, key)
	}
	twice := c.hashedTo(3, "q:twice")
	c.at(2, "SET", twice, "second")
	c.at(3, "SET", twice, "third")
	leader := c.lead()
	s := c.store.State()
	planned, _ := topology.Apply(s, s.Epoch+1, topology.Command{Body: topology.RuleAdd{Rule: queueRule}})
	if report, err := leader.PreflightRule(t.Context(), planned); err != nil || !strings.Contains(fmt.Sprint(report.Err()), twice) {
		t.Fatalf("the dry run reports %v, %v", report.Err(), err)
	}
	job := c.store.Must(topology.RuleAdd{Rule: queueRule})
	c.waitReason(job, twice)
	c.at(1, "RENAME", twice, "q:saved")
	c.waitDone(job)
	if both := c.at(1, "GET", "q:saved") + c.at(1, "GET", twice); both != "secondthird" && both != "thirdsecond" {
		t.Errorf("the conflicting keys have become %q", both)
	}
	if n := c.at(1, append([]string{"DEL", twice, "q:saved"}, stranded...)...); n != "6" {
		t.Errorf("%s of 6 keys were gathered", n)
	}
	checkSame(t, "the cluster", c.placedKeys(), want)
}

// slowRule starts a throttled job that adds queueRule, and returns once the target has the first copies.
func (c *cluster) slowRule() (job uint64) {
	c.tb.Helper()
	job = c.store.Must(topology.RuleAdd{Rule: queueRule, Options: topology.JobOptions{KeysPerSecond: 2}})
	target := c.master(1).Client(c.tb)
	resptest.WaitFor(c.tb, "a copy", func() bool {
		return resptest.Do(c.tb, target, "SCARD", fence.ClaimsKey(job, 2)).Int > 1
	})
	return job
}

// TestCancelledRuleJobDeletesOnlyCopies covers SAFETY C3.
func TestCancelledRuleJobDeletesOnlyCopies(t *testing.T) {
	t.Parallel()
	c, want := sharded(t, 1000)
	c.lead()
	job, own := c.slowRule(), c.hashedTo(2, "q:own")
	c.at(1, "SET", own, "stranded on the target")
	c.store.Must(topology.JobSetState{ID: job, State: topology.JobCancelling})
	c.waitAllDone()
	if c.at(1, "DEL", own) != "1" || len(c.store.State().Rules) > 0 {
		t.Errorf("the target's own key is lost, or rules remain: %v", c.store.State().Rules)
	}
	checkSame(t, "the cluster", c.placedKeys(), want)
}

// TestNameConflictBlocksARuleJob covers SAFETY C2.
func TestNameConflictBlocksARuleJob(t *testing.T) {
	t.Parallel()
	for _, size := range []int{1, 3 << 20} {
		t.Run(fmt.Sprint(size, " bytes"), func(t *testing.T) {
			t.Parallel()
			c, _ := sharded(t, 1000)
			c.lead()
			job, late := c.slowRule(), c.hashedTo(2, "q:late")
			c.at(1, "SET", late, "target")
			c.at(2, "SET", late, strings.Repeat("x", size))
			c.unthrottle(job)
			c.waitReason(job, late)
			c.at(2, "DEL", late)
			c.waitDone(job)
			if got := c.at(1, "GET", late); got != "target" {
				t.Errorf("the target's key has become %.20q", got)
			}
			c.placedKeys()
		})
	}
}

// TestClientWriteEndsAClaim covers SAFETY C4.
func TestClientWriteEndsAClaim(t *testing.T) {
	t.Parallel()
	c, _ := sharded(t, 1000)
	c.lead()
	job := c.slowRule()
	key := c.at(1, "SRANDMEMBER", fence.ClaimsKey(job, 2))
	resptest.WaitFor(t, "the copy", func() bool { return c.at(1, "EXISTS", key) == "1" })
	c.at(1, "SET", key, "target")
	c.at(2, "SET", key, "source")
	c.unthrottle(job)
	c.waitReason(job, "name conflict")
	c.store.Must(topology.JobSetState{ID: job, State: topology.JobCancelling})
	c.waitAllDone()
	if got := c.at(1, "GET", key) + " " + c.at(2, "GET", key); got != "target source" {
		t.Errorf("the keys have become %q", got)
	}
}

func TestFlushDuringARuleJob(t *testing.T) {
	t.Parallel()
	c, _ := sharded(t, 1000)
	c.lead()
	job := c.slowRule()
	for _, group := range []int{3, 2, 1} {
		c.at(group, "FLUSHALL")
	}
	c.unthrottle(job)
	c.waitDone(job)
	if left := c.placedKeys(); len(left) > 0 {
		t.Errorf("flushed keys have reappeared: %v", left)
	}
}
